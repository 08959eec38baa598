"""The timeouts and limits of a Raft replica."""

import msgspec

from kvstore.core.errors import ConfigError
from kvstore.core.ids import Millis


class RaftSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The same on all nodes of a cluster. Raises ConfigError naming the invalid setting."""

    heartbeat_ms: Millis = Millis(100)
    """Interval of heartbeats. Ticks fall on multiples of it, so that all groups tick at once."""
    election_timeout_ms_min: Millis = Millis(500)
    """No replica votes within this time after a message from a leader. The lease depends on it."""
    election_timeout_ms_max: Millis = Millis(900)
    """The election timeout of a follower is drawn between the two."""
    clock_drift_percent: int = 10
    """How much faster than another node's a clock may run without breaking a lease."""

    lease_reads: bool = False
    """Whether this replica, as the leader, answers linearizable reads by its lease, without a round of heartbeats.

    As a follower it honours the leader's lease in any case, because the leader may have another setting.
    """

    append_bytes_max: int = 1 << 20
    """Payload bytes of one AppendRequest; a larger entry is sent alone."""
    inflight_appends_max: int = 128
    inflight_bytes_max: int = 8 << 20
    """Limits of unacknowledged appends to one follower."""
    announce_bytes_min: int = 4 << 10
    """A commit of this many payload bytes is sent to the followers at once: applying them costs more than a message."""
    defer_ms: Millis = Millis(0)
    """The interval for the rest of followers outside the quorum (`replication/spare_replicas.py`)."""
    round_grace_ms: Millis = Millis(10)
    """How much longer than usual a read round waits for the quickest followers, before it asks the others."""
    uncommitted_bytes_max: int = 32 << 20
    """Above this the leader refuses proposals as overloaded."""

    append_retry_ms: Millis = Millis(1_000)
    """A follower that acknowledges nothing for this long, while appends are in flight, is probed."""

    snapshot_retry_ms: Millis = Millis(2_000)
    """Time without a reply after which a chunk is read and sent again."""
    snapshot_timeout_ms: Millis = Millis(60_000)
    """Time without a reply after which a transfer is given up; it restarts when the follower replies again."""

    quiesce_after_ms: Millis = Millis(3_000)
    """Time without requests after which a group stops its heartbeats."""
    prefer_after_ms: Millis = Millis(10_000)
    """How long the preferred leader must have kept up before the leader transfers to it."""
    recovery_retry_ms: Millis = Millis(200)
    """Interval at which a replica that lost its disk repeats its queries."""

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            if getattr(self, name) <= 0 and name not in ("clock_drift_percent", "lease_reads", "defer_ms"):
                raise ConfigError(f"{name} is {getattr(self, name)}: it must be positive")
        if not self.election_timeout_ms_min < self.election_timeout_ms_max:
            raise ConfigError("election_timeout_ms_min must be below election_timeout_ms_max, or votes split for ever")
        if self.heartbeat_ms * 2 > self.election_timeout_ms_min:
            raise ConfigError("election_timeout_ms_min must be at least two heartbeats (heartbeat_ms)")
        if not 0 <= self.clock_drift_percent < 100:
            raise ConfigError("clock_drift_percent must be from 0 to 99")

    @property
    def lease_ms(self) -> Millis:
        """The time after a heartbeat for which a leader may rely on the followers that answered it (thesis §6.4.1)."""
        return Millis(self.election_timeout_ms_min * (100 - self.clock_drift_percent) // 100)


def next_tick(now: Millis, heartbeat_ms: int) -> Millis:
    """Return the next multiple of the heartbeat interval, so that all groups of a node share one frame per peer."""
    return Millis((now // heartbeat_ms + 1) * heartbeat_ms)
