"""Keyspaces: name, mode, limits, and the table of their partitions.

`Settings` is what a user chooses, and `check_settings` validates it. `Keyspace` adds what the cluster assigns: an id,
and the nodes of each partition.
"""

import re
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from kvstore.core.claims import Claims
from kvstore.core.errors import InvalidRequest
from kvstore.core.feed_retention import FEED_BYTES_DEFAULT, FEED_BYTES_LIMIT, FeedHold, Retention
from kvstore.core.ids import KeyspaceId, NodeId, PartitionId, PartitionNumber, RaftGroupId
from kvstore.core.limits import PARTITIONS_DEFAULT, REPLICAS_DEFAULT, TTL_MS_MAX, VALUE_BYTES_DEFAULT, VALUE_BYTES_MAX
from kvstore.core.staged_names import SEPARATOR, is_intents, owner_name
from kvstore.crdt.merge_functions.functions import IDENTITY
from kvstore.crdt.updates import VERBS, Type
from kvstore.partitioning.hashing import check_partitions, partition_of, partitions_of
from kvstore.partitioning.nodes import HomeCluster, OfflineLeader

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_STAGED_SUFFIX = re.compile(rf"{SEPARATOR}[0-9a-f]{{8}}\Z")
MODES: Final = ("leader", "multileader", "leaderless")
ACKS: Final = ("leader", "majority", "all")
ACKS_DEFAULT: Final = "majority"
CONFLICTS: Final = ("siblings", "lww", "crdt")
ALL_TO_ALL: Final = "all-to-all"
RING: Final = "ring"
STAR: Final = "star"
TOPOLOGIES: Final = (ALL_TO_ALL, RING, STAR)
CRDT_PREFIX: Final = "crdt:"
"""Prefix of `conflicts` for a keyspace whose values are all of one CRDT type."""
MERGE_FUNCTION_PREFIX: Final = "merge:"
"""Prefix of `conflicts` for a keyspace with a merge function, NAME@VERSION."""
REPLICAS_MAX: Final = 9
HISTORY_VERSIONS_MAX: Final = 1_000_000
HISTORY_SECONDS_MAX: Final = 10 * 365 * 86_400
QUOTA_BYTES_MAX: Final = 1 << 60
SERIALIZABLE: Final = "serializable"
"""The setting `transactions` of a leaderless keyspace that has them (`transactions/intents.py`)."""
STRATEGIES: Final = ("optimistic", "pessimistic")
"""Strategies of transactions; see `client/transactions`."""
REDIS_CHANNELS: Final = "redis-channels"
"""The keyspace through which the Redis port passes published messages."""
NO_SHARED_GROUP: Final = RaftGroupId(0)


