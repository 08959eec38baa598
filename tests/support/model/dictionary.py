"""The model: a dictionary and a clock, and the intended differences between the kinds of keyspace.

A key has a list of values, oldest first. The kinds differ only in this:

1. With siblings or a merge function, a put or delete replaces only the values that its context covers. Everywhere else
   it replaces all.
2. With a merge function a reader gets the union of the values, which expires with the last of them.
3. A delete that leaves siblings has a tombstone in leaderless mode, and none in multileader mode. So the resolver `lww`
   finds either nothing or the newest sibling, and a version from before the delete may or may not hold.
4. A new expiry is a new version only in leader mode.
5. Each kind has only the calls of docs/reference/features.md.
"""

from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

SLACK_S = 0.02
"""Nodes round times to milliseconds, and their clocks differ a little."""


class Expiry(NamedTuple):
    """The node has counted a ttl from some moment during the call."""

    earliest: float = inf
    latest: float = inf

    @classmethod
    def between(cls, earliest, latest):
        return cls(earliest - SLACK_S, latest + SLACK_S)


NEVER = Expiry()


@dataclass(eq=False)
class Value:
    """`data` is a set of names, or a number."""

    data: frozenset | int
    expiry: Expiry = NEVER


class Token(NamedTuple):
    """The result of an earlier call that serves as a version, and the values that it stands for."""

    version: object
    values: frozenset[Value]


@dataclass
class Entry:
    values: list[Value] = field(default_factory=list)
    newest: Value | None = None
    """The last write, even if it has expired; None if that was a delete."""
    tokens: list[Token] = field(default_factory=list)


class Dictionary:
    def __init__(self, kind, keys):
        self.keeps_siblings = kind.policy in ("siblings", "transactions", "merge")
        self._has_leader = kind.mode == "leader"
        self._merges = kind.policy == "merge"
        self.entries = {key: Entry() for key in keys}
        self.expired = []
        """The keys and data of the values that have expired."""

    # ── time ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def expiries(self):
        return [value.expiry for entry in self.entries.values() for value in entry.values if value.expiry != NEVER]

    def advance(self, now):
        for key, entry in self.entries.items():
            self.expired += [(key, value.data) for value in entry.values if value.expiry.latest <= now]
            entry.values = [value for value in entry.values if value.expiry.latest > now]

    # ── reads ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def visible(self, key):
        """Return the values that a reader gets."""
        values = self.entries[key].values
        if not self._merges or len(values) <= 1:
            return values
        return [Value(frozenset().union(*(each.data for each in values)), last_expiry(values))]

    def newest_data(self, key):
        """Return what the resolver `lww` may find."""
        entry = self.entries[key]
        if entry.newest is None:
            return [None, *(value.data for value in entry.values[-1:])]
        return [entry.newest.data if entry.newest in entry.values else None]

    def outcomes_of_condition(self, key, token):
        """Return whether a condition may hold, and may fail. A token without values is that of a missing key."""
        entry = self.entries[key]
        present = set(entry.values)
        if not token.values or not present:
            return {not token.values and not present}
        if not present <= token.values:
            return {False}
        is_unchanged = present == token.values and entry.newest is not None
        return {True} if is_unchanged else {True, False}

    # ── writes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, key, value, replaces=None):
        """`replaces` has the values of the context; None stands for all."""
        self.delete(key, replaces)
        self.entries[key].values.append(value)
        self.entries[key].newest = value

    def change_expiry(self, key, visible, expiry):
        if self._has_leader:
            self.put(key, Value(visible.data, expiry))
            return
        for value in self.entries[key].values if self._merges else [visible]:
            value.expiry = expiry

    def delete(self, key, replaces=None):
        entry = self.entries[key]
        is_partial = replaces is not None and self.keeps_siblings
        entry.values = [value for value in entry.values if is_partial and value not in replaces]
        entry.newest = None


def last_expiry(values):
    return Expiry(max(each.expiry.earliest for each in values), max(each.expiry.latest for each in values))
