"""The operation ids that the state of a set or map carries for earlier updates, which may have reached no majority.

An update replaces the siblings of its key, and their operation ids with them. If the coordinator had not spread such a
sibling, its client may have retried at another one. Replicas that get only the later state could not recognise that
second attempt in it, and a removed element would return (`crdt_updates.py`).

So a coordinator names the updates that it replaces (`Sibling.earlier`), and those that these have named, until a
majority has stored one of its own that names them.
"""

from itertools import starmap
from struct import Struct
from typing import Final

from kvstore.clocks.causality import Sibling, Span, Versions
from kvstore.core.errors import Corruption

UPDATES_MAX: Final = 1_000
"""A sibling names only the latest of more updates."""
_UPDATE: Final = Struct(">6Q")
"""Actor, counter, timestamp, client, sequence and fingerprint. Updates are in the order of their naming."""


class EarlierUpdates:
    """Chooses the updates that the siblings of one coordinator name."""

    def __init__(self) -> None:
        self.is_enabled = False
        """Whether all nodes keep the names when they merge records."""
        self._spread = Span(0, 0, 0)
        """Consecutive writes of this coordinator that a majority has stored. Others count as not spread."""

    def on_majority(self, writes: Span) -> None:
        """Handle that a majority has stored these writes of this coordinator."""
        spread = self._spread
        if writes.actor != spread.actor or writes.first > spread.last + 1:
            self._spread = writes
        elif writes.first == spread.last + 1:
            self._spread = spread._replace(last=writes.last)

    def named_by_next(self, known: Versions, actor: int) -> bytes:
        """Return `Sibling.earlier` for the update by which this actor replaces all siblings. Raise Corruption."""
        if not self.is_enabled:
            return b""

        siblings = [each for each in known.siblings if each.client]
        lists = [list(_UPDATE.iter_unpack(_with_own_name(each))) for each in siblings]
        # The list with the latest update of an author has all of its updates that may not be spread. Others are older.
        by_counter = sorted((counter, author, nth) for nth, names in enumerate(lists) for author, counter, *_ in names)
        best_list = {author: nth for _, author, nth in by_counter}

        # What this actor has named before comes first, so that each of its updates has named all that precede it.
        first, others = [], []
        for nth, (sibling, names) in enumerate(zip(siblings, lists, strict=True)):
            end = self._end_of_spread(names, actor)
            for position, name in enumerate(names):
                if best_list[name[0]] != nth:
                    continue
                if actor not in (sibling.actor, name[0]):
                    others.append(name)
                elif position >= end:
                    first.append(name)
        return b"".join(starmap(_UPDATE.pack, (first + others)[-UPDATES_MAX:]))

    def _end_of_spread(self, names: list[tuple[int, ...]], actor: int) -> int:
        """Return the position after the last update of this actor that a majority has stored."""
        spread = self._spread
        end = 0
        for count, (author, counter, *_) in enumerate(names, 1):
            if author == actor == spread.actor and spread.first <= counter <= spread.last:
                end = count
        return end


def named_updates(sibling: Sibling) -> list[Sibling]:
    """Return the earlier updates that a sibling names, without their values. Raise Corruption."""
    return [
        Sibling(actor, counter, timestamp, None, client, sequence, fingerprint=fingerprint)
        for actor, counter, timestamp, client, sequence, fingerprint in _UPDATE.iter_unpack(_checked_names(sibling))
    ]


def _with_own_name(sibling: Sibling) -> bytes:
    return _checked_names(sibling) + _UPDATE.pack(*sibling.dot, sibling.timestamp, *sibling.identity)


def _checked_names(sibling: Sibling) -> bytes:
    if len(sibling.earlier) % _UPDATE.size:
        raise Corruption(f"{len(sibling.earlier)} bytes do not name earlier updates")
    return sibling.earlier
