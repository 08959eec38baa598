"""Pruning of the search: finds configurations that cannot succeed, or that are equivalent to another one.

- A call that demands a state needs an overwrite (or the initial state) from which that state is reachable by updates,
  and a call that produces the state itself. If no such overwrite is invoked before its return, the history is invalid.
- Once all these overwrites have happened, the demanded state must stay reachable until the call has happened. Once all
  producers have happened, the current state must be the demanded one until then.
- If there is only one of them, the state must not change to one that excludes the call before the call is invoked.
- All states that no call refuses, and from which no state demanded later is reachable, are equivalent.
"""

from bisect import bisect_right, insort
from collections.abc import Hashable
from dataclasses import dataclass

from chaos.checkers.model import ANY, NONE, Effect
from chaos.checkers.timeline import Timeline
from chaos.checkers.zones import find_contradiction

_SOURCES_MAX = 32  # a call with more sources is hardly ever bound to one of them
_UPCOMING_MAX = 8  # calls not yet invoked that are considered: those invoked first


@dataclass(frozen=True, slots=True)
class _Dependency:
    """A call that demands a state, and its sources: calls of one kind, one of which has to happen before it."""

    call: int
    demands: Hashable
    exact: bool  # whether the sources produce the state itself; otherwise it is reachable from what they write
    sources: list[tuple[int, int]]  # first moment and call, in order; may include sources invoked too late
    active_from: int  # the moment by which all sources invoked before the return of the call are invoked


@dataclass(frozen=True, slots=True)
class _Constraint:
    """A tie at one moment. While the bits match, the state must be `demands`, or `demands` must be reachable from
    it.
    """

    demands: Hashable
    exact: bool
    debt_bit: int  # the call's own bit if it is read-only and open
    done_bit: int  # the call's own bit if it changes the state and is open
    sources: int  # bits in `done` of its open sources: while one is not set, the state can still be produced
    pools: int  # bits in `debt` of pools with sources, likewise


