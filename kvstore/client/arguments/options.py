"""Options of requests: consistency of reads, durability of writes, timeouts.

Leader mode uses `consistency` and `acks`. Leaderless mode counts replicas: `read`, `write` and `sloppy`. An option of
the other mode is refused, not converted.
"""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Final, Literal

from kvstore.client.arguments.resolvers import Resolver, ValuesResolver, with_key_argument
from kvstore.client.arguments.times import AsOf, SnapshotTime, snapshot_time_of
from kvstore.client.basics.deadlines import Duration, seconds_of
from kvstore.client.routes.request_modes import ReadMode, WriteMode
from kvstore.client.routes.session_state import SessionTracker
from kvstore.client.values.records import WRITE_ACKS, KeyspaceInfo
from kvstore.core.errors import ConsistencyNotSupported, InvalidRequest, WrongMode
from kvstore.core.ids import TimelineId
from kvstore.partitioning.keyspaces import majority_of
from kvstore.v1 import kv_pb2 as pb

TIMEOUT_DEFAULT_S = 5.0


class Consistency(StrEnum):
    """Consistency of reads in keyspaces with a leader."""

    LINEARIZABLE = "linearizable"
    """The latest acknowledged value, as if there were one copy of the data."""
    LEADER = "leader"
    """The value on the node that considers itself leader. A little cheaper; stale if that node was just partitioned
    from the others.
    """
    FOLLOWER = "follower"
    """The value on any replica. It may be stale, by at most `max_staleness` if that is set."""


class Acks(StrEnum):
    """Number of replicas that must store a write before it is acknowledged."""

    MAJORITY = "majority"
    ALL = "all"
    LEADER = "leader"
    """The leader only. The write is lost if this node fails before it is replicated. The receipt shows the number of
    replicas.
    """


class Quorum(StrEnum):
    """Number of replicas that must answer a read or store a write in leaderless keyspaces. An int is accepted, too."""

    ONE = "one"
    QUORUM = "quorum"
    """A majority."""
    ALL = "all"


# Types of the options that take a word, so that editors complete it. They accept any `str`, such as one
# from a configuration, so a type checker finds misspelt words only in members: `Consistency.FOLLOWER`, `Acks.ALL`.
ConsistencyLevel = Consistency | Literal["linearizable", "leader", "follower"] | str
AcksLevel = Acks | Literal["majority", "all", "leader"] | str
ReplicaCount = int | Quorum | Literal["one", "quorum", "all"] | str
RightName = Literal["read", "write", "admin"] | str
TransactionStrategy = Literal["optimistic", "pessimistic"] | str
Undecodable = Literal["raise", "skip", "report"]
"""What a watch does with a value that its codec cannot read."""
TransactionLevel = Literal["serializable", "snapshot", "causal"] | str
if TYPE_CHECKING:  # beside `str`, a type checker would accept a misspelt mode
    ModeAlias = Literal["leader-follower", "single-leader", "multi-leader"]
else:  # libraries that check annotations at run time let any text pass, as the client does
    ModeAlias = str
ReplicationMode = Literal["leader", "multileader", "leaderless"] | ModeAlias
ConflictHandling = Literal["siblings", "lww", "crdt"] | str
ReplicationTopology = Literal["all-to-all", "ring", "star"] | str
Level = Quorum | int
LAST_WRITER_WINS: Final = "lww"
"""Used in place of a resolver function: the newest write wins, even if it is a delete."""
ConflictResolution = Resolver | ValuesResolver | Literal["lww", "raise"] | str


READ_LEVELS = {
    None: pb.READ_LEVEL_LINEARIZABLE,
    Consistency.LINEARIZABLE: pb.READ_LEVEL_LINEARIZABLE,
    Consistency.LEADER: pb.READ_LEVEL_LEADER,
    Consistency.FOLLOWER: pb.READ_LEVEL_FOLLOWER,
}
DIGITS_MAX = 20
"""Longer texts are not converted to numbers: `int` refuses thousands of digits with an error of its own."""
_STALENESS_MS_MAX: Final = (1 << 32) - 1
"""The field of a request has 32 bits: 49 days."""
SLOPPY = {None: pb.SLOPPY_UNSPECIFIED, True: pb.SLOPPY_YES, False: pb.SLOPPY_NO}
LEADER_READS = "consistency=" + "|".join(Consistency)
LEADER_WRITES = "acks=" + "|".join(Acks)
QUORUM_READS = "read=" + "|".join(Quorum) + ", or a number of replicas"
QUORUM_WRITES = "write=" + "|".join(Quorum) + ", or a number of replicas, and sloppy"


