"""Times the splits of keyspaces as this node sees them, for the status, the health checks and the metrics.

The metadata has no times. A split ends with a pause, in which the old partitions are fenced (`partitioning/split.py`).
The leader of the metadata group limits it to seconds, but only a majority can end it: a node that is cut off during the
pause refuses the clients of the keyspace until it is connected again.
"""

from collections.abc import Callable
from typing import Final

from kvstore.core.ids import Millis
from kvstore.node.metadata.commands.splits import keyspace_of
from kvstore.node.metadata.splits.coordinator import SplitCoordinator
from kvstore.node.replicas.registry import Replicas
from kvstore.node.split.copies import SplitCopies
from kvstore.partitioning.split import EndedSplit, SplitProgress

STUCK_MS: Final = 5_000
"""A pause of this length is a problem: calls with the default timeout begin to fail."""
CANCELLED_SHOWN_MS: Final = 3_600_000


class SplitObserver:
    """Splits that end before `has_present_ring` is first true do not count: a node that starts replays its log."""

    def __init__(
        self,
        replicas: Replicas,
        copies: SplitCopies,
        coordinator: SplitCoordinator,
        has_present_ring: Callable[[], bool],
    ) -> None:
        self._replicas = replicas
        self._copies = copies
        self._coordinator = coordinator
        self._has_present_ring = has_present_ring
        self._has_caught_up = False
        self._now = Millis(0)
        self._paused_since: Millis | None = None
        self._last: EndedSplit | None = None
        self._is_recent_until = 0
        self.ended = {"switched": 0, "cancelled": 0}
        """The splits since the start of this node, by their result."""

    def on_heartbeat(self, now: Millis) -> None:
        if self._replicas.ring is None:
            return

        self._now = now
        if not self._paused_keyspace():
            self._paused_since = None
        elif self._paused_since is None:
            self._paused_since = now

        # A split counts only if it ends after this node has caught up, so that a start counts no old ones.
        last = self._replicas.metadata.last_split
        if last is not None and last != self._last and self._has_caught_up:
            self.ended["switched" if last.has_switched else "cancelled"] += 1
            self._is_recent_until = now + CANCELLED_SHOWN_MS
        self._last = last
        self._has_caught_up = self._has_caught_up or self._has_present_ring()

    @property
    def running(self) -> SplitProgress | None:
        """The present split. Only the leader of the metadata group knows its rows, and what it waits for."""
        metadata = self._replicas.metadata
        if metadata.split is None:
            return None
        on_leader = self._coordinator.view(self._now, self._replicas.metadata_group).running
        return on_leader or SplitProgress(metadata.split, keyspace_of(metadata, metadata.split).name)

    @property
    def cancelled(self) -> EndedSplit | None:
        """The last split, if it was cancelled lately, no other has begun, and its keyspace still exists."""
        metadata = self._replicas.metadata
        if self._last is None or metadata.split is not None or self._now >= self._is_recent_until:
            return None
        return self._last if metadata.keyspaces.by_id(self._last.split.keyspace) else None  # a switch changes the id

    @property
    def pause_ms(self) -> int:
        """For how long the present pause has lasted; 0 without one."""
        return 0 if self._paused_since is None else self._now - self._paused_since

    @property
    def stuck_keyspace(self) -> str:
        """The name of the keyspace whose pause does not end; else empty."""
        return self._paused_keyspace() if self.pause_ms >= STUCK_MS else ""

    @property
    def problem(self) -> str:
        if not (name := self.stuck_keyspace):
            return ""
        return (
            f"keyspace {name} refuses clients, because the pause of its split does not end; this node must reach a "
            "majority of the metadata group: start the missing nodes, or check the network"
        )

    def _paused_keyspace(self) -> str:
        metadata = self._replicas.metadata
        if metadata.split is not None and metadata.split.is_pausing:
            return keyspace_of(metadata, metadata.split).name
        for partition_id in self._copies.by_parent:  # after a restart, a stored fence may be ahead of the metadata
            parent = self._replicas.causal_partition(partition_id)
            place = metadata.keyspaces.place_of(partition_id)
            if parent is not None and place is not None and parent.is_fenced:
                return place.keyspace.name
        return ""
