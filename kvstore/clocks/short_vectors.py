"""Short vectors: multileader positions that leave out the former writers whose writes all replicas have applied.

A leader's version vector has an entry for every actor that has ever written. It is never pruned, but receipts,
requests, tokens and cursors need not repeat all of it. A short vector omits the former actors whose writes all replicas
have. It names the other actors, and has the sum of the whole vector's counters.

A session needs only the named actors, because each replica has the omitted writes, or gets them with the state before
it serves. The sum lets a replica that runs on an older disk notice that it lacks some.

The cursor of a watch must also tell an omitted actor from one that began to write later. So an actor is omitted only if
each replica has had exactly its counter, at a time when it knew no other unnamed actor. Counters only grow, and so the
sum of the unnamed actors finds that time in any replica's log. A checksum of the omitted entries confirms it.

The receiver of an acknowledgement finds the omitted entries in the sender's previous vector, with the same checksum.
"""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple
from zlib import crc32

from kvstore.clocks.causality import Context, descends
from kvstore.clocks.encoding import encode_context

TOTAL_KEY: Final = 2
"""The entry with the sum. Clients combine it like a counter, by the maximum. All actors are larger."""
CHECKSUM_KEY: Final = -2
"""The entry with the checksum."""
OMITTED_MIN = 4
"""With fewer actors to omit, a vector stays whole."""


class WritesOnAllReplicas(NamedTuple):
    """What the vectors of all replicas had in common at some time."""

    counters: Context
    """The entries that may be omitted."""
    actors: frozenset[int]
    """The actors of all those vectors."""

    def for_session(self, vector: Context) -> Context:
        """Return a vector for a receipt.

        >>> find_common_writes([{5: 1, 6: 1, 7: 1, 8: 1, 9: 3}], [9]).for_session({5: 1, 6: 1, 7: 1, 8: 1, 9: 4})
        {9: 4, 2: 8}
        """
        named = dict(vector.items() - self.counters.items()) if self.counters else vector
        if len(vector) - len(named) < OMITTED_MIN:
            return vector
        return named | {TOTAL_KEY: sum(vector.values())}

    def with_checksum(self, vector: Context) -> Context:
        """Return a vector for a cursor or an acknowledgement, whose receiver needs it `completed`."""
        short = self.for_session(vector)
        if short is vector:
            return vector

        later_actors = dict.fromkeys(self.actors.difference(vector), 0)
        if len(later_actors) > len(vector):  # an old log entry
            return vector
        return short | later_actors | {CHECKSUM_KEY: _checksum(_unnamed(vector, short))}


NO_COMMON_WRITES: Final = WritesOnAllReplicas({}, frozenset())


def find_common_writes(vectors: Sequence[Context], present_actors: Collection[int]) -> WritesOnAllReplicas:
    """Compare the vectors on the disks of all replicas. Their present actors are never omitted."""
    equal = set.intersection(*(set(vector.items()) for vector in vectors))
    counters = {actor: counter for actor, counter in equal if actor not in present_actors}
    return WritesOnAllReplicas(counters, frozenset().union(*vectors))


def has_applied(vector: Context, seen: Context) -> bool:
    """Return whether a replica with this whole vector has all that a client has seen."""
    if TOTAL_KEY in seen:
        vector = vector | {TOTAL_KEY: sum(vector.values())}
    return descends(vector, seen)


def without_omitted(seen: Context, required: Context, answered: Context) -> Context:
    """Return what a client has seen, without the entries that a replica has checked and then omitted."""
    return {actor: count for actor, count in seen.items() if actor in answered or count > required.get(actor, 0)}


def cursor_covers(position: Context, vector: Context) -> bool:
    """Return whether a position, short or not, includes a whole vector from the log of a replica."""
    if TOTAL_KEY not in position:
        return descends(position, vector)
    named = {actor: counter for actor, counter in vector.items() if actor in position}
    return descends(position, named) and covers_unnamed(position, vector)


def covers_unnamed(position: Context, vector: Context) -> bool:
    """Return whether a short position includes the writes of `vector` by the actors that it does not name."""
    named_total = sum(counter for actor, counter in position.items() if actor > TOTAL_KEY)
    return sum(_unnamed(vector, position).values()) <= position[TOTAL_KEY] - named_total


def completed(position: Context, vector: Context) -> Context | None:
    """Return the whole vector of a short position; None unless `vector` has exactly the omitted entries."""
    omitted = _unnamed(vector, position)
    whole = omitted | {actor: counter for actor, counter in position.items() if actor > TOTAL_KEY and counter}
    is_same = sum(whole.values()) == position[TOTAL_KEY] and _checksum(omitted) == position.get(CHECKSUM_KEY)
    return whole if is_same else None


def _unnamed(vector: Context, position: Context) -> Context:
    return {actor: counter for actor, counter in vector.items() if actor not in position}


def _checksum(entries: Context) -> int:
    return crc32(encode_context(entries))
