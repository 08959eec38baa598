"""Searches for an order of a program's concurrent calls in which the reference gives the observed results."""

from contextlib import suppress

from tests.support.programs.grammar import KEYS, Call, Transaction
from tests.support.programs.reference import NOTHING, Meaning, Raises, State, initial_state, shown


class Mismatch(Exception):
    """This order does not explain the results."""


def expect(condition):
    if not condition:
        raise Mismatch


def first_unexplained_step(program, observed):
    """Return the index of the first step whose results no order explains; None if there is none."""
    reached = [[] for _ in program.steps]

    def explains_rest(index, state):
        if index == len(program.steps):
            return True
        if state in reached[index]:
            return False
        reached[index].append(state)
        return any(explains_rest(index + 1, after) for after in _states_after(program, observed, index, state))

    return None if explains_rest(0, initial_state(program)) else sum(map(bool, reached)) - 1


def _states_after(program, observed, index, before):
    """Play a step with every sequence of choices, and yield the states that agree with what was observed."""
    untried = [[]]
    while untried:
        state = before.copy()
        step = program.steps[index]
        order = _Order(program.kind, observed, untried, has_rivals=len(step) > 1)
        with suppress(Mismatch):
            order.interleave([order.plain_worker(worker, state) for worker in step])
            expect([shown(state.data[key]) for key in KEYS] == observed.after_steps[index])
            yield state


def _parts_of(transaction):
    return [part for step in transaction.steps for worker in step for part in worker]


class _Order:
    """Follows the last of the untried sequences of choices, and adds those that branch off behind it."""

    def __init__(self, kind, observed, untried, *, has_rivals):
        self._kind = kind
        self._observed = observed
        self._untried = untried
        self._has_rivals = has_rivals
        self._choices = untried.pop()
        self._made = 0

    def choose(self, options):
        if self._made == len(self._choices):
            self._untried += [[*self._choices, other] for other in range(1, len(options))]
            self._choices.append(0)
        self._made += 1
        return options[self._choices[self._made - 1]]

    def interleave(self, workers):
        while workers:
            worker = self.choose(workers)
            if next(worker, "ended") == "ended":
                workers.remove(worker)

    def plain_worker(self, parts, state):
        for part in parts:
            if part is not parts[0]:
                yield
            yield from self._call(part, state) if isinstance(part, Call) else self._transaction(part, state)

    def _call(self, call, state, *, in_transaction=False):
        result = self._observed.results.get(call.number)
        argument = self._observed.arguments.get(call.number)
        choose = (lambda options: options[0]) if in_transaction else self.choose
        meaning = Meaning(call, argument, state, self._kind, choose, in_transaction=in_transaction)
        expect(argument is None or meaning.given is not None)
        steps = meaning.run()

        # A cancelled call may have done any part of its work, but none in a transaction.
        if result == "cancelled":
            with suppress(Raises, StopIteration):
                while not in_transaction and self.choose([True, False]):
                    yield next(steps)
            return

        try:
            expect(result == (yield from steps))
        except Raises as error:
            expect(result == str(error))

    def _transaction_worker(self, parts, state):
        for part in parts:
            if part is not parts[0]:
                yield
            if isinstance(part, Call):
                list(self._call(part, state, in_transaction=True))  # no other call runs in between

    def _transaction(self, transaction, state):
        result = self._observed.results[transaction.number]
        parts = _parts_of(transaction)
        inner = next((part for part in parts if isinstance(part, Transaction)), None)
        if inner is None:
            if result == "TransactionConflict":
                expect(self._has_rivals and transaction.form == "transaction")
            elif result == "TransactionError":  # the cancelled write of a document fails its transaction
                expect(any(part.name == "documents:add" and part.cancel_ms is not None for part in parts))
            elif result != "cancelled" or self.choose([False, True]):
                yield from self._attempt(transaction, state)
        elif result in ("refused", "TransactionConflict"):
            # Only a shared key is a reason to fail. The inner one may have committed before that was known, once.
            (inner_call,) = _parts_of(inner)
            expect(self._kind == "crdt" or inner_call.key in (parts[0].key, parts[2].key))
            if inner.number in self._observed.committed:
                expect(self._kind == "crdt" or transaction.form == "transaction" or inner_call.key == parts[2].key)
                with suppress(Raises):
                    list(Meaning(inner_call, None, state, self._kind, self.choose, in_transaction=True).run())
        else:
            self.interleave([self._attempt(inner, state), self._attempt(transaction, state)])

    def _attempt(self, transaction, state):
        """Run the body on a copy of the data. The reads must be of one state, even if it ends with an exception."""
        result = self._observed.results[transaction.number]
        expect(result in ("cancelled", "Abort" if transaction.ending == "raise" else None))
        if transaction.ending == "rollback" and self._has_rivals:
            return  # an explicit rollback confirms no reads

        snapshot = dict(state.data)
        own = State(dict(snapshot))
        for step in transaction.steps:
            self.interleave([self._transaction_worker(worker, own) for worker in step])
        if transaction.ending in ("raise", "rollback"):
            return

        if transaction.level == "snapshot":
            yield
        for key in [key for key in own.data if own.data[key] != snapshot.get(key, NOTHING)]:
            if key in ("counter", "documents"):  # their additions do not conflict
                state.data[key] = state.data.get(key, NOTHING) | own.data[key]
            else:
                expect(state.data.get(key, NOTHING) == snapshot.get(key, NOTHING))
                state.data[key] = own.data[key]
