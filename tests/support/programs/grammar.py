"""The programs that Hypothesis writes: calls of the public API, and the ways in which people combine them.

A program is a sequence of steps. A step has one or more workers that run concurrently, as tasks or as threads. A worker
makes calls and transactions one after the other. The body of a transaction is a sequence of steps again.
"""

from dataclasses import dataclass, replace
from itertools import count

from hypothesis import strategies as st

KEYS = ("ka1", "kb1")
"""Each has a prefix of its own, and they have one in common."""
KINDS = {
    "leader": {"mode": "leader", "partitions": 4},
    "leaderless": {"mode": "leaderless", "partitions": 2, "transactions": True},
    "multileader": {"mode": "multileader", "partitions": 1, "conflicts": "siblings"},
    "crdt": {"mode": "multileader", "partitions": 1, "conflicts": "crdt"},
}


@dataclass(frozen=True)
class Call:
    number: int
    name: str
    """The method, and after a colon the way of using it."""
    key: str
    hours: int | None = None
    """The ttl."""
    choice: int = 0
    """Selects among the earlier results, siblings or members that the call may take as its argument."""
    pause_ms: int = 0
    via: str = "plain"
    """Or `session`; or `joined`, in a transactional function that is given the transaction."""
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
    form: str
    strategy: str | None
    level: str
    ending: str
    cancel_ms: float | None = None


@dataclass(frozen=True)
class Program:
    kind: str
    style: str
    nodes: int
    seed: int
    states: tuple[str, ...]
    """The state of each key at the beginning."""
    steps: tuple


def _names(text):
    return tuple(text.split())


_COMMON = _names("update put get read delete get_many")
_PLAIN = _names("""
    write erase exists read_many put_many scan scan_records delete_range update:keep_ttl
    batch:refill batch:put_delete batch:both
""")
_MAPPING = _names("""
    mapping:get mapping:set mapping:del mapping:pop mapping:popitem mapping:setdefault mapping:items mapping:clear
""")
_CONDITIONS = _names("put:if_absent put:if_version put:if_version_field delete:if_version")
_CONTEXTS = _names("put:context delete:context batch:context resolve resolve:sibling get:resolver")
_EXPIRY = _names("expire persist")
_EDITS = _names(
    "increment append swap pop edit read_stored hash:add hash:value members:add members:remove members:value"
)
_DOCUMENTS = _names("documents:add documents:value")
_COUNTERS = _names("counter:add counter:value")
_SETS = _names("set:add set:remove set:value")

IN_TRANSACTIONS = {
    "leader": (*_COMMON, "get_for_update", "scan", *_EXPIRY, *_EDITS, *_DOCUMENTS, *_COUNTERS),
    "leaderless": (*_COMMON, "get_for_update"),
    "multileader": (*_COMMON, "get_for_update"),
    "crdt": _COUNTERS + _SETS,
}
FORMS = ("transactional", "run_transaction", "transaction")


def plain_calls(kind, style, *, is_alone):
    if kind == "crdt":
        return _COUNTERS + _SETS
    names = _COMMON + _PLAIN + (_MAPPING if style == "threads" else ())
    if kind == "leader":
        return (*names, *_CONDITIONS, "batch:if_version", *_EXPIRY, *_EDITS, *_DOCUMENTS, *_COUNTERS, *_SETS)

    # Without a leader, conditions are not isolated from plain calls.
    return names + _CONTEXTS + (_CONDITIONS if is_alone else ())