def _parse_word[Word: (Consistency, Acks)](kind: type[Word], what: str, word: str) -> Word:
    try:
        return kind(word)
    except ValueError:
        allowed = ", ".join(kind)
        raise ConsistencyNotSupported(f"{what} {word!r} does not exist here; choose one of: {allowed}") from None


def consistency_of(word: str) -> Consistency:
    """Convert a word to a Consistency. Raises ConsistencyNotSupported, which lists the allowed words."""
    return _parse_word(Consistency, "consistency", word)


def acks_of(word: str) -> Acks:
    """Convert a word to an Acks. Raises ConsistencyNotSupported, which lists the allowed words."""
    return _parse_word(Acks, "acks", word)


def level_of(level: int | str, what: str) -> Level:
    """Convert a number of replicas or a word to a Level. Raises ConsistencyNotSupported with the allowed words."""
    if isinstance(level, str):
        if level.isdecimal() and len(level) <= DIGITS_MAX:
            return level_of(int(level), what)
        try:
            return Quorum(level)
        except ValueError:
            pass
    elif isinstance(level, int) and not isinstance(level, bool) and level > 0:
        return level
    raise ConsistencyNotSupported(f"{what} {level!r} does not exist; choose one of: {', '.join(Quorum)}, or a number")


def flag_of(flag: bool | str, what: str) -> bool:
    """Convert a bool or a word from a URL to a bool. Raises InvalidRequest."""
    words = {True: True, False: False, "yes": True, "no": False, "true": True, "false": False, "1": True, "0": False}
    if not isinstance(flag, bool | str) or flag not in words:
        raise InvalidRequest(f"{what} must be yes or no, got {flag!r}")
    return words[flag]


def resolver_of(resolver: ConflictResolution) -> "Resolver | str | None":
    """Check a resolver: a function, `lww`, or `raise` for none. Raises InvalidRequest."""
    if callable(resolver):
        return with_key_argument(resolver)
    if resolver == LAST_WRITER_WINS:
        return resolver
    if resolver == "raise":
        return None
    raise InvalidRequest(f"a resolver is a function of key and values, 'lww' or 'raise', got {resolver!r}")


