"""The expiry of a CRDT in the forms of versions 0.5 and 0.6. A keyspace writes them while it is below format level 7.

Both have a register (`Type.EXPIRY`), and a write removes the content that it finds expired.

At level 5 the newest entry applies to all updates. Only additions to a counter repeat it, so that one in transit does
not bring an expired sum back.

At level 6 each entry has a scope (`Type.EXPIRY_SCOPE`): the context of its write, and the parts of counters that it has
seen. Each update repeats the present expiry under its own dot, and an update outside all scopes does not expire.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kvstore.clocks.causality import Context
from kvstore.crdt.counter_resets import Part
from kvstore.crdt.data_types import EMPTY_STORE, Dot, Leaf
from kvstore.crdt.maps import NEVER, Fields
from kvstore.crdt.state import EMPTY_EXPIRES
from kvstore.crdt.updates import Type


class Entry(NamedTuple):
    """One entry of the register. The times are milliseconds since 1970."""

    timestamp: int
    """When it was assigned."""
    expires: int
    created: int
    """When the key was created, or got its first expiry; 0: unknown. What had expired by then does not return."""


def merged_entry(entries: Leaf) -> Entry:
    """Return the value of a register that has entries."""
    timestamp, expires, _ = max(entries.values())
    return Entry(timestamp, expires, max(created for _, _, created in entries.values()))


def stored_expiry(fields: Fields) -> int:
    """Return the `expires` of a sibling at level 5. Nodes of all versions must compute the same record."""
    return merged_entry(fields[Type.EXPIRY]).expires if Type.EXPIRY in fields else 0


class OlderExpiry:
    """Reads the register of a value that has one."""

    def __init__(self, fields: Fields) -> None:
        self._entries = fields[Type.EXPIRY]
        self._scopes = fields.get(Type.EXPIRY_SCOPE, EMPTY_STORE)
        self._contexts = {dot: dict(context) for dot, (context, _) in self._scopes.items()}
        self.newest = merged_entry(self._entries)
        self._newest_first = sorted(self._entries, key=self._entries.__getitem__, reverse=True)
        self.stores: Fields = {Type.EXPIRY: self._entries, Type.EXPIRY_SCOPE: self._scopes}

    def of(self, dot: Dot) -> int | None:
        """Return when an update expires, by the newest entry that applies."""
        if dot in self._entries and self._time_of_entry(dot) == EMPTY_EXPIRES:
            return EMPTY_EXPIRES

        for entry in self._newest_first:
            context = self._contexts.get(entry)
            if context is None or context.get(dot[0], 0) >= dot[1]:
                return self._time_of_entry(entry)
        return None

    def _time_of_entry(self, dot: Dot) -> int:
        expires: int = self._entries[dot][1]
        if expires <= self.newest.created:
            # It had expired before the key was created again. `EMPTY_EXPIRES` is a time long ago.
            return EMPTY_EXPIRES
        # A newer expiry can prolong the updates that it has not seen, but it cannot end them earlier.
        return max(expires, self.newest.expires)

    def range_ends(self) -> Iterator[Dot]:
        """Yield the dots after which `of` may have another result."""
        for actor, counter in self._entries:
            yield from ((actor, counter - 1), (actor, counter))
        for context in self._contexts.values():
            yield from context.items()

    def seen_parts(self) -> list[Part]:
        return [Part(*each) for _, parts in self._scopes.values() for each in parts]


class OlderWrite(NamedTuple):
    """A write that leaves some content. Both methods return the register after it; empty if the key needs none."""

    before: Fields
    dot: Dot
    timestamp: int
    wall: int
    ttl_ms: int
    assigned: int | None
    """The deadline that it sets, if it is a call of `expire` or `persist`."""
    exists: bool

    def at_level_5(self, content: Fields) -> Fields:
        before, dot, timestamp, wall, ttl_ms, assigned, exists = self
        entries = before.get(Type.EXPIRY, EMPTY_STORE)
        present = merged_entry(entries) if entries else Entry(0, 0, 0)
        is_addition = dot in content.get(Type.COUNTER, EMPTY_STORE)

        if assigned is not None:
            entries = {dot: Entry(timestamp, assigned, present.created)}
        elif not exists and (entries or ttl_ms):
            entries = {dot: Entry(timestamp, wall + ttl_ms if ttl_ms else NEVER, wall)}
        elif is_addition and entries:
            of_others = {each: entry for each, entry in entries.items() if each[0] != dot[0]}
            entries = {**of_others, dot: present}
        return {Type.EXPIRY: entries} if entries else {}

    def at_level_6(self, seen: Context, parts: Iterable[Part], next_deadline: int, last_deadline: int) -> Fields:
        before, dot, timestamp, wall, ttl_ms, assigned, exists = self
        newest = merged_entry(before[Type.EXPIRY]) if Type.EXPIRY in before else None
        # The expiry that is in force; None if there is none to keep.
        present = newest if exists and newest and newest.expires == next_deadline else None

        if assigned is not None:
            entry = Entry(timestamp, assigned, present.created if present else wall)
        elif present is not None:
            return self._repeated(present, seen)
        elif exists and last_deadline != NEVER:  # updates have outlasted the newest expiry, and keep their own
            entry = Entry(timestamp, last_deadline, wall)
        elif ttl_ms and (newest or not exists):  # the key begins again, possibly with updates that missed the expiry
            entry = Entry(timestamp, wall + ttl_ms, wall)
        elif newest and Type.EXPIRY_SCOPE not in before:  # a copy in transit would hide the new content
            entry = Entry(timestamp, NEVER, wall)
        else:
            return {}

        of_others = [part for part in parts if part.actor != dot[0]] if entry.expires != NEVER else []
        return self._with_scope(entry, seen, of_others)

    def _repeated(self, newest: Entry, seen: Context) -> Fields:
        entries = self.before[Type.EXPIRY]
        after = self._with_scope(newest, seen, [])

        # The assignment itself stays if it has parts. To repeat those would make each delta as large as the map.
        for other, (scope, parts) in self.before.get(Type.EXPIRY_SCOPE, EMPTY_STORE).items():
            # `[:2]` compares `timestamp` and `expires`. The merged entry may have another `created`.
            if parts and entries.get(other, ())[:2] == newest[:2]:
                after[Type.EXPIRY][other] = entries[other]
                after[Type.EXPIRY_SCOPE][other] = (scope, parts)
        return after

    def _with_scope(self, entry: Entry, seen: Context, parts: list[Part]) -> Fields:
        scope = (tuple(sorted(seen.items())), tuple(sorted(parts)))
        return {Type.EXPIRY: {self.dot: entry}, Type.EXPIRY_SCOPE: {self.dot: scope}}
