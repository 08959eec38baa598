"""A history cut into moments, one for each return, with everything the search needs there precomputed.

Between two returns nothing is forced, so the search stops only at returns: by then the returning call must have
happened. At each moment two small integers describe which calls have happened. A call has a bit only while it is open,
so there are no more bits than calls open at once, however long the history.

Calls that may or may not have happened never return. Those with the same effect are interchangeable and form a pool, of
which only the number used counts. Those whose effect no call could observe are left out.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from chaos.checkers.model import ANY, NONE, REFUSED, Call, Effect, Model
from chaos.history import Instant


@dataclass(frozen=True, slots=True)
class Pool:
    """Interchangeable calls that may have happened. If the lowest n bits of `field` are set, n of them were used."""

    members: tuple[int, ...]  # calls in order of invocation
    low_bit: int
    field: int
    action: int
    overwrites: bool
    produces: Hashable


class Choice(NamedTuple):
    """An open call that changes the state and may be placed next."""

    call: int
    action: int
    overwrites: bool
    bit: int  # in `done`; 0 for an idle overwrite, whose bit is in `debt`
    earlier_twins: int  # bits in `done` of calls with the same effect that return earlier: they are placed first


class Guess(NamedTuple):
    """A pool from which a call may be placed next."""

    pool: Pool
    earlier_twins: int  # bits in `done` of open calls with the same effect that must happen: they are placed first


@dataclass(slots=True)
class Moment:
    """The return of one call, which must have taken effect by then.

    If the call changes the state observably, its bit is in `done`, set once it has happened. Otherwise its bit is in
    `debt`, cleared once it has happened.
    """

    returning: int
    bit: int
    changes: bool  # whether the returning call's bit is in `done`
    choices: tuple[Choice, ...]  # the returning call, if it changes anything, comes last
    open_reads: tuple[tuple[int, int], ...]  # open read-only calls: bit in `debt`, action
    debtors: tuple[tuple[int, int], ...]  # read-only calls and idle overwrites: bit in `debt`, call
    new_debt: int  # bits of debtors invoked since the previous moment
    idle: int  # bits of idle overwrites
    available: int  # members of pools invoked so far
    open_calls: tuple[int, ...]
    # state -> bits of the read-only calls whose results it allows
    satisfied_by_state: dict[int, int] = field(default_factory=dict)
    optional_choices: tuple[Guess, ...] | None = None  # computed at the first visit


class Timeline:
    """Moments and pools of the calls of one key, with states and actions numbered from 0.

    All states that no call demands or refuses, and from which no demanded one is reachable, are treated as one state,
    `irrelevant`. `keep_states` keeps them apart, for callers that need the final states.
    """

    def __init__(self, model: Model, calls: Sequence[Call], *, keep_states: bool = False) -> None:
        self._model = model
        self.calls = calls
        self.keep_states = keep_states
        self.states: list[Hashable] = []
        self._state_numbers: dict[Hashable, int] = {}
        self._actions: list[Call] = []  # one call of each action
        self._action_numbers: dict[Hashable, int] = {}
        self._steps: list[dict[int, int]] = []

        must = [call for call in calls if call.must]
        self.wanted = {call.demands: None for call in must if call.demands is not ANY}
        self.starts = {model.initial, *(call.produces for call in calls if call.effect is Effect.OVERWRITE)}
        refusals = [call.refuses for call in must if call.demands is ANY and call.effect is not Effect.OVERWRITE]
        self._refused = {refused for refused in refusals if refused is not NONE}
        opaque = any(
            call.refuses is ANY and call.demands is ANY and call.effect is not Effect.OVERWRITE for call in calls
        )
        self.reachable_states = None if opaque else model.reachable_states(calls, self.wanted.keys(), self.starts)
        self.states.append(NONE)
        self.irrelevant = 0
        self.initial = self.number_of(model.initial)

        self.pools = self._pools()
        self.pool_of = {index: pool for pool in self.pools for index in pool.members}
        self.bit_of: dict[int, int] = {}  # call that must happen -> its bit, in `debt` or in `done`
        self.first_moment: dict[int, int] = {}  # call -> the first moment at which it is open
        self.last_moment: dict[int, int] = {}  # call that must happen -> the moment of its return
        self.moments: list[Moment] = []
        self._idle = {
            index
            for index, call in enumerate(calls)
            if call.must and call.effect is Effect.OVERWRITE and not self._is_observable(call)
        }
        self._create_moments()

    def number_of(self, state: Hashable) -> int:
        """Return a small integer for the state, the same for equal states."""
        number = self._state_numbers.get(state)
        if number is None:
            if self.keep_states or state in self._refused or self._is_relevant(state):
                number = len(self.states)
                self.states.append(state)
            else:
                number = self.irrelevant
            self._state_numbers[state] = number
        return number

    def step(self, state: int, action: int) -> int:
        """Return the number of the next state, or -1 if the action is refused."""
        known = self._steps[action]
        after = known.get(state)
        if after is None:
            after = known[state] = self._first_step(state, self._actions[action])
        return after

    def satisfied_by(self, moment: Moment, state: int) -> int:
        """Return the bits of all open read-only calls whose results this state allows."""
        bits = moment.satisfied_by_state.get(state)
        if bits is None:
            bits = 0
            for bit, action in moment.open_reads:
                if self.step(state, action) >= 0:
                    bits |= bit
            moment.satisfied_by_state[state] = bits
        return bits

    def optional_choices_at(self, moment: Moment) -> tuple[Guess, ...]:
        """Return the pools from which a call, placed now, could make an open call possible."""
        if moment.optional_choices is None:
            some = [pool for pool in self.pools if pool.low_bit & moment.available]
            watching = [self.calls[index] for index in moment.open_calls]
            watching += [self.calls[pool.members[0]] for pool in some]
            wanted = {call.demands for call in watching if call.effect is not Effect.OVERWRITE}
            if ANY not in wanted:
                some = [pool for pool in some if pool.produces is ANY or pool.produces in wanted]
            earlier_twins: dict[int, int] = {}
            for choice in moment.choices:
                earlier_twins[choice.action] = earlier_twins.get(choice.action, 0) | choice.bit
            moment.optional_choices = tuple(Guess(pool, earlier_twins.get(pool.action, 0)) for pool in some)
        return moment.optional_choices

    def _first_step(self, state: int, call: Call) -> int:
        if call.effect is Effect.OVERWRITE:
            return self.number_of(call.produces)
        if state == self.irrelevant:
            return state if call.demands is ANY else -1
        result = self._model.step(self.states[state], call.action)
        return -1 if result is REFUSED else self.number_of(result)

    def _is_observable(self, call: Call) -> bool:
        """Return False if no call can observe that this one happened, except those that overwrite its effect."""
        return bool(self._refused) or call.produces is ANY or self._is_relevant(call.produces)

    def _is_relevant(self, state: Hashable) -> bool:
        return self.reachable_states is None or any(True for _ in self.reachable_states.reachable_from(state))

    def _action_of(self, call: Call) -> Hashable:
        """Return a key that is equal for calls with the same observable effect."""
        if call.effect is Effect.NOTHING or call.produces is ANY:
            return call.action
        return call.effect, call.demands, self.number_of(call.produces)

    def _number_of_action(self, call: Call) -> int:
        action = self._action_of(call)
        number = self._action_numbers.get(action)
        if number is None:
            number = self._action_numbers[action] = len(self._actions)
            self._actions.append(call)
            self._steps.append({})
        return number

    def _pools(self) -> tuple[Pool, ...]:
        members: dict[Hashable, list[int]] = {}
        for _, index in sorted((call.operation.invoked_at, index) for index, call in enumerate(self.calls)):
            call = self.calls[index]
            if not call.must and call.effect is not Effect.NOTHING and self._is_observable(call):
                members.setdefault(self._action_of(call), []).append(index)
        pools = []
        low_bit = 1
        for indexes in members.values():
            call = self.calls[indexes[0]]
            beyond = low_bit << len(indexes)
            action = self._number_of_action(call)
            overwrites = call.effect is Effect.OVERWRITE
            pools.append(Pool(tuple(indexes), low_bit, beyond - low_bit, action, overwrites, call.produces))
            low_bit = beyond
        return tuple(pools)

    def _events(self) -> list[tuple[Instant, bool, int]]:
        """Return invocations and returns (True) in order of time. Intervals are closed: at one instant invocations come
        first.

        Two calls that touch in one instant may therefore happen in either order. A recorder that timestamps both with
        one tick has not observed an order, and an uncertain order must not make a history invalid.
        """
        events: list[tuple[Instant, bool, int]] = []
        for index, call in enumerate(self.calls):
            events.append((call.operation.invoked_at, False, index))
            if call.must:
                assert call.operation.returned_at is not None, "a call that must happen has returned"
                events.append((call.operation.returned_at, True, index))
        return sorted(events)

    def _create_moments(self) -> None:
        """Process invocations and returns in order, and create a moment at each return."""
        changers = _BitAllocator(1)
        debtors = _BitAllocator(1 + sum(pool.field for pool in self.pools))
        pool_entries = {pool.low_bit: pool.low_bit for pool in self.pools}
        available = fresh_debt = 0
        required: dict[int, bool] = {}  # open calls that must happen -> whether the bit is in `done`

        for _, returns, index in self._events():
            call = self.calls[index]
            if returns:
                self.last_moment[index] = len(self.moments)
                self.moments.append(self._moment(index, required, available, fresh_debt))
                (changers if required.pop(index) else debtors).release(self.bit_of[index])
                fresh_debt = 0
                continue

            self.first_moment[index] = len(self.moments)
            if index in self.pool_of:
                pool = self.pool_of[index]
                available |= pool_entries[pool.low_bit]
                pool_entries[pool.low_bit] <<= 1
            elif call.must:
                required[index] = call.effect is not Effect.NOTHING and index not in self._idle
                bit = self.bit_of[index] = (changers if required[index] else debtors).allocate()
                fresh_debt |= 0 if required[index] else bit

    def _moment(self, index: int, required: dict[int, bool], available: int, fresh_debt: int) -> Moment:
        choices: list[Choice] = []
        readers: list[tuple[int, int]] = []
        earlier_twins: dict[int, int] = {}  # by action
        idle = 0

        for other, changes in sorted(required.items(), key=self._return_of):
            call = self.calls[other]
            bit = self.bit_of[other]
            action = self._number_of_action(call)
            if changes or (other == index and other in self._idle):
                own = bit if changes else 0
                before = earlier_twins.get(action, 0)
                choices.append(Choice(other, action, call.effect is Effect.OVERWRITE, own, before if changes else 0))
                earlier_twins[action] = before | own
            if other in self._idle:
                idle |= bit
            elif not changes:
                readers.append((bit, action))

        choices.sort(key=lambda choice: choice.call == index)
        return Moment(
            returning=index,
            bit=self.bit_of[index],
            changes=required[index],
            choices=tuple(choices),
            open_reads=tuple(readers),
            debtors=tuple((self.bit_of[other], other) for other, changes in required.items() if not changes),
            new_debt=fresh_debt,
            idle=idle,
            available=available,
            open_calls=tuple(required),
        )

    def _return_of(self, open_call: tuple[int, bool]) -> tuple[Instant, int]:
        """Sort key: the order in which open calls return."""
        returned_at = self.calls[open_call[0]].operation.returned_at
        assert returned_at is not None, "a call that must happen has returned"
        return returned_at, open_call[0]


class _BitAllocator:
    """Allocates bits and takes them back. The lowest free one is used first, so that the integers stay small."""

    def __init__(self, lowest: int) -> None:
        self._next = lowest
        self._free: list[int] = []

    def allocate(self) -> int:
        if self._free:
            bit = min(self._free)
            self._free.remove(bit)
            return bit
        bit = self._next
        self._next <<= 1
        return bit

    def release(self, bit: int) -> None:
        self._free.append(bit)
