"""The indexes of documents that a replica derives from its own records, in memory.

A query brings its index (`indexing/entry_pages.py`). A replica that lacks it derives one slice of its records for each
request, and answers `BUILDING` until it has all. From then on `CausalState.put` keeps the index in step. So whatever
brings a record, such as a write, a repair or a move, also brings its entries, and nothing else has to know of them.

An index may list too much, because the reader checks each document. It must list every value that a reader of this
replica may get: each sibling, or what the merge function makes of them. Any index may be dropped at any time.
For a leaderless merge function, it also has a summary of the siblings, by which a quorum finds where it disagrees.
"""

import re
from collections.abc import Iterable, Sequence
from itertools import islice, takewhile
from typing import Final, NamedTuple, Protocol

import msgspec

from kvstore.clocks.causality import Sibling
from kvstore.clocks.encoding import decode, visible_at
from kvstore.clocks.hybrid_clock import HybridClock
from kvstore.core.claims import DOCUMENTS
from kvstore.core.errors import Corruption, InvalidRequest, Overloaded
from kvstore.core.ids import Instant, KeyspaceId, Millis, NodeId
from kvstore.core.ranges import KeyRange, is_within
from kvstore.core.text_format import quoted
from kvstore.crdt.merge_functions.merger import Merger
from kvstore.indexing.entry_pages import BUILDING, UNLISTED, EntryRange
from kvstore.indexing.index_format import ENTRIES_MAX, Document, Index, parsed
from kvstore.node.causal.sorted_pairs import SortedPairs
from kvstore.replication.summaries import Summary, element_of
from kvstore.replication.table_scans import EntryPage, LoadingTable, PageReader

SLICE_EFFORT: Final = 1_000
"""The records and entries that a node derives for the requests of one step, in about 10 ms."""
SLICE_RECORDS: Final = SLICE_EFFORT // 2
SLICE_BYTES: Final = 1 << 20
WRITE_EFFORT: Final = 32
"""What each write may derive besides that. Otherwise ordinary writes would leave queries ever more to do."""
DUE: Final = 1
"""Stands for the expiry of a record that a write had no time to derive. The next query derives it before it answers."""
EXPIRY_MARGIN_MS: Final = 120_000
"""Entries outlive their value by this time, because the clock of the read's coordinator decides on its expiry."""
UNLISTED_MAX: Final = 100
"""The documents without entries that an index of a replica may have. Every query reads them."""
INDEXES_MAX: Final = 64
"""The indexes of one collection in a replica. Each write of a document changes them all."""
IN_USE_MS: Final = 60_000
"""An index that was used within this time does not give way to another. Neither would ever be complete."""
REFUSED_MS: Final = 1_000
"""An index that did not fit is refused for this time, because the same query may still reach further partitions."""
IDLE_MS: Final = 24 * 3_600_000
"""An index that was not used for this time is dropped. No node learns of `drop_index`."""
INDEX_BYTES: Final = 2 << 10
DOCUMENT_BYTES: Final = 200
ENTRY_BYTES: Final = 120
"""The memory that an index, a document in it, an entry, an expiry or an element takes besides its content."""
_DOCUMENTS: Final = re.compile(DOCUMENTS)


class Table(PageReader, LoadingTable, Protocol):
    def record(self, key: bytes) -> bytes: ...


class _Values(NamedTuple):
    """What readers may get of one record."""

    documents: list[Document] | None
    """None if that is not known."""
    changes_at: int = 0
    """The time of the next expiry; 0: there is none."""
    siblings: Sequence[Sibling] = ()


class _Listed(NamedTuple):
    """What an index has for one key."""

    entries: tuple[bytes, ...]
    changes_at: int
    element: int
    """What the summary has for it; 0: nothing."""


