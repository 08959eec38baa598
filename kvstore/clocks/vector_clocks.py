"""Vector clocks as people read them: `{n1: 3, n2: 1}`, with the names of nodes in place of actors.

An actor (`causality.py`) is a number that a replica draws. Its low bits are a hash of its other bits and of the name of
its node, so the node can be found among those of the cluster without any stored table:

    actor := random:46 tag:16 1

The protocols never look at the tag. Actors of embedded databases that have joined the cluster (offline leaders) and of
earlier releases have none, and are shown by their first digits: `#3fa2`. One in 65,536 of those fits a given node by
chance.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2s
from random import Random
from typing import Final, NamedTuple

from kvstore.clocks.causality import Context, Dot, includes

TRANSACTION_ACTOR: Final = 0x74786E00
"""The actor of all transactions in leaderless keyspaces (`transactions/intents.py`), shown as `txn`. No node draws an
even one.
"""
_LOW_BITS: Final = 17
_ACTOR_BITS: Final = 63


def draw_node_actor(rng: Random, node: str) -> int:
    """Return a new actor of a node."""
    return _tagged(rng.getrandbits(_ACTOR_BITS), node)


def is_actor_of(actor: int, node: str) -> bool:
    """Return whether a node has drawn this actor. That is true by chance for one in 65,536 actors of other nodes."""
    return _tagged(actor, node) == actor


def _tagged(actor: int, node: str) -> int:
    drawn = actor >> _LOW_BITS
    tag = int.from_bytes(blake2s(f"{drawn} {node}".encode(), digest_size=2).digest())
    return drawn << _LOW_BITS | tag << 1 | 1


class ActorNames(NamedTuple):
    """Names the actors of clocks that are shown together."""

    nodes: tuple[str, ...] = ()
    """All nodes of the cluster."""
    actors: tuple[int, ...] = ()
    """The actors of the other clocks, from which names must differ."""

    def among(self, *contexts: Context) -> "ActorNames":
        """Return names that are the same in all of these contexts."""
        actors = {abs(actor) for context in contexts for actor in context}
        return ActorNames(self.nodes, tuple(sorted(actors.union(self.actors))))

    def by_actor(self) -> dict[int, str]:
        """Return the name of each actor: its node, with digits if that has written as several, as after a crash."""
        nodes = {actor: self._node_of(actor) for actor in self.actors}
        counts = Counter(nodes.values())
        digits = {actor: f"{actor:x}"[:4] for actor in nodes}
        if len(set(digits.values())) < len(digits):
            digits = {actor: f"{actor:x}" for actor in nodes}
        return {
            actor: node if node and counts[node] == 1 else f"{node}#{digits[actor]}" for actor, node in nodes.items()
        }

    def _node_of(self, actor: int) -> str:
        if actor == TRANSACTION_ACTOR:
            return "txn"
        fitting = [node for node in self.nodes if is_actor_of(actor, node)]
        return fitting[0] if len(fitting) == 1 else ""


NO_NAMES: Final = ActorNames()


@dataclass(frozen=True, slots=True, eq=False)
class VectorClock(Mapping[str, int]):
    """The writes that a version covers: `{n1: 3}` are those that n1 accepted, up to its third in the partition.

    `{n1: 3 and 7}` covers the writes up to 3, and write 7. `{n1: only 7}` covers write 7 alone.

    A clock is a mapping from nodes to their latest writes: `clock["n1"]`, `dict(clock)`. Clocks of one key are ordered
    like sets: `a < b` if b descends from a, and neither `a <= b` nor `a >= b` holds if they are concurrent.

    A clock descends from another if it covers all of that one's writes. That proves an order, but not every order is
    stored. A key's only value has the key's clock, whereas each of several siblings has just its own write. In
    multileader mode, a key's clock has only the writes of its present values. The partition's clock has the rest.

    A node counts its writes for the whole partition, so the numbers of one key can jump. A suffix, as in `n1#3fa2`,
    distinguishes the identities of one node. `#3fa2` alone is usually an offline leader.
    """

    context: Context
    names: ActorNames = NO_NAMES

    def __post_init__(self) -> None:
        if isinstance(next(iter(self.context), None), str):
            raise TypeError('a vector clock comes from the cluster: compare it with a dict, as in clock == {"n1": 1}')

    @property
    def counters(self) -> dict[str, int]:
        """The latest write that it covers, by node."""
        return {name: max(upto, single) for name, upto, single in self._entries()}

    def descends_from(self, other: "VectorClock") -> bool:
        """Return whether this clock covers every write that the other one does. Both must be clocks of one key.

        If so, those writes came first. The reverse may not hold, because some clocks omit what was replaced: that of a
        sibling, and those of a multileader keyspace.
        """
        return includes(self.context, _context_of(other))

    def is_concurrent_with(self, other: "VectorClock") -> bool:
        """Return whether each clock covers a write that the other one lacks, so that they show no order."""
        return not self.descends_from(other) and not other.descends_from(self)

    def __getitem__(self, node: str) -> int:
        """Return the counter of a node; 0 if the clock covers none of its writes.

        A node that has crashed may have several entries, such as `n1#3fa2`. Its plain name then gives their sum.
        """
        return sum(count for name, count in self.counters.items() if _is_entry_of(name, node))

    def __contains__(self, node: object) -> bool:
        return any(_is_entry_of(name, node) for name in self.counters)

    def __iter__(self) -> Iterator[str]:
        return iter(self.counters)

    def __len__(self) -> int:
        return len(set(map(abs, self.context)))

    def __bool__(self) -> bool:
        """An empty clock is true as well, so that `if record.clock` asks whether the mode has clocks."""
        return True

    def __eq__(self, other: object) -> bool:
        if isinstance(other, VectorClock):
            return self.descends_from(other) and other.descends_from(self)
        return self.counters == other if isinstance(other, Mapping) else NotImplemented

    def __hash__(self) -> int:
        return hash(frozenset(abs(actor) for actor, counter in self.context.items() if counter))

    def __ge__(self, other: "VectorClock") -> bool:
        return self.descends_from(other) if isinstance(other, VectorClock) else NotImplemented

    def __gt__(self, other: "VectorClock") -> bool:
        if not isinstance(other, VectorClock):
            return NotImplemented
        return self.descends_from(other) and not other.descends_from(self)

    def __le__(self, other: "VectorClock") -> bool:
        return other >= self if isinstance(other, VectorClock) else NotImplemented

    def __lt__(self, other: "VectorClock") -> bool:
        return other > self if isinstance(other, VectorClock) else NotImplemented

    def __repr__(self) -> str:
        entries = (f"{name}: {_writes_text(upto, single)}" for name, upto, single in self._entries())
        return "{" + ", ".join(entries) + "}"

    def _entries(self) -> list[tuple[str, int, int]]:
        """Return for each actor its name, its counter, and a single later write or 0."""
        names = self.names.among(self.context).by_actor()
        get = self.context.get
        return sorted((names[actor], get(actor, 0), get(-actor, 0)) for actor in set(map(abs, self.context)))


def clock_of_dot(dot: Dot, names: ActorNames) -> VectorClock:
    """Return the clock that covers one write and nothing else."""
    has_earlier_writes = dot.counter > 1
    return VectorClock({-dot.actor if has_earlier_writes else dot.actor: dot.counter}, names)


def _context_of(clock: object) -> Context:
    if not isinstance(clock, VectorClock):
        raise TypeError(f"a vector clock is compared with another one, such as record.clock, not {clock!r}")
    return clock.context


def _is_entry_of(name: str, node: object) -> bool:
    return node in (name, name.partition("#")[0])


def _writes_text(upto: int, single: int) -> str:
    if not single:
        return str(upto)
    return f"{upto} and {single}" if upto else f"only {single}"
