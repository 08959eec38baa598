"""A case: one run of an application's test that can be repeated exactly, and the faults that its seed draws.

A fault begins during the application's n-th call, and not at a fixed time. A test may be over in a tenth of a second,
and may then wait ten seconds for a single fault. So fixed times would miss its calls, above all during shrinking.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple, Self

from kvstore.faults.catalog import PARTITIONS, Choice

FAULTS_MAX: Final = 8
FIRST_GAPS: Final = (1, 2, 4, 8, 24)
"""Most calls before the first fault. Each seed chooses one of these, so some seeds fit a test of any length."""
GAP_GROWTH: Final = 1.6
IDLE_GAP_S: Final = (2.0, 10.0)
DELAY_S_MAX: Final = 0.005
"""About the time of a write, so that a fault may begin at any stage of it. Half begin before the request arrives."""
DURATIONS_S: Final = ((0.05, 2.0), (2.0, 5.0), (2.0, 5.0), (5.0, 8.0), (5.0, 12.0))
"""A fault that ends within the default timeout of a call makes it late. A longer one lets it fail."""
AIMED_KINDS: Final = ("isolate", "one-way")
AIMED_SHARE: Final = 0.6
"""This share of the partitions cuts off the calling client, which hides most other ones from the application."""
_TEXT: Final = re.compile(r"(?P<seed>-?\d+)(\.(?P<stream>\d+))?(:(?P<faults>none|\d+(,\d+)*)(@(?P<call>\d+))?)?")


class PlannedFault(NamedTuple):
    number: int
    kind: str
    """Its name in the catalog. The nemesis draws its nodes when it begins."""
    is_aimed: bool
    """Whether it cuts off the node that the calling client is near."""
    call: int
    """The call of the block during which it begins, from 1."""
    latest_s: float
    """When it begins if the application has not made that many calls, for example because it only holds a lease."""
    delay_s: float
    duration_s: float


@dataclass(frozen=True, slots=True)
class Case:
    """Its text is the value of `--kvstore-replay`.

    >>> str(Case(7)), str(Case(7, (2, 5))), str(Case(7, (), 1))
    ('7', '7:2,5', '7.1:none')
    """

    seed: int
    faults: tuple[int, ...] | None = None
    """The numbers of the faults that are left; None: all."""
    random_stream: int = 0
    """Selects other delays of messages and disks for the same faults."""
    call: int = 0
    """The call to which shrinking has moved the only fault, as in `7:2@9`; 0: it was not moved."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Raises ValueError."""
        found = _TEXT.fullmatch(text)
        if found is None:
            raise ValueError(f"expected a seed, or what a failure has printed, such as 7:2,5; got {text!r}")
        faults = None if found["faults"] is None else tuple(map(int, re.findall(r"\d+", found["faults"])))
        return cls(int(found["seed"]), faults, int(found["stream"] or 0), int(found["call"] or 0))

    def __str__(self) -> str:
        if self.faults is None:
            return self.cluster_seed
        moved = f"@{self.call}" if self.call else ""
        return f"{self.cluster_seed}:{','.join(map(str, self.faults)) or 'none'}{moved}"

    @property
    def cluster_seed(self) -> str:
        return f"{self.seed}.{self.random_stream}" if self.random_stream else str(self.seed)

    def plan(self, choices: Sequence[Choice]) -> list[PlannedFault]:
        """Draw the faults. Leaving some of them out does not change the others."""
        rng = Random(f"{self.seed} plan")
        delays = Random(f"{self.cluster_seed} delays")
        gap = float(rng.choice(FIRST_GAPS))
        call = 1
        latest_s = 0.0

        planned = []
        for number in range(1, FAULTS_MAX + 1):
            call += int(rng.uniform(0, gap))
            gap *= GAP_GROWTH
            latest_s += rng.uniform(*IDLE_GAP_S)

            choice = rng.choice(choices)
            kind = rng.choice(choice)
            aimed_kinds = [each for each in AIMED_KINDS if each in choice and kind in PARTITIONS]
            is_aimed = bool(aimed_kinds) and rng.random() < AIMED_SHARE
            if is_aimed:
                kind = rng.choice(aimed_kinds)

            delay_s = delays.choice((0, delays.uniform(0, DELAY_S_MAX)))
            duration_s = rng.uniform(*rng.choice(DURATIONS_S))
            planned.append(PlannedFault(number, kind, is_aimed, self.call or call, latest_s, delay_s, duration_s))
        return [fault for fault in planned if self.faults is None or fault.number in self.faults]
