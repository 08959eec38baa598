"""Results that the client returns: records, receipts, outcomes, keyspaces, partitions and the status of the cluster."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from textwrap import shorten
from typing import Any, Final

from kvstore.client.basics.method_hints import refers_to
from kvstore.clocks.vector_clocks import VectorClock
from kvstore.clocks.versions import CausalVersion, Version
from kvstore.core.errors import ConflictError
from kvstore.core.ids import OperationId
from kvstore.partitioning.keyspaces import SERIALIZABLE, STRATEGIES, majority_of, public_settings
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import ring_pb2

STATUS_COLUMNS: Final = 160
WRITE_ACKS: Final = {
    None: pb.ACKS_UNSPECIFIED,
    "leader": pb.ACKS_LEADER,
    "majority": pb.ACKS_MAJORITY,
    "all": pb.ACKS_ALL,
}
"""The encoding of the `acks` of a keyspace or a write."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """How a request was actually served, which may exceed what it required."""

    mode: str
    group: int
    partition: int
    term: int
    node: str
    """The node that served the request: the leader for writes, the coordinating replica in leaderless keyspaces."""
    acknowledged: int
    """Writes: number of replicas that have stored it."""
    on_disk: int
    """Writes: number of these replicas that have it on disk."""
    index: int
    stamp: int
    """Hybrid clock timestamp of the response."""
    staleness_ms: int
    """Follower reads: upper bound of the staleness in milliseconds; 0 for other reads."""
    by_lease: bool
    """Linearizable reads: whether the leader served it under its lease, without contacting other replicas."""
    sloppy: bool = False
    """Leaderless writes: whether hints were counted, which fallback nodes store for replicas that are down."""
    siblings: int = 0
    """Leaderless: the largest number of siblings of a key in this request."""
    repaired: int = 0
    """Leaderless reads: number of replicas that were outdated and were repaired."""
    repeated: bool = False
    """Writes: whether the write was retried after an attempt that may have been executed. In keyspaces with a leader
    it still takes effect once. In others the value may exist twice, as siblings.
    """
    covers_keyspace: bool = False
    """Reads that begin a snapshot: whether `stamp` is one instant of the whole keyspace, whatever the clocks are."""
    covers_partition: bool = False
    """The same, of the partition that was read."""
    repaired_nodes: tuple[str, ...] = ()
    """The replicas that `repaired` counts, if the serving node names them."""
    position: bytes = field(default=b"", repr=False)
    """Multileader: the encoded version vector of the leader that served the request."""
    answered_by: tuple[str, ...] = ()
    """Leaderless: the replicas that were read, or that have the write on disk, if the serving node names them."""

    @property
    def has_one_copy(self) -> bool:
        """Writes: whether a single disk had it at the answer, so that the loss of that disk may lose it."""
        return self.on_disk == 1

    @classmethod
    def of(cls, receipt: pb.Receipt, repeated: bool = False) -> "Receipt":
        return cls(
            receipt.mode,
            receipt.group,
            receipt.partition,
            receipt.term,
            receipt.node,
            receipt.acknowledged,
            receipt.on_disk,
            receipt.index,
            receipt.stamp,
            receipt.staleness_ms,
            receipt.by_lease,
            receipt.sloppy,
            receipt.siblings,
            receipt.repaired,
            repeated,
            receipt.covers_keyspace,
            receipt.covers_partition,
            tuple(receipt.repaired_nodes) if receipt.repaired else (),
            receipt.position,
            tuple(receipt.answered_by) if receipt.answered_by else (),
        )


def write_time_of(version: Version) -> datetime:
    """Return when a version was written, by the hybrid clock of the node that accepted it, in UTC."""
    return datetime.fromtimestamp(version.wall / 1000, UTC)


def expiry_time(expires: int) -> datetime | None:
    """Convert an expiry time from milliseconds since 1970 to UTC; None for 0 (never)."""
    return datetime.fromtimestamp(expires / 1000, UTC) if expires else None


@dataclass(frozen=True, slots=True)
class Sibling[V]:
    """One of several concurrent values of a key, with its version.

    As a `context`, this version replaces only this sibling. The version of the record replaces all of them.
    """

    value: V
    version: Version
    expires: datetime | None = None
    """When it expires, in UTC; None: never."""

    @property
    def dot(self) -> str | None:
        """The write that it comes from: `n1:3` is the third that n1 accepted in the partition. None in leader mode."""
        own = self.version.dot_clock if isinstance(self.version, CausalVersion) else None
        return next((f"{node}:{counter}" for node, counter in (own or self.clock or {}).items()), None)

    @property
    def clock(self) -> VectorClock | None:
        """The key's clock for a lone value, else only its dot, because its past is not stored. None in leader mode."""
        return self.version.clock

    @property
    def written(self) -> datetime:
        """When it was written, by the hybrid clock of the node that accepted it, in UTC."""
        return write_time_of(self.version)