class DerivedIndex:
    """One index of the records in one range of one replica."""

    def __init__(self, index: Index, keyspace: KeyspaceId, owner: "_ByCollection", name: "_Name") -> None:
        self.index = index
        self.keys = keys = name[0]
        self.full_name = (keyspace, name)
        """It is the same in all partitions of the keyspace."""
        self._owner = owner
        self._name = name
        self.used_at = Millis(0)
        self._size_bytes = INDEX_BYTES + 2 * len(name[1])
        """Without the summary."""

        self.unread: bytes | None = keys.start
        """The first key that the build has not reached; None: it is complete."""
        self.entries = SortedPairs[bytes]()
        self.expiries = SortedPairs[int]()
        self.expired_until = 0
        """The latest time at which a value was left out because of its expiry."""
        self._by_key: dict[bytes, _Listed] = {}
        self._summary = Summary() if name[2] else None

    @property
    def size_bytes(self) -> int:
        return self._size_bytes + (self._summary.size_bytes if self._summary else 0)

    def covers(self, key: bytes) -> bool:
        return key in self.keys and (self.unread is None or key < self.unread)

    def replace(self, key: bytes, values: _Values) -> int:
        """Replace the entries of a key, and return the number that this has computed."""
        if (old := self._by_key.pop(key, None)) is not None:
            self._size_bytes -= _size_of(key, old)
            self._toggle(old)
            for entry in old.entries:
                self.entries.remove((entry, key))
            if old.changes_at:
                self.expiries.remove((old.changes_at, key))

        new = _Listed(
            self._entries_of(key, values.documents), values.changes_at, self._element_of(key, values.siblings)
        )
        if new.entries or new.changes_at or new.element:
            self._by_key[key] = new
            self._size_bytes += _size_of(key, new)
            self._toggle(new)
            for entry in new.entries:
                self.entries.add((entry, key))
            if new.changes_at:
                self.expiries.add((new.changes_at, key))
        return len(new.entries) if new.entries != (UNLISTED,) else ENTRIES_MAX

    def _element_of(self, key: bytes, siblings: Sequence[Sibling]) -> int:
        """Replicas whose values have the same dots and expiries merge them alike, whatever else their records have."""
        if self._summary is None or not siblings:
            return 0
        state = msgspec.msgpack.encode([(each.actor, each.counter, each.expires, each.value) for each in siblings])
        return element_of(key.removeprefix(self.keys.start), state)

    def _toggle(self, listed: _Listed) -> None:
        if self._summary is not None and listed.element:
            self._summary.toggle(listed.element)

    def _entries_of(self, key: bytes, documents: list[Document] | None) -> tuple[bytes, ...]:
        """A write cannot be refused for an index that its replica may not know. So it is listed in every page."""
        if documents is None:
            return (UNLISTED,)

        kept = self.index.sorted_bytes + 1  # a long value would be copied for each of its combinations
        entries: set[bytes] = set()
        for document in documents:
            try:
                combinations = self.index.combinations(document)
            except RecursionError:
                return (UNLISTED,)
            if len(entries) + len(combinations) > ENTRIES_MAX:
                return (UNLISTED,)
            for terms in combinations:
                entries.add(self.index.entry_name(tuple(term[:kept] for term in terms), key[len(self.keys.start) :]))
        return tuple(entries)

    def page(self, wanted: EntryRange, limit: int) -> EntryPage:
        """Return the unlisted documents and the first entries, and the entry that follows. Raises InvalidRequest."""
        first = islice(self.entries.starting_at(UNLISTED), UNLISTED_MAX + 1)
        unlisted = list(takewhile(lambda pair: pair[0] == UNLISTED, first))
        if len(unlisted) > UNLISTED_MAX:
            raise InvalidRequest(
                f"the index of {self.index.field!r} cannot list more than {UNLISTED_MAX} documents of a partition, "
                f"such as {quoted(unlisted[0][1])}, that have over {ENTRIES_MAX:,} entries or siblings that fail to "
                "merge: replace or delete them"
            )

        following = islice(self.entries.starting_at(max(wanted.start, BUILDING)), limit + 1)
        found = list(takewhile(lambda pair: is_within(pair[0], b"", wanted.end), following))
        upto = found[limit][0] if len(found) > limit else b""
        return EntryPage(unlisted + found[:limit], upto, self._summary and self._summary.copy())

    def leave_replica(self) -> None:
        beside = self._owner[self.keys.start]
        del beside[self._name]
        if not beside:
            del self._owner[self.keys.start]


_Name = tuple[KeyRange, bytes, bool]
"""The range, the definition, and whether the index has a summary."""
_ByCollection = dict[bytes, dict[_Name, DerivedIndex]]
"""The indexes of a replica, by what the keys of their documents begin with."""


def _size_of(key: bytes, listed: _Listed) -> int:
    pairs = len(listed.entries) + bool(listed.changes_at) + bool(listed.element)
    content_bytes = len(key) + sum(map(len, listed.entries)) + listed.element.bit_length() // 8
    return DOCUMENT_BYTES + ENTRY_BYTES * pairs + content_bytes