@dataclass(frozen=True, slots=True)
class Options:
    """Default options of requests. None means linearizable, or the setting of the keyspace."""

    consistency: Consistency | None = None
    acks: Acks | None = None
    timeout_s: float = TIMEOUT_DEFAULT_S
    max_staleness_ms: int = 0
    read: Level | None = None
    write: Level | None = None
    sloppy: bool | None = None
    resolver: Resolver | str | None = None
    """Resolves siblings in leaderless and multileader keyspaces; None: reading them raises a ConflictError."""
    session: SessionTracker | None = None
    """Session whose guarantees apply; None: requests are independent of each other."""
    snapshot: SnapshotTime | None = None
    """Leader mode: the snapshot that reads use; None: the current state."""
    needs_majority: bool = False
    """Leader mode: whether writes wait for a majority at least."""
    read_min: int = 0
    """In a session: how many replicas are enough for a read if `read` of them do not answer; 0: no fewer."""
    precedes_write: bool = False
    """Leaderless mode: whether the call has yet to write, so that a failed read must not say that it may have."""
    layer_mark: int = 0
    """Leader mode: the mark with which writes may change claimed keys (`core/claims.py`); 0: none."""

    def changed(
        self,
        *,
        consistency: str | None = None,
        acks: str | None = None,
        timeout: Duration | None = None,
        max_staleness: Duration | None = None,
        read: int | str | None = None,
        write: int | str | None = None,
        sloppy: bool | None = None,
        resolver: ConflictResolution | None = None,
        as_of: AsOf | None = None,
    ) -> "Options":
        """Return a copy with some options changed; None leaves an option as it is. Raises InvalidRequest."""
        options = self
        if read is not None:
            options = replace(options, read=level_of(read, "read"))
        if write is not None:
            options = replace(options, write=level_of(write, "write"))
        if sloppy is not None:
            options = replace(options, sloppy=flag_of(sloppy, "sloppy"))
        if resolver is not None:
            options = replace(options, resolver=resolver_of(resolver))

        # The order matters: `as_of` resets the consistency, which in turn decides whether `max_staleness` is valid.
        if as_of is not None:
            options = replace(options, snapshot=snapshot_time_of(as_of), consistency=None, max_staleness_ms=0)
        if consistency is not None:
            if options.snapshot is not None:
                raise InvalidRequest("as_of and consistency cannot be combined: leave one of them out")
            options = replace(options, consistency=consistency_of(consistency))
            if options.consistency is not Consistency.FOLLOWER:
                options = replace(options, max_staleness_ms=0)  # it applies to follower reads only

        if acks is not None:
            options = replace(options, acks=acks_of(acks))
        if timeout is not None:
            options = replace(options, timeout_s=seconds_of(timeout))

        if max_staleness is not None:
            if options.consistency is not Consistency.FOLLOWER:
                raise InvalidRequest(
                    f"max_staleness is for consistency='follower', not {options.consistency or 'linearizable'!s}"
                )
            bound_ms = max(1, round(min(seconds_of(max_staleness, "max_staleness") * 1000, _STALENESS_MS_MAX)))
            options = replace(options, max_staleness_ms=bound_ms)
        return options

    def before_write(self, keyspace: KeyspaceInfo) -> "Options":
        """Return the options of a read that decides what a write removes or replaces.

        A session reads a single replica by default, which may lack the acknowledged writes of other clients. So this
        read asks the read quorum. It needs no more answers than the write, so that it cannot make the write fail.
        """
        has_level = self.read is not None or self.consistency is not None or self.snapshot is not None
        keeps_level = self.session is None or has_level
        if keyspace.mode != "leaderless":
            return self if keeps_level or keyspace.mode == "multileader" else self.changed(consistency="linearizable")
        if keeps_level:
            return replace(self, precedes_write=True)

        needed_by_write = _replicas(self.write, "write", keyspace) or keyspace.write_quorum
        return replace(self, read=keyspace.read_quorum, read_min=needed_by_write, precedes_write=True)

    def read_mode(self, keyspace: KeyspaceInfo, timeline: TimelineId) -> ReadMode:
        """Return the encoded options of reads in a keyspace.

        Raises ConsistencyNotSupported for options of another mode, or too many replicas. Snapshot reads raise WrongMode
        if the keyspace keeps no old versions, and WrongTimeline for a version from another history of the cluster.
        """
        if self.snapshot is not None:
            self.reject_snapshot(keyspace)
            if self.snapshot.version is not None:
                self.snapshot.version.check(timeline)
            return ReadMode(pb.READ_LEVEL_SNAPSHOT, as_of=self.snapshot.timestamp)
        if not keyspace.is_leaderless:
            self._reject_options(keyspace, LEADER_READS, read=self.read)
            in_session = Consistency.FOLLOWER if self.session is not None else None
            level = READ_LEVELS[self.consistency or in_session]
            return ReadMode(level, self.max_staleness_ms, session=self.session)
        self._reject_options(keyspace, QUORUM_READS, consistency=self.consistency)
        return ReadMode(
            quorum=_replicas(self.read, "read", keyspace),
            session=self.session,
            quorum_min=self.read_min,
            precedes_write=self.precedes_write,
        )

    def write_mode(self, keyspace: KeyspaceInfo) -> WriteMode:
        """Return the encoded options of writes. Raises the errors of `read_mode`, and InvalidRequest for a snapshot."""
        if self.snapshot is not None:
            raise InvalidRequest("this space shows a snapshot (as_of) and is read-only: write without as_of")
        if not keyspace.is_leaderless:
            self._reject_options(keyspace, LEADER_WRITES, write=self.write, sloppy=self.sloppy)
            return WriteMode(WRITE_ACKS[self._acks(keyspace)], session=self.session, layer_mark=self.layer_mark)
        self._reject_options(keyspace, QUORUM_WRITES, acks=self.acks)
        sloppy = False if self.session is not None else self.sloppy
        if self.write == Quorum.ALL:  # the node counts them: its ring may be newer or older than the client's
            return WriteMode(WRITE_ACKS[Acks.ALL], sloppy=SLOPPY[sloppy], session=self.session)
        if self.write == Quorum.QUORUM and keyspace.mode == "multileader" and keyspace.replicas == 1:
            # This may be an offline leader, which must refuse the quorum, and would accept the number 1.
            return WriteMode(WRITE_ACKS[Acks.MAJORITY], sloppy=SLOPPY[sloppy], session=self.session)
        quorum = _replicas(self.write, "write", keyspace)
        return WriteMode(quorum=quorum, sloppy=SLOPPY[sloppy], session=self.session)

    def durable(self, what: str) -> "Options":
        """Return the options of locks or parameters: reads are linearizable, and writes survive a leader's loss.

        Raises InvalidRequest for a snapshot, and the error of `check_write_level`.
        """
        if self.snapshot is not None:
            raise InvalidRequest(f"{what} have no snapshots: use a space without as_of")
        if self.acks is not Acks.ALL:
            check_write_level(self.write, what)
        return Options(acks=self.acks, timeout_s=self.timeout_s, needs_majority=True)

    def _acks(self, keyspace: KeyspaceInfo) -> Acks | None:
        """Return the acknowledgement level; None: that of the keyspace.

        In a session it is at least a majority: a session reads its own writes, so they must survive a leader's loss.
        """
        if self.needs_majority:  # never left to the node, whose default may have become `leader`
            return Acks.ALL if (self.acks or keyspace.acks) == Acks.ALL else Acks.MAJORITY
        if self.session is not None and (self.acks or keyspace.acks) == Acks.LEADER:
            return Acks.MAJORITY
        return self.acks

    @staticmethod
    def reject_snapshot(keyspace: KeyspaceInfo) -> None:
        """Raise WrongMode unless the keyspace has a leader, and so keeps old versions."""
        if keyspace.mode != "leader":
            raise WrongMode(
                f"keyspace {keyspace.name!r} is {keyspace.mode} and keeps no old versions, so as_of is not possible: "
                "read the key for its siblings, and `conflicts` for dropped values"
            )

    @staticmethod
    def _reject_options(keyspace: KeyspaceInfo, allowed: str, **chosen: object) -> None:
        for name, level in chosen.items():
            if level is not None:
                raise ConsistencyNotSupported(
                    f"keyspace {keyspace.name!r} is in mode {keyspace.mode}, which does not support {name}={level}; "
                    f"allowed: {allowed}"
                )