@refers_to("clock", "vector_clock")
@dataclass(frozen=True, slots=True)
class Record[V]:
    """The state of a key as it was read: whether it exists, its value and its version.

    `if_version=record` lets a write succeed only if the key has not changed since, or is still missing. In a leaderless
    keyspace `context=record` lets a write replace exactly the values that were read (`record.siblings`).
    """

    key: bytes
    exists: bool
    content: V | None
    """The newest value, even if there are siblings."""
    version: Version | None
    """The version of the value; None if the key does not exist.

    In the modes leaderless and multileader a missing key has a version, too. It can serve as a context, and passing it
    as `if_version` acts like `if_absent`. In a history, a deletion also has a version.
    """
    receipt: Receipt | None = field(default=None, compare=False, repr=False)
    """How the read was served, if it was a read of a single key."""
    concurrent: tuple[Sibling[V], ...] = ()
    """Leaderless: all concurrent values, oldest first."""
    expires: datetime | None = None
    """When the key expires, in UTC; None: never, or the key does not exist."""
    siblings_agree: bool = field(default=False, compare=False, repr=False)
    """Whether it has several siblings that are all equal, as concurrent calls of `expire` leave them."""

    @property
    def has_conflict(self) -> bool:
        """Whether it has concurrent values that differ."""
        return len(self.concurrent) > 1 and not self.siblings_agree

    @property
    def value(self) -> V | None:
        """The value; None if the key does not exist or only its version is known (see `PreconditionFailed.current`).

        Raises ConflictError if there are concurrent values that differ (`siblings`).
        """
        if self.has_conflict:
            raise conflict_error(self)
        return self.content

    @property
    def siblings(self) -> tuple[Sibling[V], ...]:
        """The values of the key, oldest first: normally one; none if the key does not exist."""
        if self.concurrent or not self.exists or self.version is None:
            return self.concurrent
        return (Sibling(self.content, self.version, self.expires),)  # type: ignore[arg-type]  # it exists, so this is a V

    @property
    def clock(self) -> VectorClock | None:
        """The vector clock of the key, which covers the dots of all siblings; None in leader mode."""
        return None if self.version is None else self.version.clock

    @property
    def written(self) -> datetime | None:
        """When the key was last written or deleted, by the hybrid clock of the node that accepted it, in UTC; None
        if unknown.
        """
        return None if self.version is None or not self.version.stamp else write_time_of(self.version)

    def decoded[W](self, decode: Callable[[V], W], key: bytes) -> "Record[W]":
        """Return a copy with another key and decoded values."""
        content = None if self.content is None else decode(self.content)
        siblings = tuple(Sibling(decode(each.value), each.version, each.expires) for each in self.concurrent)
        return Record(
            key, self.exists, content, self.version, self.receipt, siblings, self.expires, self.siblings_agree
        )

    def __repr__(self) -> str:
        clock = "" if self.clock is None else f" clock={self.clock}"
        if len(self.concurrent) > 1:
            return f"<Record {self.key!r} with {len(self.concurrent)} siblings{clock} version={self.version}>"
        if not self.exists:
            return f"<Record {self.key!r} does not exist>"
        return f"<Record {self.key!r} = {self.value!r}{clock} version={self.version}>"


