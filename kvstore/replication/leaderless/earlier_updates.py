"""The operation ids that the state of a set or map carries for earlier updates, which may have reached no majority.

An update replaces the siblings of its key, and their operation ids with them. If the coordinator had not spread such a
sibling, its client may have retried at another one. Replicas that get only the later state could not recognise that
second attempt in it, and a removed element would return (`crdt_updates.py`).

So a coordinator names its own updates in the sibling that replaces them (`Sibling.earlier`), until a majority has
stored one that names them. A sibling of another node needs no name: this replica has checked it, and remembers it.
"""

from struct import Struct
from typing import Final

from kvstore.clocks.causality import Sibling, Span, Versions
from kvstore.clocks.vector_clocks import is_actor_of
from kvstore.core.errors import Corruption
from kvstore.core.ids import NodeId

UPDATES_MAX: Final = 1_000
"""A sibling names only the latest of more updates."""
_UPDATE: Final = Struct(">6Q")
"""Actor, counter, timestamp, client, sequence and fingerprint. Updates are in the order of their naming."""


class EarlierUpdates:
    """Chooses the updates that the siblings of one coordinator name."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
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

        # Those of the present actor come first, so that each of its updates has named all that precede it.
        present = [each for each in known.siblings if each.client and each.actor == actor]
        former = [each for each in known.siblings if each.client and each.actor != actor]
        named = [self._without_spread(_with_own_name(each), actor) for each in present]
        named += [_with_own_name(each) for each in former if is_actor_of(each.actor, self._me)]
        return b"".join(named)[-UPDATES_MAX * _UPDATE.size :]

    def _without_spread(self, named: bytes, actor: int) -> bytes:
        """Return the updates after the last one of this actor that a majority has stored."""
        spread = self._spread
        if spread.actor != actor:
            return named

        start = 0
        for count, (author, counter, *_) in enumerate(_UPDATE.iter_unpack(named), 1):
            if author == actor and counter > spread.last:
                break
            if author == actor and counter >= spread.first:
                start = count * _UPDATE.size
        return named[start:]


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
