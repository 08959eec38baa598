"""The keys of a mirror, their expiry times, and the changes that the application has not read. No I/O and no clock.

A mirror (`mirror.py`) is a local copy of some keys that a watch keeps current. After a gap in the events it loads a new
snapshot. `wall` is the local time in seconds since 1970.
"""

from collections import deque
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple, NoReturn

from kvstore.client.arguments.siblings import Way
from kvstore.client.foundation.visible_records import PartlyExpiringSibling
from kvstore.client.values.codecs import Codec, unreadable_value
from kvstore.client.values.records import Record, Sibling, conflict_error
from kvstore.client.values.results import EventKind
from kvstore.clocks.versions import CausalVersion, Version
from kvstore.core.errors import CodecError

UNREAD_CHANGES_MIN: Final = 256
"""Number of unread changes above which those of the same key are combined."""


@dataclass(frozen=True, slots=True)
class Change[V]:
    """A change of a mirror."""

    kind: EventKind
    """PUT, DELETE or EXPIRE."""
    key: bytes
    value: V | None
    """The new value; None if the key is gone."""
    previous: V | None
    """The last value that could be read before; None if the key is new."""


@dataclass(frozen=True, slots=True)
class Unreadable:
    """Stands for the value of a key for which `get` raises an error."""

    siblings: tuple[bytes, ...]
    error: Exception = field(compare=False)
    last_readable: bytes | None = field(compare=False)

    def raise_error(self) -> NoReturn:
        raise self.error.with_traceback(None)  # the traceback would grow with each read


_Content = bytes | Unreadable | None
"""An encoded value; None if the key does not exist."""


class _UnreadChange(NamedTuple):
    """A change with encoded values, which can be compared whatever the codec returns."""

    kind: EventKind
    key: bytes
    data: _Content
    previous: _Content