def conflict_error(record: Record[Any]) -> ConflictError:
    """Return the error for reading a single value of a key that has siblings."""
    return ConflictError(
        f"{record.key!r} has {len(record.concurrent)} siblings (concurrent values): put(key, value, replace=True) "
        "overwrites them, whereas a plain put adds one. read(key).siblings returns them, resolve(record, value) "
        "or a put with context=record replaces them, and a resolver combines them for get and update",
        key=record.key,
        record=record,
    )


def scan_conflict_error(record: Record[Any]) -> ConflictError:
    """Return the error of a scan that has come to a key with siblings."""
    return ConflictError(
        f"the scan has stopped at {record.key!r}, which has {len(record.concurrent)} siblings (concurrent values): "
        "scan_records() goes past such keys and returns all their values, scan_records(siblings_only=True) lists only "
        "them, and resolve(record, value) replaces the values. Or set a resolver, which combines them for the scan",
        key=record.key,
        record=record,
    )


@dataclass(frozen=True, slots=True)
class Written:
    """The full result of a write: its version, its durability and its operation id."""

    key: bytes
    version: Version | None
    """The new version; None if a delete found no key."""
    operation: OperationId
    """The id of the write. `outcome(written.operation)` returns its result for at least 10 minutes."""
    receipt: Receipt

    @property
    def found(self) -> bool:
        """Whether a delete has found the key. Always true for puts."""
        return self.version is not None


