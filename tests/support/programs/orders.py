"""Searches for an order of a program's concurrent calls in which the reference gives the observed results."""

from contextlib import suppress
from itertools import permutations

from tests.support.programs.grammar import KEYS, Call, Event, Transaction, parts_of
from tests.support.programs.reference import Meaning, Raises, content_of, shown
from tests.support.programs.state import Change, State, numbers_of


class Mismatch(Exception):
    """This order does not explain the results."""


def expect(condition):
    if not condition:
        raise Mismatch


def first_unexplained_step(kind, program, observed):
    """Return the index of the first step whose results no order explains; None if there is none."""
    reached = [[] for _ in program.steps]

    def explains_rest(index, state):
        if index == len(program.steps):
            return True
        if state in reached[index]:
            return False
        reached[index].append(state)
        return any(explains_rest(index + 1, after) for after in _states_after(kind, program, observed, index, state))

    return None if explains_rest(0, State.initial(kind, program)) else sum(map(bool, reached)) - 1


def _states_after(kind, program, observed, index, before):
    """Play a step with every sequence of choices, and yield the states that agree with what was observed."""
    untried = [[]]
    while untried:
        state = before.copy()
        step = program.steps[index]
        with suppress(Mismatch):
            if isinstance(step, Event):
                untried.clear()
                state.has_time_passed |= step is Event.TIME_PASSES
            else:
                order = _Order(kind, observed, untried, has_rivals=len(step) > 1)
                order.interleave([order.plain_worker(worker, state) for worker in step])

            if index in observed.after_steps:
                state.converge()
                values = [shown(kind, state.writes(key)) for key in KEYS]
                contents = [content_of(key, writes) for key, writes in state.agreed.items() if key not in KEYS]
                expect(values + contents == observed.after_steps[index])
            yield state


def _reads_for_update(part):
    return isinstance(part, Call) and part.name == "get_for_update" and part.cancel_ms is None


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
        given = state.seen.get((argument, call.key))
        expect(argument is None or given is not None)
        steps = Meaning(call, state, self._kind, choose, in_transaction=in_transaction).run(given)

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
            result = self._observed.results.get(part.number)
            if isinstance(part, Transaction) or part.via == "bypassing":
                expect(result == "InvalidRequest")
            else:
                affected = state.copy() if part.via == "failing" else state
                list(self._call(part, affected, in_transaction=True))  # no other call runs in between

    def _transaction(self, transaction, state):
        result = self._observed.results[transaction.number]
        parts = parts_of(transaction)
        if any(isinstance(part, Call) and part.name == "rollback" for part in parts):
            # A joined function has rolled back. Its caller must not believe that it has committed.
            own_ending = {"raise": "Abort", "rollback": None}.get(transaction.ending, "TransactionError")
            expect(result in ("TransactionError", own_ending))
        elif result == "TransactionConflict":
            expect(self._has_rivals and transaction.form == "transaction")
        elif result == "TransactionError":
            # The cancelled write of a document fails its transaction. So does a joined function that cannot be undone.
            has_cancelled_document = any(part.name == "documents:add" and part.cancel_ms is not None for part in parts)
            expect(has_cancelled_document or any(map(self._has_failure_beside_plain_call, transaction.steps)))
        elif result != "cancelled" or self.choose([False, True]):
            yield from self._attempt(transaction, state)

    def _has_failure_beside_plain_call(self, workers):
        def has_failed(call):
            return call.via == "failing" or (call.via == "joined" and call.cancel_ms is not None)

        return any(
            any(map(has_failed, one)) and any(call.via == "plain" for call in other)
            for one, other in permutations(workers, 2)
        )

    def _attempt(self, transaction, state):
        """Run the body on a copy of the data. The reads must be of one state, even if it ends with an exception."""
        result = self._observed.results[transaction.number]
        expect(result in ("cancelled", "Abort" if transaction.ending == "raise" else None))
        if transaction.ending == "rollback" and self._has_rivals:
            return  # an explicit rollback confirms no reads

        snapshot = state.latest()
        own = State(snapshot)
        for step in transaction.steps:
            self.interleave([self._transaction_worker(worker, own) for worker in step])
        if transaction.ending in ("raise", "rollback"):
            return

        if transaction.level == "snapshot":
            yield
            guarded = [part.key for part in parts_of(transaction) if _reads_for_update(part)]
            expect(own.latest() == snapshot or all(state.writes(key) == snapshot[key] for key in guarded))

        for key, written in own.latest().items():
            before = snapshot[key]
            if written != before:
                expect(key in ("counter", "documents") or state.writes(key) == before)  # additions do not conflict
                state.apply(transaction.client, Change(key, numbers_of(before - written), written - before))