def _effort_of(record: bytes) -> int:
    """Return the effort of a record in one index, without its entries."""
    return 1 + len(record) * SLICE_EFFORT // SLICE_BYTES


class IndexMemory:
    """Keeps the indexes of all replicas of a node within one limit, and their builds within a part of each step."""

    def __init__(self, me: NodeId, bytes_max: int) -> None:
        self.me = me
        self.bytes_max = bytes_max
        self.size_bytes = 0
        self._sizes: dict[DerivedIndex, int] = {}
        """In the order of their last use."""
        self._refused_until: dict[tuple[KeyspaceId, _Name], int] = {}
        self._effort = 0
        self._effort_at = Millis(0)

    def has_time(self, now: Millis) -> bool:
        """Return whether the step at this time may derive more. A query asks all partitions at once."""
        if now != self._effort_at:
            self._effort_at, self._effort = now, 0
        return self._effort < SLICE_EFFORT

    def spend(self, effort: int) -> None:
        self._effort += effort

    def has(self, index: DerivedIndex) -> bool:
        return index in self._sizes

    def on_used(self, index: DerivedIndex, now: Millis) -> None:
        index.used_at = now
        self._sizes[index] = self._sizes.pop(index, 0)

    def keeps(self, index: DerivedIndex, now: Millis) -> bool:
        """Count the present size of an index, and drop others or itself as necessary. Return whether it stays."""
        self.size_bytes += index.size_bytes - self._sizes[index]
        self._sizes[index] = index.size_bytes
        if now < self._refused_until.get(index.full_name, 0):
            self.drop(index)

        while index in self._sizes:
            oldest = next(iter(self._sizes))
            is_full = self.size_bytes > self.bytes_max
            if now - oldest.used_at >= (IN_USE_MS if is_full else IDLE_MS):
                self.drop(oldest)
            elif is_full:
                self._refuse(index, now)
            else:
                return True
        return False

    def _refuse(self, index: DerivedIndex, now: Millis) -> None:
        """Drop an index in all partitions. The others would keep their memory, although a query needs them all."""
        self._refused_until = {name: until for name, until in self._refused_until.items() if now < until}
        self._refused_until[index.full_name] = now + REFUSED_MS
        for other in [each for each in self._sizes if each.full_name == index.full_name]:
            self.drop(other)

    def drop(self, index: DerivedIndex) -> None:
        self.size_bytes -= self._sizes.pop(index)
        index.leave_replica()


