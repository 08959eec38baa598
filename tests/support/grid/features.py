"""The axes of the conformance grid: the kinds of keyspace, and the features with their scenarios and refusals."""

from collections.abc import Callable
from dataclasses import dataclass, field

from kvstore.core.errors import KvError, WrongMode
from tests.support.grid import remedies

POLICIES = {"siblings": "siblings", "lww": "lww", "crdt": "crdt", "merge": "merge:json-union@1"}
"""The setting `conflicts` by its name in the grid."""


@dataclass(frozen=True)
class Kind:
    """A kind of keyspace. The mode `offline` is a multi-leader keyspace that is used through an offline leader."""

    mode: str
    policy: str = ""

    def __str__(self):
        return f"{self.mode}-{self.policy}" if self.policy else self.mode

    @property
    def settings(self):
        if self.mode == "leader":
            return {}
        if self.policy == "transactions":
            return {"mode": self.mode, "transactions": True}
        return {"mode": "multileader" if self.mode == "offline" else self.mode, "conflicts": POLICIES[self.policy]}


MODES = ("leader", "leaderless", "multileader", "offline")
LEADER = Kind("leader")
TRANSACTIONAL = Kind("leaderless", "transactions")
"""It keeps siblings."""
KINDS = (LEADER, TRANSACTIONAL, *(Kind(mode, policy) for mode in MODES[1:] for policy in POLICIES))
NO_LEADER = frozenset(KINDS) - {LEADER}


def kinds_with(*names):
    """Return the kinds that have one of these modes or policies."""
    return frozenset(kind for kind in KINDS if kind.mode in names or kind.policy in names)


@dataclass(frozen=True)
class Refusal:
    """In these kinds a feature raises `error`, whose message matches `advice`.

    `remedy` follows the advice in the same keyspace (`remedies.py`). Advice to use another keyspace is `elsewhere`,
    where the same scenarios must pass.
    """

    kinds: frozenset[Kind]
    advice: str
    error: type[KvError] = WrongMode
    remedy: Callable | None = None
    elsewhere: Kind | None = None


NEEDS_LEADER = Refusal(NO_LEADER, "with a leader|in leader mode", elsewhere=LEADER)
CAUSAL_KINDS = kinds_with("multileader", "offline") - kinds_with("lww")
NEEDS_TRANSACTIONS = (
    Refusal(frozenset({Kind("leaderless", "siblings")}), "--transactions", remedy=remedies.enable_transactions),
    Refusal(CAUSAL_KINDS, 'level="causal"', remedy=remedies.ask_for_the_level_causal),
    Refusal(NO_LEADER - {TRANSACTIONAL}, NEEDS_LEADER.advice, elsewhere=LEADER),
)


@dataclass(eq=False)
class Feature:
    """A row of the grid. Each of its scenarios passes in each kind of keyspace, except where a refusal applies."""

    title: str
    refusals: tuple[Refusal, ...] = ()
    scenarios: dict[Callable, tuple[str, ...]] = field(default_factory=dict)
    """Functions of a `Cell`, with the public calls that they stand for."""

    def scenario(self, *calls):
        def register(function):
            self.scenarios[function] = calls
            return function

        return register

    @property
    def calls(self):
        return list(dict.fromkeys(call for calls in self.scenarios.values() for call in calls))

    def refusal_in(self, kind):
        return next((refusal for refusal in self.refusals if kind in refusal.kinds), None)
