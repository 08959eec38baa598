"""Results of administration calls, and the events that a watch returns.

The calls are repair, scrub, tombstone queries, the explanation of a keyspace, and reads of the conflict ledger.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

import msgspec

from kvstore.client.basics.deadlines import DefaultTimeout
from kvstore.client.values.records import KeyspaceInfo, Record, Sibling
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.clocks.versions import Version
from kvstore.core.errors import CodecError
from kvstore.core.ids import OperationId
from kvstore.data_model.change_feed import Cursor
from kvstore.partitioning.guarantees import Guarantee, guarantees_of, one_copy_at
from kvstore.partitioning.keyspaces import Settings, public_settings
from kvstore.replication.leaderless.staleness import StalenessCounts
from kvstore.v1 import admin_pb2

# ── maintenance ──────────────────────────────────────────────────────────────────────────────────────────────────────

MAINTENANCE_TIMEOUT_S = 60.0
"""Default timeout of such calls in seconds; much longer than that of a read or write."""
ALTER_TIMEOUT_S = DefaultTimeout(MAINTENANCE_TIMEOUT_S)
"""A split disregards it, because its time depends on the size of the keyspace."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairResult:
    """Result of a requested comparison of two replicas of a partition."""

    keyspace: str
    partition: int
    asker: str
    peer: str
    failed: str
    """Why the comparison failed or was not completed; "" if it succeeded."""
    differing: int
    """Number of keys whose versions differed."""
    pulled: int
    """Number of keys for which `asker` received newer versions."""
    pushed: int
    """Number of keys for which `peer` received newer versions."""
    skipped: int
    """Number of keys that were left out because they were being written."""
    bytes: int
    ms: int

    @property
    def equal(self) -> bool:
        """Whether both replicas had the same data."""
        return not self.failed and self.differing == 0

    @classmethod
    def of(cls, pair: admin_pb2.ComparedPair) -> "RepairResult":
        return cls(
            keyspace=pair.keyspace,
            partition=pair.partition,
            asker=pair.asker,
            peer=pair.peer,
            failed=pair.failed,
            differing=pair.differing,
            pulled=pair.pulled,
            pushed=pair.pushed,
            skipped=pair.skipped,
            bytes=pair.bytes,
            ms=pair.ms,
        )

    def __str__(self) -> str:
        outcome = self.failed or ("equal" if self.equal else f"{self.differing} keys differ")
        return f"{self.keyspace} p{self.partition:02d} {self.asker} {self.peer}: {outcome}"


