"""Lets a removal that has seen one attempt of an update also remove the other one, its *twin*.

A replica takes back a twin that arrives after the removal (`deltas.in_empty_places`), and a later read finds both. But
a twin may also arrive between the read and the write of a removal. So a replica notes what was in the places of each
twin when it arrived. The first attempt was among that, or had been replaced by it. A removal that has seen all of it
has therefore seen the update.

The notes are only in memory, so the replica that executes the removal must have got the twin since its start.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from kvstore.clocks.causality import Context, descends
from kvstore.crdt import deltas
from kvstore.crdt.data_types import Dot
from kvstore.crdt.maps import Fields

TWINS_MAX: Final = 1_000
"""A replica keeps the latest notes. Only a removal that is on its way needs one."""


class Twins:
    """The second attempts of updates that one replica has received."""

    def __init__(self) -> None:
        self._notes: deque[tuple[bytes, Dot, Context]] = deque(maxlen=TWINS_MAX)

    def note(self, key: bytes, dots: Iterable[Dot], added: Fields, before: Fields) -> None:
        """Note that second attempts with these dots have added something to a value."""
        beside = deltas.covering_context(deltas.in_same_places(added, before))
        self._notes.extend((key, dot, beside) for dot in dots)

    def missed_by(self, key: bytes, seen: Context) -> set[Dot]:
        """Return the twins that a client's context lacks, although it has seen their updates."""
        notes = ((dot, beside) for noted, dot, beside in self._notes if noted == key)
        return {dot for dot, beside in notes if seen.get(dot[0], 0) < dot[1] and descends(seen, beside)}
