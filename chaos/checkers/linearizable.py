"""Linearizability: all operations have an order that a single copy allows, each between its invocation and its return.

Linearizability is local (Herlihy and Wing, 1990): a history is linearizable exactly if the operations of every key are.
So each key is searched alone. The search is exponential at worst. `steps_max` bounds memory (about half a kilobyte a
step), and `out_of_time` lets the caller bound the time, since this module reads no clock. Beyond a bound the verdict is
unknown.

A counterexample is the shortest prefix of a history that is not linearizable. The search prunes, so it may reject a
history long before it reaches the call that does not fit. The counterexample is therefore found by searching prefixes
of the history: everything that had returned by some moment must have happened, everything then open may have. If a
prefix is not linearizable, no longer one is.
"""

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, replace

from chaos.checkers.model import Model
from chaos.checkers.pruning import SearchPruner
from chaos.checkers.search import Search
from chaos.checkers.timeline import Timeline
from chaos.checkers.verdict import Answer, Checked, Counterexample, Verdict
from chaos.history import Operation, Outcome

_STEPS_MAX = 20_000  # for one prefix
_STEPS_ALL_MAX = 100_000  # for all prefixes together: a few seconds


def find_counterexample(
    key: Hashable, model: Model, timeline: Timeline, works: int, impossible_at: int | None
) -> Counterexample:
    """Return the counterexample of an invalid history.

    works: a number of returns that some order is known to satisfy; impossible_at: the first return known to be
    impossible, if any. Where the steps run out, a prefix counts as linearizable. The operation named may then be a
    later one than necessary, but it is still proven that there is no order up to its return.
    """
    fails = len(timeline.moments) if impossible_at is None else impossible_at + 1
    works = min(works, fails - 1)
    stride = 1
    steps = 0
    while fails - works > 1 and steps < _STEPS_ALL_MAX:
        # Start at the end that is better known and double the stride; after overshooting, bisect.
        probe = max(works + 1, fails - stride) if impossible_at is not None else min(works + stride, fails - 1)
        search = _search_prefix(model, timeline, probe)
        fails_here = search.run(_is_budget_spent) is False
        steps += search.steps
        overshot = fails_here == (impossible_at is None)
        if fails_here:
            fails = probe
        else:
            works = probe
        stride = max(1, (fails - works) // 2) if overshot else 2 * stride
    return _build(key, model, timeline, fails - 1)


def _search_prefix(model: Model, timeline: Timeline, returns: int, *, keep_states: bool = False) -> Search:
    """Return a search in the prefix of the history in which `returns` calls have returned."""
    calls = [
        call if timeline.last_moment.get(index, returns) < returns else replace(call, must=False)
        for index, call in enumerate(timeline.calls)
        if timeline.first_moment[index] <= returns
    ]
    beginning = Timeline(model, calls, keep_states=keep_states)
    return Search(beginning, SearchPruner(beginning))


def _build(key: Hashable, model: Model, timeline: Timeline, stuck_at: int) -> Counterexample:
    ending = _search_prefix(model, timeline, stuck_at, keep_states=True)
    if not ending.run(_is_budget_spent, every_end=True):
        ending = _search_prefix(model, timeline, stuck_at)
        ending.run(_is_budget_spent)

    stuck = timeline.moments[stuck_at].returning
    placed = ending.order()
    placed_ids = {id(operation) for operation in placed}

    # The other calls that were open at that moment. An optional one counts only if it could still have been placed.
    concurrent = []
    for index, call in enumerate(timeline.calls):
        if index != stuck and timeline.first_moment[index] <= stuck_at <= timeline.last_moment.get(index, stuck_at):
            is_unused = index in timeline.pool_of and id(call.operation) not in placed_ids
            if call.must or is_unused:
                concurrent.append(call.operation)

    return Counterexample(
        key=key,
        placed=tuple(placed),
        states=tuple(ending.final_values()),
        stuck=timeline.calls[stuck].operation,
        concurrent=tuple(concurrent),
    )


def _is_budget_spent(steps: int) -> bool:
    return steps > _STEPS_MAX


STEPS_MAX = 2_000_000  # about a minute, and up to a gigabyte


def check(
    operations: Iterable[Operation],
    model: Model,
    *,
    steps_max: int = STEPS_MAX,
    out_of_time: Callable[[], bool] | None = None,
) -> Verdict:
    """Check a history key by key, the key with the fewest operations first; the first invalid key ends the check.

    `out_of_time` is called every few hundred steps. Raises ValueError for an operation that the model does not support.
    """
    budget = _Budget(steps_max, out_of_time)
    unknown_reasons: list[str] = []
    answered = 0
    for key, group in sorted(by_key(operations).items(), key=lambda item: len(item[1])):
        verdict = _check_key(key, group, model, budget)
        answered += sum(each.outcome is Outcome.OK for each in group)
        if verdict.answer is Answer.INVALID:
            return replace(verdict, checked=Checked(answered, "operation"))
        unknown_reasons.extend(verdict.findings)
    answer = Answer.UNKNOWN if unknown_reasons else Answer.VALID
    return Verdict(answer, tuple(unknown_reasons), steps=budget.steps, checked=Checked(answered, "operation"))


def by_key(operations: Iterable[Operation]) -> dict[Hashable, list[Operation]]:
    """Return the operations of each key, in their order."""
    groups: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        groups.setdefault(operation.key, []).append(operation)
    return groups


@dataclass(slots=True)
class _Budget:
    """The budget that all keys share."""

    steps_max: int
    out_of_time: Callable[[], bool] | None
    steps: int = 0
    reason: str = ""

    def is_spent(self, steps_here: int) -> bool:
        if self.steps + steps_here >= self.steps_max:
            self.reason = f"no result within {self.steps_max} steps"
        elif self.out_of_time is not None and self.out_of_time():
            self.reason = f"no result within the time limit, after {self.steps + steps_here} steps"
        return bool(self.reason)


def _check_key(key: Hashable, operations: list[Operation], model: Model, budget: _Budget) -> Verdict:
    timeline = Timeline(model, tuple(model.calls(operations)))
    pruner = SearchPruner(timeline)
    deepest = 0
    if pruner.impossible_at is None:
        search = Search(timeline, pruner)
        found = None if budget.is_spent(0) else search.run(budget.is_spent)
        budget.steps += search.steps
        if found:
            return Verdict(Answer.VALID, steps=budget.steps)
        if found is None:
            return Verdict(Answer.UNKNOWN, (f"{_key_prefix(key)}{budget.reason}",), steps=budget.steps)
        deepest = search.deepest
    counterexample = find_counterexample(key, model, timeline, deepest, pruner.impossible_at)
    return Verdict(
        Answer.INVALID, (f"{_key_prefix(key)}no place for {counterexample.stuck}",), counterexample, budget.steps
    )


def _key_prefix(key: Hashable) -> str:
    return "" if key is None else f"key {key!r}: "