def is_above_majority(write: Level | None) -> bool:
    """Return whether a level of leaderless writes may be more than a majority."""
    return write is Quorum.ALL or (isinstance(write, int) and write > 2)


def check_write_level(write: Level | None, what: str) -> None:
    """Raise ConsistencyNotSupported if a level of leaderless writes may exceed the majority that `what` wait for."""
    if is_above_majority(write):
        raise ConsistencyNotSupported(
            f"write={write} is for keyspaces without a leader, and {what} would wait only for a majority: set "
            "acks='all' to wait for all replicas, or use a space without `write`"
        )


def check_acks_apply(mode: str) -> None:
    """Raise InvalidRequest in multileader mode. A node takes `majority` for "not given", and uses its default."""
    if mode == "multileader":
        raise InvalidRequest("acks is for mode leader: how many replicas a multileader write waits for is write_quorum")


def _replicas(level: Level | None, what: str, keyspace: KeyspaceInfo) -> int:
    """Return the number of replicas; 0: the setting of the keyspace."""
    match level:
        case None:
            return 0
        case Quorum.ONE:
            return 1
        case Quorum.QUORUM:
            return majority_of(keyspace.replicas)
        case Quorum.ALL:
            return keyspace.replicas
    if level > keyspace.replicas:
        raise ConsistencyNotSupported(
            f"{what}={level}: keyspace {keyspace.name!r} has {keyspace.replicas} replicas of each partition; "
            f"allowed: {', '.join(Quorum)}, or a number from 1 to {keyspace.replicas}"
        )
    return level
