"""Who led when, as the receipts of acknowledged writes show it. A leader without such a write does not appear."""

from collections.abc import Hashable, Iterable
from typing import NamedTuple

from chaos.availability import is_acknowledged_write
from chaos.history import Operation
from chaos.reporting.formatting import receipt_fact

NAMED_MAX = 12


class Leadership(NamedTuple):
    """From the first to the last write that a node acknowledged in one term."""

    began: float
    ended: float
    node: str
    term: int

    def __str__(self) -> str:
        return f"{self.node} {self.began:.1f}–{self.ended:.1f} s (term {self.term})"


def leaderships_of(history: Iterable[Operation]) -> list[Leadership]:
    """Return them in order of their beginning. Those of different Raft groups overlap."""
    times: dict[tuple[Hashable, int], list[float]] = {}
    for write in filter(is_acknowledged_write, history):
        term = receipt_fact(write, "term")
        if isinstance(term, int) and write.returned_at is not None:
            times.setdefault((receipt_fact(write, "node"), term), []).append(write.returned_at)
    return sorted(Leadership(min(at), max(at), str(node), term) for (node, term), at in times.items())


def leaders_sentence(leaderships: list[Leadership]) -> str:
    more = f", and {len(leaderships) - NAMED_MAX:,} more" if len(leaderships) > NAMED_MAX else ""
    return f"Leaders: {', '.join(map(str, leaderships[:NAMED_MAX]))}{more}." if leaderships else ""