class Verdict(StrEnum):
    """Result of an operation that was looked up by its id."""

    WRITTEN = "written"
    REFUSED = "refused"
    """It was executed but wrote nothing: its condition did not hold, or there was nothing to delete."""
    NOT_SEEN = "not_seen"
    """It was not executed. If it is still in flight, it may be executed later."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of `outcome(operation)`: whether a write has taken effect."""

    verdict: Verdict
    version: Version | None = None
    """The version that it wrote."""

    @property
    def written(self) -> bool:
        return self.verdict is Verdict.WRITTEN

    def __str__(self) -> str:
        return f"{self.verdict} {self.version}" if self.version else str(self.verdict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Partition:
    """A partition of a keyspace: its id, its replicas and its leader."""

    keyspace: str
    number: int
    group: int
    replicas: tuple[str, ...]
    """The nodes that store it. The first is the preferred leader."""
    leader: str | None
    """The leader, as far as this client knows."""

    def __str__(self) -> str:
        nodes = " ".join(node + ("*" if node == self.leader else "") for node in self.replicas)
        return f"{self.keyspace} p{self.number:02d} group={self.group} {nodes}"


@refers_to("db.keyspace(name).{}(…), because these are only the settings", "put", "get", "scan", "space", "counter")
@dataclass(frozen=True, slots=True, kw_only=True)
class KeyspaceInfo:
    """The settings of a keyspace."""

    id: int
    name: str
    mode: str
    replicas: int
    partitions: int
    value_bytes_max: int
    history_versions: int
    """Old versions of a key are kept while they are among this many newest ones …"""
    history_seconds: int
    """… and were replaced less than this many seconds ago."""
    acks: str
    """Default acknowledgement level of writes."""
    read_quorum: int = 0
    """Leaderless and multileader: default number of replicas that must answer a read."""
    write_quorum: int = 0
    """Leaderless and multileader: default number of replicas that must have a write on disk."""
    sloppy: bool = False
    """Leaderless: whether hints for replicas that are down count towards the write quorum."""
    conflicts: str = ""
    """How concurrent writes are handled: kept as `siblings`, last writer wins (`lww`), or merged (`crdt`)."""
    topology: str = ""
    """Multileader: how changes are forwarded between replicas: `all-to-all`, `ring` or `star`."""
    hub: str = ""
    """Multileader: the central node of a `star`; empty: the first replica of each partition."""
    transactions: str = STRATEGIES[0]
    """Leader mode: the default strategy of transactions. Leaderless: `serializable` if it has transactions."""
    ttl_ms: int = 0
    """The ttl of puts that have none; 0: they never expire."""
    quota_bytes: int = 0
    """The size from which writes may not add data; 0: none."""
    is_incomplete: bool = False
    """Whether it may lack keys, because its restore is running or was interrupted."""
    hash_tags: bool = False
    """Whether keys with the same text in braces, such as `{ann}:cart` and `{ann}:orders`, share a partition."""
    feed_retention_ms: int = 0
    """How long its changes are kept for watches and consumer groups; 0: as long as the limits of the nodes allow."""
    feed_bytes_max: int = 0
    """The size at which a partition drops changes sooner; 0: 1 GiB."""
    wants_second_copy: bool = False
    """Multileader: whether no write quorum was chosen, so that a write also waits for a near replica in contact."""

    @property
    def is_leaderless(self) -> bool:
        """Whether any replica accepts writes, so that a key may have siblings.

        This is so in the modes leaderless and multileader.
        """
        return self.mode != "leader"

    @property
    def write_level(self) -> str:
        """The write quorum for display. `1+near` is one disk, and a second one while a near replica is in contact."""
        return "1+near" if self.wants_second_copy and self.replicas > 1 else str(self.write_quorum)

    @property
    def has_intents(self) -> bool:
        """Whether it is a leaderless keyspace with transactions."""
        return self.transactions == SERIALIZABLE

    @property
    def merges(self) -> bool:
        """Whether its values are CRDTs (counters, sets, maps …), which are updated instead of put."""
        return self.conflicts.startswith("crdt")

    @classmethod
    def of(cls, keyspace: ring_pb2.RingKeyspace) -> "KeyspaceInfo":
        settings = public_settings(keyspace) | _settings_of_mode(keyspace)
        return cls(id=keyspace.id, partitions=len(keyspace.partitions or keyspace.raft_groups), **settings)

    def __str__(self) -> str:
        partitions = f"partitions={self.partitions}{' hash_tags' if self.hash_tags else ''}"
        if self.is_leaderless:
            return (
                f"{self.name} mode={self.mode} n={self.replicas} r={self.read_quorum} w={self.write_level}"
                f"{' sloppy' if self.sloppy else ''} conflicts={self.conflicts}"
                f"{f' topology={self.topology}' if self.topology else ''}{f' hub={self.hub}' if self.hub else ''}"
                f" {partitions}{' transactions' if self.has_intents else ''}"
            )
        return f"{self.name} mode={self.mode} n={self.replicas} {partitions} acks={self.acks}"


def _settings_of_mode(keyspace: ring_pb2.RingKeyspace) -> dict[str, Any]:
    """Return the quorums that are in effect, and an empty text for each setting that the mode does not have."""
    if keyspace.mode == "multileader":
        return {
            "read_quorum": keyspace.read_quorum or 1,
            "write_quorum": keyspace.write_quorum or 1,
            "wants_second_copy": not keyspace.write_quorum,
        }
    if keyspace.mode == "leaderless":
        majority = majority_of(keyspace.replicas)
        return {
            "read_quorum": keyspace.read_quorum or majority,
            "write_quorum": keyspace.write_quorum or majority,
            "topology": "",
        }
    return {"conflicts": "", "topology": ""}


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """Status reports of all nodes."""

    nodes: tuple[dict[str, Any], ...]
    """One document per node, as in /api/v1/status. Nodes that did not respond are included."""

    @property
    def healthy(self) -> bool:
        """Whether every node responded and reports that it is healthy."""
        return bool(self.nodes) and all(bool(node.get("healthy")) for node in self.nodes)

    def __repr__(self) -> str:
        lines = [f"{'healthy' if self.healthy else 'NOT HEALTHY'}; `nodes` has the full reports"]
        for report in self.nodes:
            load = f", leads {report['leads']} of {report['replicas']} replicas" if "leads" in report else ""
            state = "; ".join(report.get("problems", ())) or "healthy"
            lines.append(shorten(f"{report.get('node')}: {state}{load}", STATUS_COLUMNS))
            lines += (shorten(f"warning: {warning}", STATUS_COLUMNS) for warning in report.get("warnings", ()))
        return "\n".join(lines)
