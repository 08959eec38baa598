"""Infers the order of blind writes: which of two chains came first, where only one order is possible.

Registers do not show the order of two writes if no client read between them. But the level guarantees an order of all
transactions. If some write of chain A came before the last version of chain B, or before a transaction that read it,
then A cannot have come after B: its write would have replaced what was read. So A came before B, and every transaction
that read the end of A came before B's first write. Each order found may imply others, so this is repeated until nothing
new follows. This is the pruning of polygraphs (Papadimitriou, 1979; Tan et al., "Cobra", OSDI 2020, section 4; for
snapshot isolation Huang et al., "PolySI", VLDB 2023).
"""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field

from chaos.checkers.isolation import serial_order
from chaos.checkers.isolation.graph import INFERRED, RW, WR, WW, Graph, topological_order
from chaos.checkers.isolation.vector_clocks import Lanes, VectorClocks
from chaos.checkers.isolation.versions import UNKNOWN_WRITER, Chain
from chaos.checkers.verdict import Answer

_ROUNDS_MAX = 40  # each uses the orders found by the one before; histories of real databases need 2 to 5


def link_chains(graph: Graph, chains: Iterable[Chain]) -> None:
    """Add the edges between the writer and the readers of each version, and from both to the writer of the next one."""
    for chain in chains:
        previous = chain.versions[0]
        for version in chain.versions:
            if previous is not version:
                if previous.writer != UNKNOWN_WRITER:
                    graph.link(previous.writer, WW, version.writer)
                for reader in previous.readers:
                    graph.link(reader, RW, version.writer)
            if version.writer != UNKNOWN_WRITER:
                for reader in version.readers:
                    graph.link(version.writer, WR, reader)
            previous = version


@dataclass(slots=True)
class OrderGraph:
    """The chains of all keys in one graph, to which inferred orders are added."""

    graph: Graph
    sessions: Sequence[Hashable]  # see `vector_clocks.Lanes`
    chains: dict[Hashable, list[Chain]]
    kinds: tuple[int, ...]
    snapshots: bool
    _junctions: dict[Chain, int] = field(default_factory=dict)
    # the clock of each chain when its predecessors were last searched
    _last_clocks: dict[Chain, list[int]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for chains in self.chains.values():
            link_chains(self.graph, chains)
            for chain in chains:
                for before in chain.predecessors:
                    self._link(before, WW, chain)

    def infer(self) -> Answer:
        """Return whether there is an order that explains every read. If the graph has a cycle, there is none."""
        open_keys = [chains[1:] for chains in self.chains.values() if self._is_open(chains)]
        for chains in open_keys:
            for chain in chains:
                self._junction(chain)
        lanes: Lanes | None = None  # computed once: certain orders stay certain
        for _ in range(_ROUNDS_MAX):
            points = self.graph.points(self.kinds, snapshots=self.snapshots)
            order = topological_order(points)
            if len(order) < len(points):
                return Answer.INVALID
            if not open_keys or serial_order.has_order(points, self.chains.values(), snapshots=self.snapshots):
                return Answer.VALID
            lanes = lanes or Lanes(points, order, self.sessions, snapshots=self.snapshots)
            if not self._infer_orders(open_keys, VectorClocks(points, order, lanes, snapshots=self.snapshots)):
                break
        return Answer.UNKNOWN

    def _is_open(self, chains: list[Chain]) -> bool:
        """Return whether the order of some chains matters and is not known.

        If each chain is one write that no client read, every order of them is possible in a serial history.
        """
        free = [chain for chain in chains[1:] if chain.first_writer != UNKNOWN_WRITER]
        if len(free) < 2 or RW not in self.kinds:
            return False
        return self.snapshots or any(chain.last_version.readers or len(chain.versions) > 1 for chain in free)

    def _link(self, before: Chain, kind: int, after: Chain) -> None:
        if after.first_writer != UNKNOWN_WRITER:
            if before.last_version.writer != UNKNOWN_WRITER:
                self.graph.link(before.last_version.writer, kind, after.first_writer)
            if before.last_version.readers:
                self.graph.link_from_junction(self._junction(before), after.first_writer)

    def _junction(self, chain: Chain) -> int:
        """Return the node between all transactions that read the last version of a chain and all that wrote after
        it.
        """
        if chain not in self._junctions:
            self._junctions[chain] = self.graph.add_node()
            for reader in chain.last_version.readers:
                self.graph.link(reader, RW, self._junctions[chain])
        return self._junctions[chain]

    def _infer_orders(self, open_keys: Iterable[list[Chain]], clocks: VectorClocks) -> bool:
        """Add the orders that follow from the clocks; return whether any is new."""
        is_new = False
        for chains in open_keys:
            known = clocks.of_key(chains, self._junctions)
            for chain in chains:
                if self._last_clocks.get(chain) == known.clock_at_end(chain):
                    continue
                self._last_clocks[chain] = known.clock_at_end(chain)
                for before in known.latest_predecessors(chain):
                    if before not in chain.predecessors:
                        chain.predecessors.add(before)
                        self._link(before, INFERRED, chain)
                        is_new = True
        return is_new