class Settings(msgspec.Struct, frozen=True, array_like=True):
    """Settings of a keyspace. `alteration.py` says which of them can change.

    All modes: `replicas` is the number of nodes that hold each partition, `value_bytes_max` the longest value in bytes.
    Puts without a ttl get `ttl_ms`. While the rows of the current values take `quota_bytes`, no write may grow them.
    For both, 0 is none. With `hash_tags`, keys that have the same text
    in braces share a partition (`hashing.py`). With `feed_retention_ms`, each replica of a partition keeps
    its changes for that time, or until they take `feed_bytes_max`; 0 is the default size (`core/feed_retention.py`).

    Leader mode: superseded versions are kept for snapshot reads while they are among the newest `history_versions` of
    their key and were superseded less than `history_seconds` ago. `acks` is how many replicas a write waits for by
    default, `transactions` the default strategy.

    Leaderless mode: `read_quorum` and `write_quorum` are the numbers of replicas that a read or a write needs (0: a
    majority). With `sloppy`, hints for replicas that are down count among them. `transactions` is `serializable`
    if it has them.

    Multileader mode: `write_quorum` is the number of leaders that must have a write on disk before it is acknowledged
    (0: the leader that took it, and a near one if that is in contact). `topology` determines which sends to which
    (`replication/multileader/log_shipping.py`); `hub` is the central node of a `star`, or the first replica if it is
    empty or while that node is down.

    Leaderless and multi-leader mode resolve concurrent writes by `conflicts`: `siblings` keeps all of them; `lww`
    keeps the last writer's; with `crdt` values are counters, sets, maps … that are updated, not put, and merge
    (`crdt:counter` allows that type alone); with `merge:json-union@1` readers get what that merge function returns
    (`crdt/merge_functions`).

    `is_dropping` marks a drop in progress (`server/admin/drop_keyspace.py`), `is_incomplete` a restore
    (`client/backup/restore.py`). They change like settings. A keyspace
    that `is_fenced` takes no writes, because it is about to be dropped or replaced (`node/step/write_fence.py`).
    """

    name: str
    mode: str = "leader"
    replicas: int = REPLICAS_DEFAULT
    partitions: int = PARTITIONS_DEFAULT
    value_bytes_max: int = VALUE_BYTES_DEFAULT
    history_versions: int = 16
    history_seconds: int = 60
    acks: str = ACKS_DEFAULT
    read_quorum: int = 0
    write_quorum: int = 0
    sloppy: bool = False
    conflicts: str = "siblings"
    topology: str = ALL_TO_ALL
    hub: str = ""
    transactions: str = STRATEGIES[0]
    ttl_ms: int = 0
    quota_bytes: int = 0
    is_dropping: bool = False
    is_incomplete: bool = False
    hash_tags: bool = False
    feed_retention_ms: int = 0
    feed_bytes_max: int = 0
    is_fenced: bool = False

    @property
    def r(self) -> int:
        """Number of replicas that a leaderless read needs; a multileader read is served by one."""
        return self.read_quorum or (1 if self.mode == "multileader" else majority_of(self.replicas))

    @property
    def w(self) -> int:
        """Number of replicas that must have a leaderless or multileader write on disk."""
        return self.write_quorum or (1 if self.mode == "multileader" else majority_of(self.replicas))

    @property
    def wants_second_copy(self) -> bool:
        """Whether a multileader write waits for a second disk while a near replica is in contact."""
        return self.mode == "multileader" and not self.write_quorum

    def single_replica(self) -> "Settings":
        """Return the settings for the single node of an offline leader."""
        return msgspec.structs.replace(
            self,
            replicas=1,
            write_quorum=0,
            topology=ALL_TO_ALL,
            hub="",
            quota_bytes=0,
            is_incomplete=False,
            feed_retention_ms=0,
            feed_bytes_max=0,
            is_fenced=False,
        )

    @property
    def has_intents(self) -> bool:
        """Whether it is a leaderless keyspace with transactions (`transactions/intents.py`)."""
        return self.transactions == SERIALIZABLE

    @property
    def merges(self) -> bool:
        """Whether values are CRDTs, which merge instead of being put."""
        return self.conflicts.startswith("crdt")

    @property
    def types(self) -> tuple[Type, ...]:
        """The CRDT types that a key may have; empty where values are plain."""
        return types_of(self.conflicts)

    @property
    def function(self) -> str:
        """The merge function of concurrent values, NAME@VERSION; empty if there is none."""
        return (
            self.conflicts.removeprefix(MERGE_FUNCTION_PREFIX)
            if self.conflicts.startswith(MERGE_FUNCTION_PREFIX)
            else ""
        )


PUBLIC_SETTINGS: Final = tuple(
    name for name in Settings.__struct_fields__ if name not in ("partitions", "is_dropping", "is_fenced")
)
"""The fields that `Settings`, `CreateKeyspaceRequest`, `RingKeyspace` and `KeyspaceInfo` have in common."""
_DEFAULTS: Final = Settings("")


def public_settings(source: object) -> dict[str, Any]:
    """Return the `PUBLIC_SETTINGS` of one of these objects. An empty text stands for the default."""
    values = {name: getattr(source, name) for name in PUBLIC_SETTINGS}
    return {name: getattr(_DEFAULTS, name) if value == "" else value for name, value in values.items()}


def types_of(conflicts: str) -> tuple[Type, ...]:
    """
    >>> len(types_of("crdt")), types_of("crdt:counter"), types_of("lww")
    (8, (<Type.COUNTER: 1>,), ())
    """
    if conflicts == "crdt":
        return tuple(VERBS)
    return tuple(kind for kind in VERBS if conflicts == CRDT_PREFIX + kind.word)


def majority_of(replicas: int) -> int:
    return replicas // 2 + 1


