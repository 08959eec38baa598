"""Specification of an object for the linearizability checker: its states, and the effect of each call on them.

A model translates recorded operations into calls and thereby interprets their outcomes: a failed operation is left out,
an acknowledged one must have happened, one of unknown outcome may have happened. The fields of a call other than
`action` only make the search faster, but the search relies on them: a wrong value leads to wrong verdicts.
"""

import enum
from collections.abc import Hashable, Iterable, Sequence, Set
from dataclasses import dataclass
from typing import Protocol

from chaos.checkers.reachable_states import ReachableStates
from chaos.history import Operation


class Sentinel(enum.Enum):
    """Results and fields of calls that are no states."""

    REFUSED = "the call is not possible in this state"
    ANY = "no single state can be named"
    NONE = "no state at all"


REFUSED = Sentinel.REFUSED
ANY = Sentinel.ANY
NONE = Sentinel.NONE


class Effect(enum.Enum):
    """How a call can change the state, if it is possible at all."""

    NOTHING = "it only looks"
    OVERWRITE = "it is possible in every state and always leaves the same one"
    UPDATE = "what it leaves depends on the state before"


@dataclass(frozen=True, slots=True)
class Call:
    """One operation as the model interprets it. Two calls with equal `action` have the same effect in every state.

    must: whether it certainly happened. Otherwise it may have happened at any time from its invocation on, or never.
    demands: the only state in which it is possible, or ANY.
    refuses: if it demands ANY, the only state in which it is not possible, or NONE, or ANY.
    produces: the state after it, or ANY. An overwrite has to name it.
    """

    operation: Operation
    must: bool
    action: Hashable
    effect: Effect
    demands: Hashable = ANY
    refuses: Hashable = ANY
    produces: Hashable = ANY


class Model(Protocol):
    """The complete specification of one object with one key."""

    @property
    def initial(self) -> Hashable:
        """The state before the first operation."""
        ...

    def calls(self, operations: Sequence[Operation]) -> Iterable[Call]:
        """Return the calls that depend on the state or change it, all of one key. Raise ValueError for an
        unsupported operation.
        """
        ...

    def step(self, state: Hashable, action: Hashable) -> Hashable:
        """Return the state after the action, or REFUSED."""
        ...

    def reachable_states(
        self, calls: Sequence[Call], wanted: Set[Hashable], starts: Set[Hashable]
    ) -> ReachableStates | None:
        """Return which states can be reached from which by the updates among the calls; None if the model cannot
        decide it.
        """
        ...
