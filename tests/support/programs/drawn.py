"""The longer programs, which Hypothesis draws."""

from dataclasses import replace
from itertools import count

from hypothesis import strategies as st

from tests.support.programs.grammar import (
    ENDINGS,
    FORMS,
    KEYS,
    SOON,
    Call,
    Event,
    Program,
    Transaction,
    World,
    calls_in_transactions,
    isolated_client,
    levels_of,
    plain_calls,
    reads_in_transactions,
    states_of,
    strategies_of,
)

CLIENTS = ("first", "first", "second")


class _Writer:
    """Draws the parts of one program, and numbers them."""

    def __init__(self, draw, kind, style, events):
        self._draw = draw
        self._kind = kind
        self._style = style
        self._coming = list(events)
        """The events that have not happened yet."""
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

    def _call(self, names, **options):
        return Call(
            next(self._numbers),
            self._one_of(*names),
            key=self._one_of(KEYS[0], *KEYS),
            hours=self._one_of(None, 1, SOON if Event.TIME_PASSES in self._coming else 2),
            choice=self._one_of(0, 1, 2, 3),
            pause_ms=self._one_of(0, 0, 0, 1, 5, 30),
            **options,
        )

    def _transaction(self, steps, **options):
        levels = levels_of(self._kind)
        return Transaction(
            next(self._numbers),
            steps,
            level=self._one_of(levels[0], *levels),
            form=self._one_of(*FORMS),
            strategy=self._one_of(*strategies_of(self._kind)),
            ending=self._one_of("return", "raise", *ENDINGS),
            **options,
        )

    def _body(self, names, workers_max, client="first"):
        def call():
            via = self._one_of("plain", "plain", "plain", "joined", "joined", "failing")
            return self._call(names, via=via, client=client, cancel_ms=self._cancel_ms())

        return self._several(lambda: self._several(lambda: self._several(call, 2), workers_max), 2)

    def _sequence(self, clients=CLIENTS, vias=("plain", "session")):
        write = "increment" if self._kind.conflicts == "crdt" else "put"
        # Puts and reads return what other calls take as arguments.
        names = (*self._few(plain_calls(self._kind, style=self._style)), write, "read")

        def call():
            via = self._one_of(*vias)
            offered = plain_calls(self._kind, via=via)
            return self._call([name for name in names if name in offered], via=via, client=self._one_of(*clients))

        return (self._several(call, 6),)

    def _concurrent_calls(self):
        names = self._few(plain_calls(self._kind, style=self._style, is_alone=False))

        def single_call():
            return (self._call(names, client=self._one_of(*CLIENTS), cancel_ms=self._cancel_ms()),)

        single = self._several(single_call, 2)
        return (self._several(lambda: self._call(names), 3 - len(single)), *single)

    def _shared_transaction(self):
        return ((self._transaction(self._body(self._few(calls_in_transactions(self._kind)), 3)),),)

    def _concurrent_transactions(self):
        names = calls_in_transactions(self._kind)

        def worker():
            client = self._one_of("first", isolated_client(self._kind))
            body = self._body(self._few(names[:8] + names), 1, client)
            return (self._transaction(body, client=client, cancel_ms=self._cancel_ms()),)

        return (worker(), *self._several(worker, 2))

    def _audit(self):
        """One transaction only reads, while others change both keys."""
        names = calls_in_transactions(self._kind)
        reads = reads_in_transactions(self._kind)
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

    def _side_call(self):
        """A block, or a function that runs again, has a part that bypasses it or fails. A rival competes."""
        names = calls_in_transactions(self._kind)[:4]
        inner = self._transaction((((self._call(names),),),))
        side = self._one_of(inner, self._call(names, via="bypassing"), self._call(names, via="failing"))
        outer = self._transaction((((self._call(names), side, self._call(names)),),))
        conflicts = 0 if outer.form == "transaction" else self._one_of(0, 1, 2)

        client = isolated_client(self._kind)
        rival = self._transaction(self._body(names, 1, client), client=client)
        return ((replace(outer, conflicts=conflicts),), (rival,))

    def _step(self):
        shapes = [self._sequence, self._sequence, self._concurrent_calls]
        if calls_in_transactions(self._kind):
            shapes += [self._shared_transaction, self._concurrent_transactions, self._audit, self._side_call]
        return self._one_of(*shapes)()

    def _step_after(self, event):
        if event is Event.STALE_REPLICA_SERVES:
            # A session would rightly wait for the writes that a leader which is cut off lacks.
            return self._sequence(["second"], ["plain"])
        if self._coming:
            return self._sequence(["first"])
        return self._step()

    def program(self):
        states = [state for state in states_of(self._kind) if state != "zero"]  # `append` would make 07 of it
        if Event.TIME_PASSES in self._coming:
            states += ["expiring soon"] * len(states)

        steps = self._several(self._step, 3 if self._coming else 8)
        while self._coming:
            event = self._coming.pop(0)
            steps += (event, self._step_after(event))
        return Program(self._style, tuple(self._one_of(*states) for _ in KEYS), steps)


@st.composite
def worlds_and_programs(draw, kind):
    plain = World(kind, seed=draw(st.integers(0, 9)))
    leaves, *returns = Event.REPLICA_LEAVES, Event.STALE_REPLICA_SERVES, Event.REPLICA_CATCHES_UP
    situations = [
        *[(plain, ())] * 5,
        *[(replace(plain, is_distant=True), ())] * 2,
        (replace(plain, nodes=1), ()),
        (replace(plain, nodes=9), ()),
        (plain, (Event.TIME_PASSES,)),
        (plain, (leaves, *returns)),
        (plain, (leaves, Event.TIME_PASSES, *returns)),
    ]
    world, events = draw(st.sampled_from(situations))
    style = draw(st.sampled_from(("tasks", "threads")))
    return world, _Writer(draw, kind, style, events).program()