class MirrorState[V]:
    """Takes records with encoded values, and keeps the decoded value of the latest ones."""

    def __init__(self, codec: Codec[V], resolver: Way) -> None:
        self._codec = codec
        self._resolver = resolver
        self.has_ordered_versions = True
        """False with several leaders, where the version of an event need not cover the values that it has replaced."""
        self.values: dict[bytes, V | Unreadable] = {}
        self.records: dict[bytes, Record[bytes]] = {}
        self._encoded: dict[bytes, bytes | Unreadable] = {}
        self._unconfirmed: set[bytes] = set()
        """The keys from before a gap that the new snapshot has not returned yet."""
        self._expiries: list[tuple[float, bytes]] = []
        """A heap of expiry times and keys. Entries of replaced records stay until it is rebuilt."""
        self.unread: deque[_UnreadChange] = deque()
        self._unread_max = UNREAD_CHANGES_MIN

    def begin_snapshot(self) -> None:
        self._unconfirmed = set(self.records)

    def end_snapshot(self, wall: float) -> None:
        """Remove the keys that were deleted during the gap. Those that are due by `wall` are left to `expire`."""
        for key in sorted(self._unconfirmed):
            if not self._has_expired(key, wall):
                self.apply(Record(key, False, None, None))

    @property
    def has_unconfirmed_keys(self) -> bool:
        """Whether it has keys that the latest snapshot has not returned."""
        return bool(self._unconfirmed)

    def apply(self, record: Record[bytes], wall: float = 0) -> None:
        """Store a record from the watch, unless a later one is known. After a gap, versions may have begun again."""
        held = self.records.get(record.key) if self.has_ordered_versions else None
        if held is None or record.key in self._unconfirmed or not _is_older(record.version, held.version):
            self._unconfirmed.discard(record.key)
            # A multi-leader keyspace reports the removal of an expired value as a delete.
            is_expiry = not record.exists and self._has_expired(record.key, wall)
            self._store(record, EventKind.EXPIRE if is_expiry else EventKind.DELETE)

    def _has_expired(self, key: bytes, wall: float) -> bool:
        held = self.records.get(key)
        return held is not None and not any(_outlives(each, wall) for each in held.siblings)

    def _store(self, record: Record[bytes], removal: EventKind) -> None:
        """Replace a record, and queue a change if its value differs. `removal` is the kind if the value is gone."""
        key = record.key
        if record.exists:
            self.records[key] = record
            self._schedule_expiry(record)
        else:
            self.records.pop(key, None)

        previous = self._encoded.get(key)
        data: _Content
        try:
            data = self._resolved(record)
            if data is not None and data != previous:
                self.values[key] = self._codec.decode(data)
                self._encoded[key] = data
        except Exception as error:  # the application's codec or resolver may raise any
            siblings = tuple(each.value for each in record.siblings)
            data = Unreadable(siblings, _error_of_read(key, error), _last_readable(previous))
            self.values[key] = self._encoded[key] = data

        if data is None:
            self.values.pop(key, None)
            self._encoded.pop(key, None)
        if data != previous:
            self._add_change(_UnreadChange(removal if data is None else EventKind.PUT, key, data, previous))

    def _resolved(self, record: Record[bytes]) -> bytes | None:
        """Return the encoded value. Raises ConflictError, and the errors of the codec and the resolver."""
        siblings = record.concurrent
        if self._resolver is None and record.has_conflict:
            raise conflict_error(record.decoded(self._codec.decode, record.key))
        if callable(self._resolver) and len(siblings) > 1:
            return self._codec.encode(self._resolver(record.key, [self._codec.decode(each.value) for each in siblings]))
        return record.content

    # --- expiry -------------------------------------------------------------------------------------------------------

    def _schedule_expiry(self, record: Record[bytes]) -> None:
        if expiry := _first_expiry(record):
            heappush(self._expiries, (expiry, record.key))
        if len(self._expiries) > 2 * len(self.records):
            self._expiries = [(expiry, key) for key, each in self.records.items() if (expiry := _first_expiry(each))]
            heapify(self._expiries)

    def is_due(self, key: bytes, wall: float) -> bool:
        """Return whether a key has a value whose expiry time has come."""
        record = self.records.get(key)
        return record is not None and 0 < _first_expiry(record) <= wall

    def pop_due(self, wall: float, limit: int) -> list[Record[bytes]]:
        """Return records with a value whose expiry time has come. Each must be passed to `expire` or `postpone`."""
        due: dict[bytes, Record[bytes]] = {}
        while self._expiries and self._expiries[0][0] <= wall and len(due) < limit:
            expiry, key = heappop(self._expiries)
            if key in self.records and _first_expiry(self.records[key]) == expiry:
                due[key] = self.records[key]
        return list(due.values())

    def postpone(self, due: Record[bytes]) -> None:
        """Keep a due record, and let `pop_due` return it again."""
        if self.records.get(due.key) is due:
            self._schedule_expiry(due)

    def expire(self, due: Record[bytes], read: Record[bytes] | None, wall: float) -> None:
        """Replace a due record by what the cluster has returned for it. Without such an answer, the clock decides.

        A value of which only a part has expired then stays due, so it is read again.
        """
        if self.records.get(due.key) is not due:
            return

        if read is None or _is_older(read.version, due.version):
            left = tuple(each for each in due.concurrent if _outlives(each, wall))
            newest = left[-1].value if left else None
            agree = all(each.value == newest for each in left)
            read = Record(due.key, bool(left), newest, due.version, concurrent=left, siblings_agree=agree)
        if not read.exists:
            self._unconfirmed.discard(due.key)
        self._store(read, EventKind.EXPIRE)

    # --- changes ------------------------------------------------------------------------------------------------------

    def _add_change(self, change: _UnreadChange) -> None:
        if len(self.unread) >= self._unread_max:
            combined: dict[bytes, _UnreadChange] = {}
            for each in self.unread:
                combined[each.key] = each._replace(previous=combined.pop(each.key, each).previous)
            self.unread = deque(each for each in combined.values() if each.data != each.previous)
            self._unread_max = UNREAD_CHANGES_MIN + 2 * len(self.unread)
        self.unread.append(change)

    def pop_change(self) -> Change[V]:
        """Remove the oldest change and return it. Raises the error of a value that has become unreadable."""
        change = self.unread.popleft()
        if isinstance(change.data, Unreadable):
            change.data.raise_error()

        previous = _last_readable(change.previous)
        return Change(change.kind, change.key, self._decoded(change.data), self._decoded(previous))

    def _decoded(self, data: bytes | None) -> V | None:
        return None if data is None else self._codec.decode(data)


def _last_readable(content: _Content) -> bytes | None:
    return content.last_readable if isinstance(content, Unreadable) else content


def _error_of_read(key: bytes, error: Exception) -> Exception:
    """Return the error that reading a key raises. In a mapping, a KeyError would mean that the key does not exist."""
    if not isinstance(error, CodecError | KeyError):
        return error
    named = unreadable_value(key, error if isinstance(error, CodecError) else CodecError(repr(error)))
    named.__cause__ = error
    return named


def _outlives(sibling: Sibling[bytes], wall: float) -> bool:
    return sibling.expires is None or sibling.expires.timestamp() > wall


def _first_expiry(record: Record[bytes]) -> float:
    """Return when the first value of a key or a part of it expires, in seconds since 1970; 0: never."""
    times = (each.first_expiry if isinstance(each, PartlyExpiringSibling) else each.expires for each in record.siblings)
    return min((time.timestamp() for time in times if time), default=0.0)


def _is_older(version: Version | None, other: Version | None) -> bool:
    if version is None or other is None or version.stamp > other.stamp:
        return False
    return version < other if isinstance(version, CausalVersion) else version.stamp < other.stamp
