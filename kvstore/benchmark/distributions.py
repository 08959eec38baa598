"""Request distributions. Each turns a random number from 0 to below 1 into the number of one of `count` records."""

from functools import lru_cache
from typing import Final

import mmh3

SKEW: Final = 0.99
"""The item of rank n is chosen n**SKEW times less often than the first."""
RIEMANN_ZETA_OF_SKEW: Final = -99.423512978
ZIPFIAN_RANKS: Final = 10**10
"""YCSB hashes this many ranks onto the records. So the hottest one gets about 4 % of the requests at any size."""


def uniform(draw: float, count: int) -> int:
    return int(draw * count)


def zipfian(draw: float, count: int) -> int:
    """A few records are popular, and they are scattered among the others."""
    return scramble(_rank(draw, ZIPFIAN_RANKS)) % count


def latest(draw: float, count: int) -> int:
    """The newest records are the most popular."""
    return count - 1 - _rank(draw, count)


def scramble(number: int) -> int:
    """Return a hash of 63 bits."""
    return mmh3.hash128(number.to_bytes(8)) >> 65


def _rank(draw: float, count: int) -> int:
    """Return a rank from 0, as in Gray et al., "Quickly generating billion-record synthetic databases" (1994).

    The first two ranks have their exact share, and the others follow the inverse of the continuous distribution.
    """
    total = _total_weight(count)
    if draw * total < 1 or count == 1:
        return 0
    tail_share = 1 - (1 + 2**-SKEW) / total
    if 1 - draw > tail_share or count == 2:
        return 1
    tail_width = 1 - (2 / count) ** (1 - SKEW)
    position = 1 - tail_width * (1 - draw) / tail_share
    return min(count - 1, int(count * position ** (1 / (1 - SKEW))))


@lru_cache(maxsize=1)
def _total_weight(count: int) -> float:
    """Return the sum of n**-SKEW for n from 1 to `count`, by the Euler-Maclaurin formula."""
    last: float = count**-SKEW
    return RIEMANN_ZETA_OF_SKEW + last * (count / (1 - SKEW) + 1 / 2 - SKEW / (12 * count))
