"""The expiry of a CRDT in the modes leaderless and multileader.

The expiry is a part of the state: a register of the type `Type.EXPIRY` beside the content. So it is merged, repaired
and backed up like any update, and of concurrent changes the newest counts. The state does not change when it expires.
Readers do not find the expired content, and the next write removes it, as a delete does.

An expiry ends only the updates that it has seen, and those that have seen it. So each entry of the register has a scope
(`Type.EXPIRY_SCOPE`), which is the context of its write, and each update repeats the present expiry under its own dot.
An update outside all scopes does not expire, because it may have been made after the expiry. The scope also has the
parts of counters that the write has seen, which count as removed after the expiry (`crdt/counter_resets.py`).

For example, one side of a network partition gives a set an expiry, and the other side adds an element. When the time
has come, the earlier elements are gone, and the new one stays. `ExpiryTimes` makes these decisions for one state:
begin with its `content_at`.

The register maps the dot of each write to an `Expiry`, and the scopes map the same dot to (context, parts). An entry in
the format of releases before 0.6 has no scope, and applies to all updates (`older_expiry.py`).
"""

from functools import reduce
from typing import Final, NamedTuple

from kvstore.clocks.causality import Context, descends, joined
from kvstore.clocks.hybrid_clock import COUNTER_BITS, TIMESTAMP_MAX
from kvstore.core.limits import TTL_MS_MAX
from kvstore.crdt import deltas
from kvstore.crdt.counter_resets import Part, continued_sums
from kvstore.crdt.data_types import EMPTY_STORE, Dot, Leaf
from kvstore.crdt.maps import Fields
from kvstore.crdt.state import EMPTY_EXPIRES, State
from kvstore.crdt.updates import METADATA_TYPES, Type
from kvstore.data_model.edits import Expire

NEVER: Final = TIMESTAMP_MAX >> COUNTER_BITS
"""The time that `persist` assigns. Removing the register instead would lose to any concurrent update."""


class Expiry(NamedTuple):
    """One entry of the register. The times are milliseconds since 1970."""

    timestamp: int
    """When it was assigned."""
    expires: int
    created: int
    """When the key was created, or got its first expiry; 0: unknown. What had expired by then does not return."""


def merged_entry(entries: Leaf) -> Expiry:
    """Return the value of a register that has entries."""
    timestamp, expires, _ = max(entries.values())
    return Expiry(timestamp, expires, max(created for _, _, created in entries.values()))


def time_of(edit: Expire, wall: int) -> int:
    """Return the expiry that an edit assigns."""
    expires = wall + edit.ttl_ms if edit.ttl_ms else edit.expires
    return min(expires, wall + TTL_MS_MAX) or NEVER


class ExpiryTimes:
    """When each update of one state expires."""

    def __init__(self, state: State) -> None:
        self.content = {kind: store for kind, store in state.fields.items() if kind not in METADATA_TYPES}
        """All of it, whether it has expired or not."""
        self._entries = state.fields.get(Type.EXPIRY, EMPTY_STORE)
        self._scopes = state.fields.get(Type.EXPIRY_SCOPE, EMPTY_STORE)
        self._histories = state.fields.get(Type.SUM_HISTORY, EMPTY_STORE)
        self.newest = merged_entry(self._entries) if self._entries else None

        newest_first = sorted(self._entries, key=self._entries.__getitem__, reverse=True)
        self._times = [(self._time_of_entry(dot), self._scope_of(dot, state.seen)) for dot in newest_first]
        self._all_times = self._times_of_content(state.seen)

    def _time_of_entry(self, dot: Dot) -> int:
        assert self.newest is not None, "the register has this entry"
        expires: int = self._entries[dot][1]
        if expires <= self.newest.created:
            # It had expired before the key was created again. `EMPTY_EXPIRES` is a time long ago.
            return EMPTY_EXPIRES
        # A newer expiry can prolong the updates that it has not seen, but it cannot end them earlier.
        return max(expires, self.newest.expires)

    def _scope_of(self, dot: Dot, everything: Context) -> Context:
        return dict(self._scopes[dot][0]) if dot in self._scopes else everything

    def _times_of_content(self, seen: Context) -> set[int]:
        if not (self.content and self._entries):
            return {NEVER} if self.content else set()
        times = {time for time, _ in self._times}
        if len(times) == 1 and descends(reduce(joined, (scope for _, scope in self._times)), seen):
            return times  # the usual case, which saves a pass over a large set
        return set(map(self.of, set(deltas.dots_in(self.content))))

    def of(self, dot: Dot) -> int:
        """Return when an update expires. The newest entry that has it in its scope decides."""
        if dot in self._entries and self._time_of_entry(dot) == EMPTY_EXPIRES:
            return EMPTY_EXPIRES
        actor, counter = dot
        return next((time for time, scope in self._times if scope.get(actor, 0) >= counter), NEVER)

    @property
    def last(self) -> int:
        """The time from which readers find nothing."""
        return max(self._all_times, default=EMPTY_EXPIRES)

    def next_after(self, wall: int) -> int:
        """Return when more of the content expires. That may be only the earlier additions within a sum."""
        times = set(self._all_times)
        if self.last > wall and (parts := self._seen_parts()):
            continued = continued_sums(self._histories)
            times.update(self.of(part.dot) for part in parts if (part.actor, part.first) in continued)
        return min((time for time in times if time > wall), default=NEVER)

    def content_at(self, wall: int) -> Fields:
        """Return the content that has not expired."""
        wall = max(wall, EMPTY_EXPIRES)
        if self.last <= wall:
            return {}
        if min(self._all_times) > wall:
            return self.content
        return deltas.filtered(self.content, lambda dot: self.of(dot) > wall)

    def expired_parts(self, wall: int) -> list[Part]:
        """Return the parts of counters that an expiry has seen, and has ended by this time."""
        return [part for part in self._seen_parts() if self.of(part.dot) <= wall]

    def _seen_parts(self) -> list[Part]:
        return [Part(*each) for _, parts in self._scopes.values() for each in parts]

    def repeated(self, dot: Dot, seen: Context) -> Fields:
        """Return the register and its scopes after an update that keeps the newest expiry."""
        assert self.newest is not None, "there is an expiry to keep"
        after = assigned(self.newest, dot, seen, [])

        # The assignment itself stays if it has parts. To repeat those would make each delta as large as the map.
        for other, (scope, parts) in self._scopes.items():
            # `[:2]` compares `timestamp` and `expires`. The merged entry may have another `created`.
            if parts and self._entries.get(other, ())[:2] == self.newest[:2]:
                after[Type.EXPIRY][other] = self._entries[other]
                after[Type.EXPIRY_SCOPE][other] = (scope, parts)
        return after


def assigned(entry: Expiry, dot: Dot, seen: Context, parts: list[Part]) -> Fields:
    """Return a register with this one entry, and its scope."""
    scope = (tuple(sorted(seen.items())), tuple(sorted(parts)))
    return {Type.EXPIRY: {dot: entry}, Type.EXPIRY_SCOPE: {dot: scope}}