class Partition(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """A partition: its id and its nodes. The first is the preferred leader."""

    id: PartitionId
    replicas: tuple[NodeId, ...]
    shared_group: RaftGroupId = NO_SHARED_GROUP
    """The shared group that carries it (`planning/ring_plan.py`). Without one, it has replicas of its own."""


class Ancestor(msgspec.Struct, frozen=True, array_like=True):
    """What a keyspace was before a split (`split.py`). Clients may still hold versions and cursors of that time."""

    id: KeyspaceId
    first_partition: PartitionId
    partitions: int
    split: int = 0
    """The number of the split that replaced it. Clients do not know it."""
    attempt: int = 0
    """The attempt of that split which switched. Copies that an earlier attempt completed may lack writes."""
    has_moved: bool = False
    """Whether a partition had none of its first replicas left. Later multileader replicas lack some outcomes."""

    @property
    def partition_ids(self) -> range:
        return range(self.first_partition, self.first_partition + self.partitions)

    def partition_id_of(self, number: int, partitions: int) -> PartitionId:
        """Return its partition that had the keys of partition `number` of the present `partitions`.

        Hash tags make no difference, because they can be turned on only while there is one partition.
        """
        return PartitionId(self.first_partition + number * self.partitions // partitions)


class Keyspace(msgspec.Struct, frozen=True, array_like=True):
    """A keyspace's settings and the current table of its partitions."""

    id: KeyspaceId
    settings: Settings
    partitions: tuple[Partition, ...]
    offline_leaders: tuple[OfflineLeader, ...] = ()
    """Multileader mode: the embedded databases that synchronize it without being nodes of the cluster (`nodes.py`)."""
    home: HomeCluster | None = None
    """Set in an offline leader's own metadata: the cluster that the keyspace belongs to."""
    revision: int = 0
    """How often its settings were changed (`alteration.py`)."""
    created: Settings | None = None
    """Its first settings, if they were changed."""
    ancestors: tuple[Ancestor, ...] = ()
    """What it was before each of its splits, the oldest first."""
    feed_hold: FeedHold | None = None
    """How far back its consumer groups need its feed; None: it has none. Clients do not know it."""
    claims: Claims = ()
    """The prefixes that only layers may write (`core/claims.py`). The ring of a client does not have them."""

    @property
    def feed_retention(self) -> Retention | None:
        """How far back the change feeds are kept; None: only as far as the limits of the nodes allow."""
        settings = self.settings
        if not settings.feed_retention_ms and self.feed_hold is None:
            return None
        return Retention(settings.feed_retention_ms, settings.feed_bytes_max or FEED_BYTES_DEFAULT, self.feed_hold)

    @property
    def name(self) -> str:
        return self.settings.name

    @property
    def first_partition(self) -> PartitionId:
        """The id of its first partition. The others have the following ids."""
        return self.partitions[0].id

    @property
    def has_own_replicas(self) -> bool:
        """Whether it has a partition that no shared group carries."""
        return not all(partition.shared_group for partition in self.partitions)

    @property
    def is_in_one_group(self) -> bool:
        """Whether one shared group carries all its partitions."""
        shared_group = self.partitions[0].shared_group
        return bool(shared_group) and all(partition.shared_group == shared_group for partition in self.partitions)

    @property
    def may_be_uneven(self) -> bool:
        """Whether a hash tag can make one of its partitions far larger than the others."""
        return self.settings.hash_tags and len(self.partitions) > 1

    @property
    def is_marked(self) -> bool:
        """Whether a drop or a restore of it has begun and not ended."""
        return self.settings.is_dropping or self.settings.is_incomplete or self.settings.is_fenced

    def has_had_id(self, number: int) -> bool:
        """Return whether this is its id, or was before a split."""
        return number == self.id or any(number == ancestor.id for ancestor in self.ancestors)

    def partition_of(self, key: bytes) -> PartitionNumber:
        """Return the number of the partition that holds a key."""
        return partition_of(key, len(self.partitions), self.settings.hash_tags)

    def partitions_of(self, keys: Iterable[bytes]) -> list[int]:
        """Return the number of the partition of each key."""
        return partitions_of(keys, len(self.partitions), self.settings.hash_tags)

    def replica_lists(self) -> tuple[tuple[NodeId, ...], ...]:
        """Return the table as the planner reads and writes it: a replica list per partition."""
        return tuple(partition.replicas for partition in self.partitions)

    def __str__(self) -> str:
        settings = self.settings
        return f"{self.name} mode={settings.mode} n={settings.replicas} partitions={len(self.partitions)}"


def check_settings(settings: Settings) -> None:
    """Raise InvalidRequest for settings that are impossible in any cluster."""
    name = owner_name(settings.name)
    if settings.is_incomplete or is_intents(settings.name):
        name = _STAGED_SUFFIX.sub("", name)
    if not NAME.fullmatch(name):
        raise InvalidRequest(
            f"keyspace name {name!r}: a letter or digit, then up to 63 of A-Z a-z 0-9 _ . - are allowed"
        )

    if settings.mode not in MODES:
        raise InvalidRequest(f"mode {settings.mode!r}: must be one of {', '.join(MODES)}")
    if settings.acks not in ACKS:
        raise InvalidRequest(f"acks {settings.acks!r}: must be one of {', '.join(ACKS)}")

    check_partitions(settings.partitions)
    _check_range("replicas", settings.replicas, 1, REPLICAS_MAX)
    if not is_intents(settings.name):
        _check_range("value_bytes_max", settings.value_bytes_max, 1, VALUE_BYTES_MAX)
    _check_range("history_versions", settings.history_versions, 0, HISTORY_VERSIONS_MAX)
    _check_range("history_seconds", settings.history_seconds, 0, HISTORY_SECONDS_MAX)
    _check_range("ttl_ms", settings.ttl_ms, 0, TTL_MS_MAX)
    _check_range("quota_bytes", settings.quota_bytes, 0, QUOTA_BYTES_MAX)
    _check_range("feed_retention_ms", settings.feed_retention_ms, 0, TTL_MS_MAX)
    _check_range("feed_bytes_max", settings.feed_bytes_max, 0, FEED_BYTES_LIMIT)

    if settings.ttl_ms and settings.merges:
        raise InvalidRequest(
            f"a default ttl is for values that are put, and those of conflicts={settings.conflicts} are updated: "
            "call expire for each key, or increment with a ttl"
        )
    if settings.has_intents:
        _check_transactions(settings)
    elif settings.transactions not in STRATEGIES:
        raise InvalidRequest(f"transactions {settings.transactions!r}: must be one of {', '.join(STRATEGIES)}")

    _check_conflict_handling(settings)
    _check_topology(settings)


def with_default_quorums(settings: Settings) -> Settings:
    """Let the majorities of a keyspace with transactions follow its number of replicas."""
    if settings.has_intents and settings.r == settings.w == majority_of(settings.replicas):
        return msgspec.structs.replace(settings, read_quorum=0, write_quorum=0)
    return settings


def _check_transactions(settings: Settings) -> None:
    if settings.mode != "leaderless":
        raise InvalidRequest(
            "transactions need to be turned on only in mode leaderless: mode leader always has them, and mode "
            'multileader has those of level "causal"'
        )
    if settings.conflicts != CONFLICTS[0] or settings.sloppy or settings.read_quorum or settings.write_quorum:
        raise InvalidRequest(
            "transactions in a leaderless keyspace need conflicts=siblings, and majorities as its read and write "
            "quorums, without sloppy; single calls may still choose other quorums"
        )


def _check_conflict_handling(settings: Settings) -> None:
    """Check the settings of leaderless and multi-leader mode."""
    if settings.conflicts not in CONFLICTS and not settings.types and not IDENTITY.fullmatch(settings.function):
        words = ", ".join(kind.word for kind in VERBS)
        raise InvalidRequest(
            f"conflicts {settings.conflicts!r}: must be one of {', '.join(CONFLICTS)}, or {CRDT_PREFIX} and one of "
            f"{words}, or {MERGE_FUNCTION_PREFIX} and a merge function, NAME@VERSION"
        )

    if settings.mode == "leader" and (settings.write_quorum or settings.conflicts != CONFLICTS[0]):
        raise InvalidRequest("write_quorum and conflicts are for modes leaderless and multileader")
    if settings.mode != "leaderless" and (settings.read_quorum or settings.sloppy):
        raise InvalidRequest("read_quorum and sloppy are for mode leaderless")
    if settings.mode == "leader":
        return

    if settings.transactions == STRATEGIES[1]:
        raise InvalidRequest("pessimistic transactions are for mode leader as a default: choose them in each call")
    _check_quorum("read", settings.read_quorum, settings.replicas)
    _check_quorum("write", settings.write_quorum, settings.replicas)
    if settings.sloppy and settings.replicas == 1:
        raise InvalidRequest("sloppy needs at least two replicas: the keyspace has one, and a hint cannot replace it")
    if settings.acks != ACKS_DEFAULT:
        raise InvalidRequest(
            f"acks {settings.acks!r} is for mode leader: how many replicas a {settings.mode} write waits for is "
            "write_quorum"
        )


def _check_topology(settings: Settings) -> None:
    """Check the topology. Whether the hub is a node of the cluster is checked when the keyspace is created."""
    if settings.topology not in TOPOLOGIES:
        raise InvalidRequest(f"topology {settings.topology!r}: must be one of {', '.join(TOPOLOGIES)}")
    if settings.mode != "multileader" and (settings.topology != ALL_TO_ALL or settings.hub):
        raise InvalidRequest("topology and hub are for mode multileader, where every replica is a leader")
    if settings.hub and settings.topology != STAR:
        raise InvalidRequest(f"hub {settings.hub!r}: only topology {STAR} has one, and this is {settings.topology}")


def _check_quorum(what: str, quorum: int, replicas: int) -> None:
    """Check a quorum; 0 stands for the default."""
    if not 0 <= quorum <= replicas:
        raise InvalidRequest(
            f"{what}_quorum {quorum}: no {what} could ever succeed, for there are {replicas} replicas; "
            f"choose from 1 to {replicas}"
        )


def _check_range(name: str, value: int, least: int, most: int) -> None:
    if not least <= value <= most:
        raise InvalidRequest(f"{name} {value}: must be from {least} to {most}")
