"""Depth-first search for a linearization over the moments of a timeline, with memory of the configurations visited.

Based on Wing and Gong, "Testing and Verifying Concurrent Objects" (1993), with Lowe's memory of configurations and
just-in-time linearization ("Testing for Linearizability", 2017): a call is placed only when the next return forces it.
Additions to these, besides the pruning of `chaos.checkers.pruning`:

- A read-only call is placed at the first state that allows its result. That removes an obligation and changes nothing.
- Of two configurations at one moment with the same state and the same open changes applied, the one with fewer debts
  (open read-only calls, optional calls used up) can do everything the other can. Only undominated ones are followed.
- Of open calls with the same effect, the one that returns first is placed first.
- An optional call is placed only if the call right after it depends on it; otherwise leaving it out is equivalent.
"""

from collections.abc import Callable, Hashable
from typing import NamedTuple

from chaos.checkers.pruning import SearchPruner
from chaos.checkers.timeline import Timeline
from chaos.history import Operation

_STEPS_PER_BUDGET_CHECK = 256  # how often the budget is checked: every few milliseconds

# The path before, a moment, and what was placed there: one call, or (if that is -1) the debtors with these bits.
Path = tuple["Path", int, int, int] | None


class Configuration(NamedTuple):
    """State of one partial order: the call that returns at moment `at` has to be placed now."""

    at: int
    state: int
    done: int  # open changes that have been placed
    debt: int  # open read-only calls and idle overwrites not yet placed, and optional calls used up
    optional_unused: bool  # the last call placed was an optional one, and no other call depends on it yet
    path: Path


class Search:
    """Searches for an order of all calls that must have happened."""

    def __init__(self, timeline: Timeline, pruner: SearchPruner) -> None:
        self._timeline = timeline
        self._pruner = pruner
        self._end = len(timeline.moments)
        self._visited: list[dict[tuple[int, int, bool], list[int]]] = [{} for _ in range(self._end)]
        self._stack: list[Configuration] = []
        self._next_budget_check = _STEPS_PER_BUDGET_CHECK
        self.steps = 0  # configurations remembered
        self.deepest = 0  # number of returns that the longest order satisfies
        self._final_states: dict[int, None] = {}  # final states of the orders found, in order of discovery
        self._path: Path = None

    def run(self, exhausted: Callable[[int], bool], every_end: bool = False) -> bool | None:
        """Return True if there is an order, False if there is none, None if `exhausted(steps)` returned True first.

        With `every_end` the search continues after the first order, to find all states in which orders end.
        """
        moments = self._timeline.moments
        debt = moments[0].new_debt if moments else 0
        self._advance(0, self._timeline.initial, 0, debt, False, None)
        while self._stack and (every_end or not self._final_states):
            if self.steps >= self._next_budget_check:
                self._next_budget_check = self.steps + _STEPS_PER_BUDGET_CHECK
                if exhausted(self.steps):
                    return True if self._final_states else None
            self._branch(self._stack.pop())
        return bool(self._final_states)

    def order(self) -> list[Operation]:
        """Return the operations of the first order found, first to last; empty if none was found."""
        order: list[int] = []
        path = self._path
        while path is not None:
            path, at, call, bits = path
            if call >= 0:
                order.append(call)
            else:
                order.extend(debtor for bit, debtor in self._timeline.moments[at].debtors if bit & bits)
        return [self._timeline.calls[index].operation for index in reversed(order)]

    def final_values(self) -> list[Hashable]:
        """Return the final states of the orders found, as values of the model."""
        return [self._timeline.states[state] for state in self._final_states]

    def _branch(self, now: Configuration) -> None:
        """Try every possible next call. The stack reverses the order: the returning call is tried first, optional calls
        last.

        After an optional call on which no call depends, no overwrite may follow: without that call the result is the
        same.
        """
        at, state, done, debt, bare, _ = now
        timeline = self._timeline
        moment = timeline.moments[at]
        for pool, earlier_twins in timeline.optional_choices_at(moment):
            used = debt & pool.field
            taken = (used << 1 | pool.low_bit) & ~used & pool.field & moment.available
            if taken and done & earlier_twins == earlier_twins and not (bare and pool.overwrites):
                after = timeline.step(state, pool.action)
                hides = pool.overwrites and debt & moment.idle
                if after >= 0 and (after != state or hides):
                    call = pool.members[used.bit_count()]
                    self._place(now, call, pool.overwrites, after, done, debt | taken, True)
        for call, action, overwrites, bit, earlier_twins in moment.choices:
            if not done & bit and done & earlier_twins == earlier_twins and not (bare and overwrites):
                after = timeline.step(state, action)
                if after >= 0:
                    # a call without a bit in `done` is the idle returning call
                    owed = debt if bit else debt & ~moment.bit
                    self._place(now, call, overwrites, after, done | bit, owed, False)

    def _place(
        self, now: Configuration, call: int, overwrites: bool, after: int, done: int, debt: int, optional: bool
    ) -> None:
        if after != now.state and not self._pruner.may_change(now.state, after, now.at):
            return
        path = now.path
        if overwrites:
            hidden = debt & self._timeline.moments[now.at].idle
            if hidden:
                debt ^= hidden
                path = (path, now.at, -1, hidden)
        self._advance(now.at, after, done, debt, optional, (path, now.at, call, 0))

    def _advance(self, at: int, state: int, done: int, debt: int, bare: bool, path: Path) -> None:
        """Place every read-only call that this state allows, pass the returns of placed calls, and queue the rest."""
        timeline = self._timeline
        moments = timeline.moments
        while at < self._end:
            moment = moments[at]
            answered = debt & timeline.satisfied_by(moment, state)
            if answered:
                debt ^= answered
                path = (path, at, -1, answered)
                bare = False

            # The returning call must be placed by now: a change has its bit in `done`, and a read-only call none in
            # `debt`.
            if moment.changes:
                if not done & moment.bit:
                    break
                done ^= moment.bit
            elif debt & moment.bit:
                break

            at += 1
            if at < self._end:
                debt |= moments[at].new_debt

        self.deepest = max(self.deepest, at)
        if at == self._end:
            if not self._final_states:
                self._path = path
            self._final_states[state] = None
            return

        state = self._pruner.canonical_state(state, at)
        if not self._pruner.is_impossible(at, state, done, debt) and self._remember(at, state, done, debt, bare):
            self.steps += 1
            self._stack.append(Configuration(at, state, done, debt, bare, path))

    def _remember(self, at: int, state: int, done: int, debt: int, bare: bool) -> bool:
        """Remember the configuration and return True, unless one at least as good was visited before."""
        seen = self._visited[at]
        if bare and any(not known & ~debt for known in seen.get((state, done, False), ())):
            return False
        known_debts = seen.get((state, done, bare))
        if known_debts is None:
            seen[state, done, bare] = [debt]
            return True
        for known in known_debts:
            if not known & ~debt:
                return False
        known_debts[:] = [known for known in known_debts if debt & ~known]
        known_debts.append(debt)
        return True
