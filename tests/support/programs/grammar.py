"""What a program consists of: calls of the public API, the ways in which people combine them, and events.

A program is a sequence of steps and events. A step has one or more workers that run concurrently, as tasks or as
threads. A worker makes calls and transactions one after the other. The body of a transaction is a sequence of steps.
"""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

KEYS = ("ka1", "kb1")
"""Each has a prefix of its own, and they have one in common."""
SOON = 0.01
"""The ttl, in hours, of the values that end with `Event.TIME_PASSES`."""


class Kind(NamedTuple):
    """The settings of a keyspace."""

    mode: str
    conflicts: str | None = None
    default_hours: int | None = None

    @property
    def has_intents(self):
        """Whether it is the leaderless keyspace with transactions, where `update` is one."""
        return (self.mode, self.conflicts) == ("leaderless", "siblings")

    def __str__(self):
        return "-".join(filter(None, (self.mode, self.conflicts, self.default_hours and "ttl")))


POLICIES = ("siblings", "lww", "merge", "crdt")
KINDS = (Kind("leader"), *(Kind(mode, policy) for mode in ("leaderless", "multileader") for policy in POLICIES))
KINDS_WITH_TTL = (Kind("leader", None, 5), Kind("leaderless", "siblings", 5), Kind("multileader", "siblings", 5))


@dataclass(frozen=True)
class World:
    kind: Kind
    nodes: int = 3
    seed: int = 0
    is_distant: bool = False
    """Whether the zone of the last node is far from the others."""
    has_direct_route: bool = False
    """Whether the second client is spared that distance, so that its calls overtake the replication."""


class Event(Enum):
    TIME_PASSES = "the values that expire soon do so"
    REPLICA_LEAVES = "the last node stops; a multi-leader node is cut off instead"
    STALE_REPLICA_SERVES = "that node serves the second client again; only with a leader has it caught up"
    REPLICA_CATCHES_UP = "all faults end, and the replicas agree"


@dataclass(frozen=True)
class Call:
    number: int
    name: str
    """The method, and after a colon the way of using it."""
    key: str = KEYS[0]
    hours: float | None = None
    """The ttl."""
    choice: int = 0
    """Selects among the earlier results, siblings or members that the call may take as its argument."""
    pause_ms: int = 0
    via: str = "plain"
    """Or `session`. In a transaction also `joined`, in a transactional function that is given it; `failing`, in such a
    function that then raises an exception, which its caller catches; and `bypassing`, on the client instead of `tx`.
    """
    client: str = "first"
    """`first` is near the first node, and `second` near the last. The session moves between them by its token."""
    cancel_ms: float | None = None

    @property
    def value(self):
        return 1000 * self.number

    @property
    def other(self):
        return KEYS[self.key == KEYS[0]]


@dataclass(frozen=True)
class Transaction:
    number: int
    steps: tuple
    level: str
    form: str = "transactional"
    strategy: str | None = None
    ending: str = "return"
    conflicts: int = 0
    """So many attempts end with a conflict after their last step."""
    client: str = "first"
    """As for a call; or `doomed`, which vanishes without a word at `cancel_ms`."""
    cancel_ms: float | None = None


@dataclass(frozen=True)
class Program:
    style: str
    states: tuple[str, ...]
    """The state of each key at the beginning."""
    steps: tuple


def parts_of(whole):
    """Return the calls and transactions in the steps of a program or transaction."""
    return [part for step in whole.steps if not isinstance(step, Event) for worker in step for part in worker]


# ── what each kind of keyspace offers ────────────────────────────────────────────────────────────────────────────────

FORMS = ("transactional", "run_transaction", "transaction")
ENDINGS = ("return", "raise", "commit", "rollback")
STATES = {
    "missing": (),
    "present": ((100, None),),
    "zero": ((0, None),),
    "expiring": ((100, 2),),
    "expiring soon": ((100, SOON),),
    "expired": (),
    "deleted": (),
    "conflict": ((100, None), (202, 1)),
    "equal siblings": ((100, 2), (100, 1)),
}
"""The values that a key has in each state, with their ttl."""


def _names(text):
    return tuple(text.split())


_COMMON = _names("update put get read delete get_many")
_READS = _names("get get:default read exists get_many read_many scan scan:limit scan_records mapping:get mapping:items")
_PUTS = _names("""
    put put:replace write put_many update update:keep_ttl batch:refill batch:put_delete batch:both batch:raise
    mapping:set mapping:setdefault
""")
_DELETES = _names("delete erase delete_range mapping:del mapping:pop mapping:popitem mapping:clear")
_CONDITIONS = _names("put:if_absent put:if_version put:if_version_field delete:if_version")
_CONTEXTS = _names("put:context delete:context batch:context batch:delete resolve resolve:sibling get:resolver")
_EXPIRY = _names("expire expire:later persist")
_EDITS = _names("increment append swap pop edit read_stored")
_HASHES = _names("hash:add hash:value members:add members:remove members:value")
_DOCUMENTS = _names("documents:add documents:value")
_COUNTERS = _names("counter:add counter:value")
_SETS = _names("set:add set:remove set:value")
_ATOMIC = _names("batch:if_version batch:atomic")
CONTAINERS = ("hash", "members", "documents", "counter", "set")
"""Their calls use a key of their own. It begins with one member or addition, unless the first key has no value."""


def container_of(name):
    method = name.partition(":")[0]
    return method if method in CONTAINERS else None


def containers_in(program):
    return [container for container in CONTAINERS if f"{container}:" in repr(program)]


def states_of(kind):
    """Return the states that last while no time passes."""
    has_siblings = kind.conflicts in ("siblings", "merge")
    return [state for state, values in STATES.items() if state != "expiring soon" and (has_siblings or len(values) < 2)]


def levels_of(kind):
    return ("causal",) if kind.mode == "multileader" else ("serializable", "snapshot")


def strategies_of(kind):
    return (None,) if kind.mode == "multileader" else (None, "pessimistic")


def calls_in_transactions(kind):
    match kind.mode, kind.conflicts:
        case "leader", _:
            return (*_COMMON, "get_for_update", "scan", *_EXPIRY, *_EDITS, *_HASHES, *_DOCUMENTS, *_COUNTERS)
        case (_, "siblings") | ("multileader", "merge"):
            return (*_COMMON, "get_for_update")
        case "multileader", "crdt":
            return _COUNTERS + _SETS
    return ()


def reads_in_transactions(kind):
    return [
        name for name in calls_in_transactions(kind) if name.startswith(("get", "read", "scan")) or ":value" in name
    ]


def isolated_client(kind):
    """Return a client whose transactions are isolated from those of the first. Different leaders do not do that."""
    return "first" if kind.mode == "multileader" else "second"


def plain_calls(kind, *, style="threads", via="plain", is_alone=True):
    names = _READS + _DELETES + _EXPIRY
    if kind.mode == "leader":
        names += _PUTS + _CONDITIONS + _ATOMIC + _EDITS + _HASHES + _COUNTERS + _SETS
        if via == "plain":  # a session refuses the calls that are transactions
            names += (*_DOCUMENTS, "delete_range:atomic")
    elif kind.conflicts == "crdt":
        names += ("increment", "edit", *_COUNTERS, *_SETS)
    else:
        names += _PUTS + _CONTEXTS
        # Without a leader, conditions are transactions, which are not isolated from plain calls.
        if is_alone and calls_in_transactions(kind) and (via == "plain" or kind.mode == "multileader"):
            names += _CONDITIONS
    return tuple(name for name in names if style == "threads" or not name.startswith("mapping:"))