class _Writer:
    """Draws the parts of one program, and numbers them."""

    def __init__(self, draw, kind, style):
        self._draw = draw
        self._kind = kind
        self._style = style
        self._numbers = count(10)

    def _one_of(self, *options):
        return self._draw(st.sampled_from(options))

    def _several(self, make, most):
        return tuple(make() for _ in range(self._draw(st.integers(1, most))))

    def _few(self, names):
        """Calls interfere more often if they are drawn from only a few methods."""
        return self._several(lambda: self._one_of(*names), 3)

    def _cancel_ms(self):
        return self._one_of(*[None] * 9, 0, 1, 4) if self._style == "tasks" else None

    def _call(self, names, via="plain", cancel_ms=None):
        return Call(
            next(self._numbers),
            self._one_of(*names),
            key=self._one_of(KEYS[0], *KEYS),
            hours=self._one_of(None, 1, 2),
            choice=self._one_of(0, 1, 2, 3),
            pause_ms=self._one_of(0, 0, 0, 1, 5, 30),
            via=via,
            cancel_ms=cancel_ms,
        )

    def _transaction(self, steps, cancel_ms=None):
        is_causal = KINDS[self._kind]["mode"] == "multileader"
        return Transaction(
            next(self._numbers),
            steps,
            form=self._one_of(*FORMS),
            strategy=None if is_causal else self._one_of(None, "pessimistic"),
            level="causal" if is_causal else self._one_of("serializable", "serializable", "snapshot"),
            ending=self._one_of("return", "return", "raise", "raise", "commit", "rollback"),
            cancel_ms=cancel_ms,
        )

    def _body(self, names, workers_max):
        def call():
            return self._call(names, self._one_of("plain", "plain", "joined"), self._cancel_ms())

        return self._several(lambda: self._several(lambda: self._several(call, 2), workers_max), 2)

    def _sequence(self):
        names = plain_calls(self._kind, self._style, is_alone=True)
        names = self._few(names) + names[1:4:2]  # puts and reads return what other calls take as arguments

        def call():
            via = self._one_of("plain", "session")
            # A session refuses the calls that are transactions.
            transactions = _CONDITIONS if self._kind == "leaderless" else _DOCUMENTS
            refused = transactions if via == "session" else ()
            return self._call([name for name in names if name not in refused], via)

        return (self._several(call, 6),)

    def _concurrent_calls(self):
        names = self._few(plain_calls(self._kind, self._style, is_alone=False))
        single = self._several(lambda: (self._call(names, cancel_ms=self._cancel_ms()),), 2)
        return (self._several(lambda: self._call(names), 3 - len(single)), *single)

    def _shared_transaction(self):
        return ((self._transaction(self._body(self._few(IN_TRANSACTIONS[self._kind]), 3)),),)

    def _concurrent_transactions(self):
        names = IN_TRANSACTIONS[self._kind]

        def worker():
            return (self._transaction(self._body(self._few(names[:8] + names), 1), self._cancel_ms()),)

        return (worker(), *self._several(worker, 2))

    def _audit(self):
        """One transaction only reads, while others change both keys."""
        names = IN_TRANSACTIONS[self._kind]
        reads = [name for name in names if name.startswith(("get", "read", "scan", "counter:value", "set:value"))]
        writes = [name for name in names if name in ("update", "put", "delete", "counter:add", "set:add")]

        def worker(names, *pauses_ms):
            keys = self._one_of(KEYS, KEYS[::-1])
            calls = tuple(
                replace(self._call(names), key=key, pause_ms=ms) for key, ms in zip(keys, pauses_ms, strict=True)
            )
            return self._transaction(((calls,),))

        # A writer takes the reader's lock away only if it is the older one.
        writers = self._several(lambda: (replace(worker(writes, 0, 20), ending="return"),), 2)
        return (*writers, (worker(reads, 10, 60),))

    def _nested_transaction(self):
        names = IN_TRANSACTIONS[self._kind][:4]
        before = self._call(names)
        inner = self._transaction((((self._call(names),),),))
        inner = replace(inner, form=self._one_of("transactional", "run_transaction"))  # a block would be a mere rival
        return ((self._transaction((((before, inner, self._call(names)),),)),),)

    def steps(self):
        plain = (self._sequence, self._sequence, self._concurrent_calls)
        transactions = (self._shared_transaction, self._concurrent_transactions, self._audit, self._nested_transaction)
        return self._several(lambda: self._one_of(*plain, *transactions)(), 8)


@st.composite
def programs(draw, kind, style):
    states = ["missing"]
    if kind != "crdt":
        states += ["present", "deleted", "expired"] + ["conflict"] * (kind != "leader")
    return Program(
        kind,
        style,
        nodes=draw(st.sampled_from((1, 3, 3, 3, 3, 3, 3, 9))),
        seed=draw(st.integers(0, 9)),
        states=tuple(draw(st.sampled_from(states)) for _ in KEYS),
        steps=_Writer(draw, kind, style).steps(),
    )