class DerivedIndexes:
    """The indexes of one replica."""

    def __init__(self, memory: IndexMemory, keyspace: KeyspaceId, clock: HybridClock, merger: Merger | None) -> None:
        self._memory = memory
        self._keyspace = keyspace
        self._clock = clock
        self._merger = merger
        self.by_collection: _ByCollection = {}
        self.now = Instant(Millis(0), Millis(0))
        """The time of the replica's present step."""

    def use_merger(self, merger: Merger | None) -> None:
        """Handle that the keyspace may have another merge function."""
        if merger is not self._merger:
            self._merger = merger
            self.drop_all()

    def drop_all(self) -> None:
        for index in [each for beside in self.by_collection.values() for each in beside.values()]:
            self._memory.drop(index)

    def on_change(self, key: bytes, record: bytes) -> None:
        """Handle the new record of a key; b"" if it has none."""
        collections = (self.by_collection.get(key[: found.end()], {}) for found in _DOCUMENTS.finditer(key))
        indexes = [index for beside in collections for index in beside.values() if index.covers(key)]
        if not indexes:
            return

        values: _Values | None = None
        allowance = WRITE_EFFORT
        for index in indexes:
            if not self._memory.has_time(self.now.monotonic):
                index.replace(key, _Values([], changes_at=DUE))
                continue
            values = values or self._values_of(record, indexes)
            effort = _effort_of(record) + index.replace(key, values)
            self._memory.spend(max(effort - allowance, 0))
            allowance = max(allowance - effort, 0)

        for index in indexes:
            if self._memory.has(index):  # another may just have taken its room
                self._memory.keeps(index, self.now.monotonic)

    def page(self, table: Table, keys: KeyRange, request: bytes, limit: int, summarises: bool) -> EntryPage:
        """Return entries and the one up to which they are complete. Raises Corruption or InvalidRequest."""
        wanted = EntryRange.decode(request)
        index = self._index_for(keys, wanted.index, summarises)
        try:
            is_complete = self._build_some(table, index) and self._expire_some(table, index)
        finally:
            is_kept = self._memory.keeps(index, self.now.monotonic)

        if not is_kept:
            raise InvalidRequest(
                f"the index of {index.index.field!r} does not fit into the {self._memory.bytes_max:,} bytes that "
                f"{self._memory.me} has for indexes: raise limits.index_bytes_max, or use fewer indexes"
            )
        return index.page(wanted, limit) if is_complete else EntryPage([], BUILDING)

    def _index_for(self, keys: KeyRange, definition: Index, summarises: bool) -> DerivedIndex:
        name = (keys, msgspec.json.encode(definition), summarises)
        index = self.by_collection.get(keys.start, {}).get(name)
        if index is not None and self._expiry_time() < index.expired_until:  # the clock went back, so values return
            self._memory.drop(index)
            index = None

        if index is None:
            self._make_room(keys)
            index = DerivedIndex(definition, self._keyspace, self.by_collection, name)
            self.by_collection.setdefault(keys.start, {})[name] = index
        self._memory.on_used(index, self.now.monotonic)
        return index

    def _make_room(self, keys: KeyRange) -> None:
        """Let a collection have one more index. Raises InvalidRequest."""
        beside = self.by_collection.get(keys.start, {}).values()
        if len(beside) < INDEXES_MAX:
            return

        oldest = min(beside, key=lambda index: index.used_at)
        if self.now.monotonic - oldest.used_at < IN_USE_MS:
            raise InvalidRequest(
                f"a collection without a leader can have {INDEXES_MAX} indexes in use within a minute, and "
                f"{quoted(keys.start.removesuffix(DOCUMENTS))} has that many: use fewer indexes"
            )
        self._memory.drop(oldest)

    def _build_some(self, table: Table, index: DerivedIndex) -> bool:
        """Derive the next slice of the records. Return whether the index has all."""
        if index.unread is None or not self._memory.has_time(self.now.monotonic):
            return index.unread is None

        if table.is_page_loaded(self, index.unread, SLICE_RECORDS, SLICE_BYTES):
            records, upto = table.page(index.unread, index.keys.end, SLICE_RECORDS, SLICE_BYTES)
            index.unread = self._derive(index, records) or upto or None
        return index.unread is None

    def _expire_some(self, table: Table, index: DerivedIndex) -> bool:
        """Derive some records again that are `DUE` or have an expired value. Return whether no more are left."""
        now = max(self._expiry_time(), DUE)
        due = takewhile(lambda pair: pair[0] <= now, index.expiries.starting_at(0))
        keys = [key for _, key in islice(due, SLICE_RECORDS)]
        if not keys:
            return True
        if not table.are_loaded(self, keys):
            return False
        return self._derive(index, ((key, table.record(key)) for key in keys)) is None and len(keys) < SLICE_RECORDS

    def _derive(self, index: DerivedIndex, records: Iterable[tuple[bytes, bytes]]) -> bytes | None:
        """Derive the entries of records while the step has time. Return the first key that is left, if any."""
        for key, record in records:
            if not self._memory.has_time(self.now.monotonic):
                return key
            self._memory.spend(_effort_of(record) + index.replace(key, self._values_of(record, [index])))
        return None

    def _expiry_time(self) -> Millis:
        """A merged value changes when a part expires, so its entries must follow at once."""
        return Millis(self._clock.expiry_time(self.now.wall) - (0 if self._merger else EXPIRY_MARGIN_MS))

    def _values_of(self, record: bytes, indexes: list[DerivedIndex]) -> _Values:
        if not record:
            return _Values([])

        now = self._expiry_time()
        try:
            present = [each for each in decode(record).siblings if each.value is not None]
        except Corruption:
            return _Values(None)  # the read of its key reports the damage

        if expired_at := max((each.expires for each in present if each.has_expired(now)), default=0):
            present = [each for each in present if not each.has_expired(now)]
            for index in indexes:
                index.expired_until = max(index.expired_until, expired_at)
        changes_at = min((each.expires for each in present if each.expires), default=0)

        values = {each.value for each in present}
        if self._merger is not None and len(present) > 1:
            try:
                values = set(decode(self._merger.merge_for_reader(visible_at(record, now), now)).values)
            except Overloaded:
                return _Values(None, changes_at, present)
            if len(values) > 1:  # the function has failed, and a reader may find it with a larger budget
                return _Values(None, changes_at, present)
        documents = [document for document in map(parsed, values) if document is not None]
        return _Values(documents, changes_at, present)
