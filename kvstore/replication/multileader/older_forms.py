"""Converts records and change sets for the backups and offline leaders of older releases.

A record keeps what readers find in it, and its last expiry. A change set loses the metadata that the reader lacks, so
the reader merges concurrent writes by the rules of its own release. All dots stay, so that the writes of an offline
leader apply to the originals.

`level` is the newest format level that the reader knows (`needed_levels.py`). `merges` says that the values are CRDTs.
All functions raise Corruption.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvstore.clocks import causality, encoding
from kvstore.clocks.causality import Context, Versions, covers
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.format_levels import Feature
from kvstore.crdt import counter_resets, deltas
from kvstore.crdt.data_types import EMPTY_STORE, Dot
from kvstore.crdt.maps import NEVER, Fields
from kvstore.crdt.state import EMPTY_EXPIRES, State, encode, merge_states
from kvstore.crdt.updates import Type
from kvstore.replication.crdt import causal_records
from kvstore.replication.crdt.expiry import Deadlines, Expiry, Run
from kvstore.replication.crdt.older_expiry import Entry
from kvstore.replication.multileader.change_sets import (
    Change,
    ChangeSet,
    Record,
    RecordTable,
    decode_change_set,
    encode_change_set,
)
from kvstore.replication.multileader.needed_levels import level_of_change_set, level_of_record

_LOWEST_LEVEL: Final = Feature.CRDT_EDITS.level
"""No earlier form has the expiry of a CRDT. The backups of version 0.5 read this level, although they announce 3."""


class _ConvertedChangeSet(ChangeSet, frozen=True):
    """An offline leader forwards the bytes that it has received. The further field shows that they are no original."""

    is_converted: bool = True


_CONVERTED_HEADER: Final = encode_change_set(_ConvertedChangeSet(0, 0, 0, {}, []))[:1]
"""The first byte of an array has its length."""


def is_converted(change_set: bytes) -> bool:
    return change_set.startswith(_CONVERTED_HEADER)


def needs_conversion(level: int) -> bool:
    return not Feature.CRDT_DEADLINES.is_at(level)  # later levels have the same records


def _can_read(level: int, needed: int) -> bool:
    return needed <= max(level, _LOWEST_LEVEL)


def _known_types(level: int, fields: Fields) -> Fields:
    return {kind: store for kind, store in fields.items() if _can_read(level, causal_records.level_of({kind: store}))}


def _deadlines_in(fields: Fields) -> dict[Dot, int]:
    """Return the deadlines in the forms of level 7. The reader gets an entry under each of their dots."""
    of_runs = {dot: Run(*each).deadline for dot, each in fields.get(Type.RUN, EMPTY_STORE).items()}
    assigned = {dot: Expiry(*each).deadline for dot, each in fields.get(Type.DEADLINE, EMPTY_STORE).items()}
    return {dot: deadline for dot, deadline in of_runs.items() if deadline != NEVER} | assigned


def _before_end(deadlines: Deadlines, wall: int) -> int:
    """A value that has expired as a whole keeps its content, because a renewal may be in transit."""
    return min(wall, deadlines.last - 1)


def _joined(one: Fields, other: Fields) -> Fields:
    return deltas.changed(one, deltas.Delta(removed={}, added=other))


# ── records ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def records_for(level: int, records: list[Record], wall: int, *, merges: bool) -> list[Record]:
    """Return leaderless or multi-leader records as this reader needs them."""
    if not needs_conversion(level):
        return records
    return [(key, _record_for(level, record, wall, merges=merges)) for key, record in records]


def _record_for(level: int, record: bytes, wall: int, *, merges: bool) -> bytes:
    if _can_read(level, level_of_record(record, merges=merges)):
        return record

    known = encoding.decode(record)
    if merges:
        # The metadata of one sibling applies to the others, too. So each gets the merged value.
        state = _older_state(level, merge_states(known), wall)
        value = encode(state)
        expires = EMPTY_EXPIRES if state.is_empty else causal_records.stored_expiry(state)
        siblings = (replace(each, value=value, expires=expires) for each in known.siblings)
    else:
        siblings = (replace(each, renewed=0) for each in known.siblings)
    return encoding.encode(Versions(known.context, tuple(siblings)))


def _older_state(level: int, state: State, wall: int) -> State:
    """Return the visible content, with one expiry for all of it."""
    deadlines = Deadlines(state)
    wall = _before_end(deadlines, wall)
    passed = deadlines.passed_at(wall)

    if Feature.CRDT_RESETS.is_at(level):  # the reader subtracts resets itself, also from later additions
        content = deadlines.content_without(passed)
        metadata = {kind: store for kind, store in state.fields.items() if kind in (Type.SUM_HISTORY, Type.RESET)}
    else:
        content, _ = causal_records.content_at(state, wall)
        metadata = {}

    if content and deadlines.last != NEVER:
        # Any assignment overrules the timestamp 0. `created` keeps a renewal from reviving what had expired.
        entry = Entry(timestamp=0, expires=deadlines.last, created=max(passed, default=0))
        dots = [*state.fields.get(Type.EXPIRY, ()), *_deadlines_in(state.fields)]
        metadata[Type.EXPIRY] = dict.fromkeys(dots, entry)
    return State(state.seen, {**content, **metadata})


# ── change sets ──────────────────────────────────────────────────────────────────────────────────────────────────────


class _Present(NamedTuple):
    """The CRDT of a key in the table."""

    fields: Fields
    expired: Fields
    last_deadline: int


class ChangeSetConverter:
    """Converts change sets in their order, while their table does not change. `now` is the clock of its leader."""

    def __init__(self, level: int, table: RecordTable, now: Timestamp, *, merges: bool) -> None:
        self._level = level
        self._table = table
        self._now = now
        self._merges = merges
        self._present: dict[bytes, _Present] = {}

    def convert(self, data: bytes, applied: Context | None = None) -> bytes:
        """`applied` is the reader's vector after the change set; None if it also gets writes from elsewhere."""
        if not needs_conversion(self._level) or _can_read(self._level, level_of_change_set(data, merges=self._merges)):
            return data

        original = decode_change_set(data)
        changes: list[Change] = []
        for change in original.changes:
            if self._merges:
                changes.append(self._older_change(change, applied))
            else:
                changes += self._renewal_as_puts(change) if change.renewed else [change]

        # The reader checks the number of writes. `left_out` is negative if a renewal has become several puts.
        left_out = original.left_out + len(original.changes) - len(changes)
        return encode_change_set(
            _ConvertedChangeSet(original.origin, original.first, original.last, original.needs, changes, left_out)
        )

    def _renewal_as_puts(self, renewal: Change) -> Iterable[Change]:
        """Write each value again under its own dot, unless it was replaced. The timestamp makes it the last writer."""
        dots = {each.dot for each in renewal.renewed}
        for present in self._table.known(renewal.key).siblings:
            if present.dot in dots and present.value is not None:
                yield Change(renewal.key, replace(present, timestamp=renewal.sibling.timestamp, renewed=0))

    def _older_change(self, change: Change, applied: Context | None) -> Change:
        is_first = change.key not in self._present
        if is_first:
            self._present[change.key] = self._read(change.key)
        present = self._present[change.key]

        delta = deltas.decode(change.sibling.value or b"")
        delta = self._with_register(delta, present, change.sibling.timestamp)
        if not Feature.CRDT_RESETS.is_at(self._level):
            delta = _with_resets_subtracted(delta, present.fields, applied)

        # The reader has one expiry for the whole value, so it cannot hide a part.
        removed = _joined(delta.removed, present.expired) if is_first else delta.removed
        added = deltas.without(delta.added, present.expired)

        older = deltas.Delta(_known_types(self._level, removed), _known_types(self._level, added))
        return Change(change.key, replace(change.sibling, value=deltas.encode(older)))

    def _read(self, key: bytes) -> _Present:
        state = merge_states(self._table.known(key))
        deadlines = Deadlines(state)
        visible = deadlines.content_without(deadlines.passed_at(_before_end(deadlines, wall_of(self._now))))
        return _Present(state.fields, deltas.without(deadlines.content, visible), deadlines.last)

    def _with_register(self, delta: deltas.Delta, present: _Present, timestamp: int) -> deltas.Delta:
        """Express the deadlines of level 7 as entries of the older register."""
        in_table = _deadlines_in(present.fields)
        removed = list(_deadlines_in(delta.removed))
        added = {}
        for dot, deadline in _deadlines_in(delta.added).items():
            # The table has the result of concurrent changes. Other entries serve restores to earlier instants.
            added[dot] = (
                Entry(self._now, present.last_deadline, 0) if dot in in_table else Entry(timestamp, deadline, 0)
            )
        if present.last_deadline == NEVER:
            removed += in_table

        return deltas.Delta(
            _joined(delta.removed, {Type.EXPIRY: dict.fromkeys(removed, Entry(0, NEVER, 0))}),
            _joined(delta.added, {Type.EXPIRY: added}),
        )


def _with_resets_subtracted(delta: deltas.Delta, present: Fields, applied: Context | None) -> deltas.Delta:
    """Subtract the removed additions from the sums of a write."""

    def is_applied(dot: Dot) -> bool:
        return applied is None or covers(applied, causality.Dot(*dot))

    removed, added = delta
    if applied is not None and Type.RESET in added:
        # A reset also lowers the sums that the reader has already, so it gets those again.
        histories = present.get(Type.SUM_HISTORY, EMPTY_STORE)
        counters = {kind: store for kind, store in present.items() if kind != Type.EXPIRY}
        sums = deltas.filtered(counters, lambda dot: dot in histories and is_applied(dot))
        removed = _joined(removed, sums)
        added = _joined(added, sums)

    resets = {dot: each for dot, each in present.get(Type.RESET, EMPTY_STORE).items() if is_applied(dot)}
    parts = counter_resets.removed_parts(resets)
    return deltas.Delta(removed, counter_resets.subtracted(added, added.get(Type.SUM_HISTORY, EMPTY_STORE), parts))