class SearchPruner:
    """Decides for each configuration of a timeline whether it can be pruned. Without reachability data it prunes
    nothing.
    """

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self.impossible_at = None if timeline.reachable_states is None else find_contradiction(timeline)
        self._last_wanted: dict[Hashable, int] = {}  # demanded state -> the last return of a call that demands it
        self._last_refused: dict[Hashable, int] = {}
        self._dependencies: dict[int, list[_Dependency]] = {}  # by call
        # state reachable from one source only -> the moment by which all calls that demand it are invoked
        self._reachable_until: dict[Hashable, int] = {}
        self._exact_until: dict[Hashable, int] = {}  # state with one producer -> likewise
        self._upcoming: list[tuple[_Dependency, ...]] = []  # at each moment, the ties of calls not yet invoked
        self._constraints: dict[int, tuple[_Constraint, ...]] = {}
        self._last_relevant: dict[int, int] = {}
        self._reachable: dict[tuple[int, Hashable], bool] = {}
        self._first_changes: dict[tuple[int, int], int] = {}
        if timeline.reachable_states is not None:
            self._find_last_demands()
            self._find_dependencies()
            self._find_upcoming()

    def may_change(self, before: int, after: int, at: int) -> bool:
        """Return False if the state must not change from `before` to `after` yet at this moment."""
        turn = before, after
        since = self._first_changes.get(turn)
        if since is None:
            since = self._first_changes[turn] = self._find_first_change(before, after)
        return at >= since

    def canonical_state(self, state: int, at: int) -> int:
        """Return the state, or `irrelevant` if from this moment on it makes no difference to any call."""
        last = self._last_relevant.get(state)
        if last is None:
            last = self._last_relevant[state] = self._find_last_relevant(state)
        return state if last >= at else self._timeline.irrelevant

    def is_impossible(self, at: int, state: int, done: int, debt: int) -> bool:
        """Return True if some call that must happen no longer can."""
        constraints = self._constraints.get(at)
        if constraints is None:
            constraints = self._constraints[at] = self._find_constraints(at)
        for constraint in constraints:
            if (
                debt & constraint.debt_bit == constraint.debt_bit
                and not done & constraint.done_bit
                and done & constraint.sources == constraint.sources
                and debt & constraint.pools == constraint.pools
                and not self._satisfies(state, constraint)
            ):
                return True
        return False

    def _satisfies(self, state: int, constraint: _Constraint) -> bool:
        if constraint.exact:
            return self._timeline.states[state] == constraint.demands
        return self._is_reachable(state, constraint.demands)

    def _is_reachable(self, state: int, wanted: Hashable) -> bool:
        key = state, wanted
        could = self._reachable.get(key)
        if could is None:
            timeline = self._timeline
            assert timeline.reachable_states is not None, "there are bonds only with a lineage"
            could = state != timeline.irrelevant and timeline.reachable_states.can_become(
                timeline.states[state], wanted
            )
            self._reachable[key] = could
        return could

    def _find_last_demands(self) -> None:
        for index, last in self._timeline.last_moment.items():
            call = self._timeline.calls[index]
            if call.demands is not ANY:
                self._last_wanted[call.demands] = max(last, self._last_wanted.get(call.demands, last))
            elif call.refuses is not NONE and call.effect is not Effect.OVERWRITE:
                self._last_refused[call.refuses] = max(last, self._last_refused.get(call.refuses, last))

    def _find_last_relevant(self, state: int) -> int:
        """Return the last moment at which the state makes a difference; -1 if there is none."""
        timeline = self._timeline
        if timeline.reachable_states is None or timeline.keep_states:
            return len(timeline.moments)
        if state == timeline.irrelevant:
            return -1
        value = timeline.states[state]
        last_reachable = [self._last_wanted[wanted] for wanted in timeline.reachable_states.reachable_from(value)]
        return max([self._last_refused.get(value, -1), *last_reachable])

    def _find_first_change(self, before: int, after: int) -> int:
        """Return the moment by which all calls are invoked that demand a state reachable from `before` but not from
        `after`.
        """
        timeline = self._timeline
        if timeline.reachable_states is None or before == timeline.irrelevant:
            return 0
        value = timeline.states[before]
        since = self._exact_until.get(value, 0)
        for wanted in timeline.reachable_states.reachable_from(value):
            kept_until = self._reachable_until.get(wanted, 0)
            if kept_until > since and not self._is_reachable(after, wanted):
                since = kept_until
        return since

    def _find_dependencies(self) -> None:
        timeline = self._timeline
        assert timeline.reachable_states is not None, "calls are bound only with a lineage"

        # For each state, the calls that lead to it, as (moment of the invocation, call) and in that order.
        overwrites: dict[Hashable, list[tuple[int, int]]] = {}
        producers: dict[Hashable, list[tuple[int, int]]] = {}
        for first, index in sorted((first, index) for index, first in timeline.first_moment.items()):
            call = timeline.calls[index]
            if call.effect is not Effect.NOTHING and (call.must or index in timeline.pool_of):
                producers.setdefault(call.produces, []).append((first, index))
                if call.effect is Effect.OVERWRITE:
                    overwrites.setdefault(call.produces, []).append((first, index))

        # For each demanded state, the overwrites from which updates can reach it, unless there are too many origins.
        origins = {wanted: timeline.reachable_states.origins(wanted) for wanted in timeline.wanted}
        lines = {
            wanted: sorted(source for origin in some for source in overwrites.get(origin, ()))
            for wanted, some in origins.items()
            if some is not None and len(some) <= _SOURCES_MAX
        }

        start = timeline.states[timeline.initial]
        for index, last in timeline.last_moment.items():
            demands = timeline.calls[index].demands
            if demands in lines:
                from_start = start in (origins[demands] or ())
                if self._add_dependency(index, demands, False, lines[demands], from_start, self._reachable_until):
                    self.impossible_at = last if self.impossible_at is None else min(self.impossible_at, last)
            if demands is not ANY and ANY not in producers:
                sources = producers.get(demands, [])
                self._add_dependency(index, demands, True, sources, start == demands, self._exact_until)

    def _add_dependency(
        self,
        index: int,
        demands: Hashable,
        exact: bool,
        sources: list[tuple[int, int]],
        from_start: bool,
        kept_until: dict[Hashable, int],
    ) -> bool:
        """Record the sources of a call; return True if it has none."""
        last = self._timeline.last_moment[index]
        if len(sources) + from_start == 1:
            kept_until[demands] = max(kept_until.get(demands, 0), self._timeline.first_moment[index])
        count = bisect_right(sources, (last, len(self._timeline.calls)))
        if count <= _SOURCES_MAX:
            since = sources[count - 1][0] if count else 0
            self._dependencies.setdefault(index, []).append(_Dependency(index, demands, exact, sources, since))
        return not count and not from_start

    def _find_upcoming(self) -> None:
        """Find for each moment the next calls that have ties but are not invoked yet. States with a single source
        are left out, since `may_change` covers them.
        """
        starting: dict[int, list[tuple[int, int, _Dependency]]] = {}
        number = 0
        for index, ties in self._dependencies.items():
            first = self._timeline.first_moment[index]
            for tie in ties:
                kept_until = self._exact_until if tie.exact else self._reachable_until
                if tie.active_from < first and tie.demands not in kept_until:
                    number += 1
                    starting.setdefault(tie.active_from, []).append((first, number, tie))
        waiting: list[tuple[int, int, _Dependency]] = []
        for at in range(len(self._timeline.moments)):
            while waiting and waiting[0][0] <= at:
                waiting.pop(0)
            for entry in starting.get(at, ()):
                insort(waiting, entry)
            self._upcoming.append(tuple(tie for _, _, tie in waiting[:_UPCOMING_MAX]))

    def _find_constraints(self, at: int) -> tuple[_Constraint, ...]:
        if not self._dependencies:
            return ()
        now = self._timeline.moments[at].open_calls
        ties = [tie for index in now for tie in self._dependencies.get(index, ()) if tie.active_from <= at]
        return tuple(self._constraint(tie, at) for tie in (*ties, *self._upcoming[at]))

    def _constraint(self, tie: _Dependency, at: int) -> _Constraint:
        timeline = self._timeline
        sources = pools = 0
        for first, source in tie.sources:
            if first > timeline.last_moment[tie.call]:
                break
            if source in timeline.pool_of:
                pools |= timeline.pool_of[source].field
            elif timeline.last_moment[source] >= at:
                sources |= timeline.bit_of[source]
        bit = timeline.bit_of[tie.call] if timeline.first_moment[tie.call] <= at else 0
        looks = timeline.calls[tie.call].effect is Effect.NOTHING
        return _Constraint(tie.demands, tie.exact, bit if looks else 0, 0 if looks else bit, sources, pools)
