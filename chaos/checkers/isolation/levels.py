"""Isolation levels: the cycles that each forbids, and the anomalies without a cycle.

    read-uncommitted     G0                                   Adya's PL-1
    read-committed       G1a, G1b, G1c                        PL-2
    snapshot-isolation   G-single, G-nonadjacent              PL-SI; Cerone and Gotsman's form
    repeatable-read      G2-item                              PL-2.99; the same as serializable here, where no part of a
    serializable         G2-item                              PL-3     transaction reads by a predicate

The strong levels also keep an external order: that of each client's session, or real time. A level forbids everything
that the weaker ones above it forbid; only repeatable-read and snapshot-isolation cannot be compared.
"""

from dataclasses import dataclass

from chaos.checkers.isolation.graph import INFERRED, PROCESS, REALTIME, RW, WR, WW


@dataclass(frozen=True, slots=True)
class CycleClass:
    """Cycles of some kinds of edges. With `apart`, only those in which no two rw edges are adjacent."""

    name: str
    kinds: tuple[int, ...]
    nonadjacent_rw: bool = False


G0 = CycleClass("G0", (WW,))
G1C = CycleClass("G1c", (WW, WR))
G_NONADJACENT = CycleClass(
    "G-nonadjacent", (WW, WR, RW, INFERRED), nonadjacent_rw=True
)  # G-single, if only one edge is rw
G2_ITEM = CycleClass("G2-item", (WW, WR, RW, INFERRED))
CLASSES = (G0, G1C, G_NONADJACENT, G2_ITEM)  # the worst first

# Anomalies without a cycle that each class of levels forbids.
_UNCOMMITTED = frozenset({"duplicate-elements", "phantom-value"})
_COMMITTED = _UNCOMMITTED | {"G1a", "G1b", "dirty-update", "incompatible-order", "future-read", "lost-append"}
_REPEATABLE = _COMMITTED | {"internal", "lost-update"}


@dataclass(frozen=True, slots=True)
class Level:
    """An isolation level. `largest_forbidden` is the largest class of cycles it forbids; `order` has the edges of the
    external order.
    """

    name: str
    largest_forbidden: CycleClass
    order_edges: tuple[int, ...] = ()

    @property
    def kinds(self) -> tuple[int, ...]:
        """All kinds of edges that the level considers."""
        return self.largest_forbidden.kinds + self.order_edges

    @property
    def forbids_lost_updates(self) -> bool:
        """Whether no other write may come between a transaction's read of a key and its write of the same key."""
        return RW in self.largest_forbidden.kinds

    @property
    def serial(self) -> "Level":
        """The level with the same external order that forbids all cycles."""
        return Level(f"{self.name}, serial", G2_ITEM, self.order_edges)

    @property
    def anomalies(self) -> frozenset[str]:
        """The anomalies without a cycle that the level forbids."""
        if self.forbids_lost_updates:
            return _REPEATABLE
        return _COMMITTED if WR in self.largest_forbidden.kinds else _UNCOMMITTED


_SESSION = (PROCESS,)
_STRICT = (PROCESS, REALTIME)
LEVELS = {
    level.name: level
    for level in (
        Level("read-uncommitted", G0),
        Level("read-committed", G1C),
        Level("snapshot-isolation", G_NONADJACENT),
        Level("repeatable-read", G2_ITEM),
        Level("serializable", G2_ITEM),
        Level("strong-session-snapshot-isolation", G_NONADJACENT, _SESSION),
        Level("strong-session-serializable", G2_ITEM, _SESSION),
        Level("strong-snapshot-isolation", G_NONADJACENT, _STRICT),
        Level("strict-serializable", G2_ITEM, _STRICT),
    )
}