@dataclass(frozen=True, slots=True, kw_only=True)
class CompactionResult:
    """The size of a node's files before and after a compaction."""

    node: str
    bytes_before: int
    bytes_after: int
    data_bytes: int
    """What is in use: values, history and logs. The rest of `bytes_after` is the journal and a reserve."""

    @classmethod
    def of(cls, reply: admin_pb2.CompactReply) -> "CompactionResult":
        return cls(
            node=reply.node, bytes_before=reply.bytes_before, bytes_after=reply.bytes_after, data_bytes=reply.data_bytes
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrubResult:
    """Result of reading and checking all rows of a node."""

    node: str
    failed: str
    """Why there is no result; "" if there is one. A scrub that exceeds the timeout continues in the background."""
    rows: int
    bytes: int
    damaged: int
    mending: int
    """Number of damaged rows that are being repaired from other nodes or were written again."""
    ms: int

    @classmethod
    def of(cls, node: admin_pb2.ScrubbedNode) -> "ScrubResult":
        return cls(
            node=node.node,
            failed=node.failed,
            rows=node.rows,
            bytes=node.bytes,
            damaged=node.damaged,
            mending=node.mending,
            ms=node.ms,
        )

    def __str__(self) -> str:
        return f"{self.node}: {self.failed or f'{self.rows} rows, {self.damaged} damaged'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class WhyNotGc:
    """Reasons why the tombstone of a deleted key is still kept in a leaderless keyspace."""

    state: str
    """`kept`, `collected` (just now), `absent` (nothing is known of the key) or `alive` (it has a value)."""
    objections: dict[str, str]
    """Reasons by node."""

    @classmethod
    def of(cls, reply: admin_pb2.WhyNotGcReply) -> "WhyNotGc":
        return cls(state=reply.state, objections={each.node: each.why for each in reply.objections})

    def __str__(self) -> str:
        return "; ".join([self.state, *(f"{node} {why}" for node, why in self.objections.items())])


# ── explanation ──────────────────────────────────────────────────────────────────────────────────────────────────────


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """The guarantees of a keyspace. `print` it, or use its attributes."""

    info: KeyspaceInfo
    promises: tuple[Guarantee, ...]
    """What the settings guarantee and what they do not, the most important first."""
    measured: StalenessCounts
    """Leaderless: results of reads from two or more replicas in the last hour, on all nodes that responded."""

    @classmethod
    def of(cls, info: KeyspaceInfo, reports: Iterable[Mapping[str, Any]]) -> "Explanation":
        """Create it from the keyspace and the nodes' reports (`ClusterStatus.nodes`)."""
        measured = StalenessCounts()
        alone = set()
        for report in reports:
            for entry in report.get("groups", ()):
                if entry["keyspace"] == info.name and entry.get("staleness"):
                    measured.add(msgspec.convert(entry["staleness"], StalenessCounts))
                if entry["keyspace"] == info.name and entry.get("lacks_second_copy"):
                    alone.add(report["node"])

        promises = guarantees_of(settings_of(info))
        if alone:
            promises.insert(0, one_copy_at(alone))
        return cls(info=info, promises=tuple(promises), measured=measured)

    def __str__(self) -> str:
        lines = [
            f"{'+' if guarantee.holds else '!'} {guarantee.about}: {guarantee.text}" for guarantee in self.promises
        ]
        return "\n".join([str(self.info), *lines])


def settings_of(info: KeyspaceInfo) -> Settings:
    """Return the settings of a keyspace, as nodes have them."""
    unchosen: dict[str, Any] = {"write_quorum": 0} if info.wants_second_copy else {}
    return Settings(partitions=info.partitions, **public_settings(info) | unchosen)


# ── lost values ──────────────────────────────────────────────────────────────────────────────────────────────────────


def time_of_timestamp(timestamp: int) -> datetime:
    """Return the time of a hybrid clock timestamp, in UTC."""
    return datetime.fromtimestamp(wall_of(Timestamp(timestamp)) / 1000, UTC)


@dataclass(frozen=True, slots=True)
class LostVersion[V]:
    """One of the two writes of a conflict."""

    value: V | None
    """The value; None if the write was a delete."""
    written: datetime
    """When it was written, by the hybrid clock of the node that accepted it, in UTC."""
    expires: datetime | None = None
    """When the value would have expired, in UTC; None: never."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LostValue[V]:
    """A value that was dropped in a conflict. `restore` accepts it or its id."""

    id: OperationId
    """The id of the dropped write, as accepted by `outcome`."""
    key: bytes
    reason: str
    """`lww`: a concurrent write was newer; `merge`: a merge function combined it with other values; `siblings`: the
    key had too many siblings; `clock`: the node's clock was too far ahead, and no other node accepted the write.
    """
    loser: LostVersion[V]
    winner: LostVersion[V] | None
    """The write that the key kept; None if the dropped write was refused, or may have lost to a collected delete."""
    noted: datetime
    """When the value was dropped, in UTC."""
    keyspace: str
    partition: int
    node: str
    """The node that dropped the value; the last one if there are several."""

    @property
    def value(self) -> V | None:
        """The dropped value; None if the write was a delete."""
        return self.loser.value

    @property
    def written(self) -> datetime:
        """When the dropped value was written, by the hybrid clock of the node that accepted it, in UTC."""
        return self.loser.written


@dataclass(frozen=True, slots=True)
class LostValues[V]:
    """Dropped values, newest first."""

    values: tuple[LostValue[V], ...]
    more: bool
    """Whether there are older ones."""
    silent: tuple[str, ...]
    """Nodes that did not respond. Values that only they have recorded are missing."""

    def __iter__(self) -> Iterator[LostValue[V]]:
        return iter(self.values)

    def __len__(self) -> int:
        return len(self.values)


@dataclass(frozen=True, slots=True)
class LostCount:
    """Number of dropped values."""

    reasons: Mapping[str, int]
    """Number by reason; reasons without values are left out."""
    silent: tuple[str, ...]
    """Nodes that did not respond. Values that only they have recorded are not counted."""

    @property
    def total(self) -> int:
        return sum(self.reasons.values())


@dataclass(frozen=True, slots=True)
class ConsumerGroup:
    """A consumer group. Its figures are of the partition that is closest to losing events, or None after an `error`."""

    keyspace: str
    name: str
    consumers: tuple[str, ...]
    """The ids of the running consumers."""
    lag_s: float | None = None
    """The age of the oldest kept write that the group has not handled; 0 if there is none."""
    reach_s: float | None = None
    """The age of the oldest write that the feed keeps."""
    lag_ratio: float | None = None
    """The lag divided by the reach, which may grow until `feed_bytes_max`. At 1, the next cut loses events."""
    has_gap: bool = False
    """Whether the feed no longer reaches back to the group's position, as after a restore or a recovery."""
    error: str = ""

    @property
    def state(self) -> str:
        """`running`, `stopped`, `at risk` (behind by a minute, with a ratio over 0.5), `lost events` or `unknown`."""
        if self.lag_s is None or self.lag_ratio is None:
            return "unknown"
        if self.has_gap:
            return "lost events"
        if self.lag_s > 60 and self.lag_ratio > 0.5:
            return "at risk"
        return "running" if self.consumers else "stopped"


class EventKind(StrEnum):
    """The kind of an event. PROGRESS, LAGGING and COMPACTED concern the watch itself and have no key."""

    PUT = "put"
    DELETE = "delete"
    EXPIRE = "expire"
    """Only with `expirations=True`: the value with this `version` has expired, at the time `expires`."""
    CONFLICT = "conflict"
    """The key now has several concurrent values, see `siblings`."""
    SNAPSHOT = "snapshot"
    """The key existed when the watch began."""
    PROGRESS = "progress"
    """No change: the watch is complete up to `cursor`."""
    LAGGING = "lagging"
    """The watch is `behind` seconds late: changes are written faster than they are read, or replicas are unreachable.

    No event is lost so far.
    """
    COMPACTED = "compacted"
    """Some changes are no longer available. With `snapshot=True` all existing keys follow as SNAPSHOT events; keys
    that are not among them do not exist any more. A consumer of a group gets only the keys of its affected
    partitions, or with `skip_gaps=True` continues at the oldest change that is kept.
    """
    UNDECODABLE = "undecodable"
    """Only with `undecodable="report"`: the codec cannot read a value of the key, see `error` and `raw`."""


@dataclass(frozen=True, slots=True)
class Event[V]:
    """An event of a watch."""

    kind: EventKind
    key: bytes = b""
    value: V | None = None
    """The new value; None for a deletion. If there are siblings, the newest."""
    version: Version | None = None
    siblings: tuple[Sibling[V], ...] = ()
    """All concurrent values of the key, oldest first; only in leaderless and multileader keyspaces."""
    operation: OperationId | None = None
    """The id of the write or transaction, if the node knows it."""
    expires: datetime | None = None
    """When the value expires, in UTC; None: never. Only a watch with `expirations=True` gets an event then."""
    more: bool = False
    """Whether the next event belongs to the same write. A transaction's changes in one partition arrive together;
    those in other partitions have the same `operation`. Outside leader mode, it marks a write that has already been
    replaced, and the next event has the later state of its key.
    """
    behind: float = 0.0
    """Lag of the watch in seconds."""
    place: Callable[[], Cursor] | None = field(default=None, compare=False, repr=False)
    error: CodecError | None = field(default=None, compare=False, repr=False)
    """Why an event is UNDECODABLE."""
    raw: "Event[bytes] | None" = field(default=None, repr=False)
    """An UNDECODABLE event as a watch without a codec returns it."""

    @property
    def cursor(self) -> str:
        """The position after this event. `watch(…, since=event.cursor)` continues there, also in another process."""
        return "" if self.place is None else str(self.place())

    @property
    def during_snapshot(self) -> bool:
        """Whether keys of a snapshot may still follow. Changes come between them, so `kind` does not show it.

        It is false from the last key on. If there is no such key, a PROGRESS event marks the end.
        """
        return self.place is not None and self.place().scanned is not None


def record_of_event(event: Event[bytes]) -> Record[bytes]:
    """Return what a read would have found just after the event."""
    exists = event.value is not None
    agree = len({each.value for each in event.siblings}) == 1
    return Record(event.key, exists, event.value, event.version, None, event.siblings, event.expires, agree)
