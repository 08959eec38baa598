"""Log of a leaderless replica: the content of its entries, and the latest entries in memory.

An entry has everything that the replica merged in one step.

    payload    MessagePack [[[key, record] …], [[client, sequence, stamp] …], [key …], [voted, collected]]

A record is all that the replica knew of the key after the step (`kvstore.core.causality.encode`), so only the last
record of a key counts. The operations are those that must be recorded and are no siblings in the records: their writes
lost to later ones at once (`newest_only`), or were replaced in the same step.

The last two are there only if tombstones were removed in this step, or its rounds changed
(`replication/leaderless/tombstone_gc.py`). A row may be newer than the entry that removed its record, because of a
later entry.

The last rounds of tombstone removal (voted, collected) also have a row of the state. It is written with the last slice
of a flush, since the log entries with the rounds are not needed any more after that.

Change feeds read the end of the log from memory (`LogTail`).
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from struct import Struct

import msgspec

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index
from kvstore.core.log_entries import Entry
from kvstore.replication.leaderless.messages import Operation, Record
from kvstore.storage.engine import DiskBatch, Reader
from kvstore.storage.keys import rounds_key

_ENCODER = msgspec.msgpack.Encoder()


class LoggedStep(msgspec.Struct, array_like=True, frozen=True):
    """Content of one entry. `removed`: keys removed before the records were put. `rounds`: None if unchanged."""

    records: list[Record]
    operations: list[Operation]
    removed: list[bytes] = []
    rounds: tuple[int, int] | None = None


_DECODER = msgspec.msgpack.Decoder(LoggedStep)


def log_payload(
    records: Iterable[Record],
    operations: Iterable[Operation] = (),
    removed: Iterable[bytes] = (),
    rounds: tuple[int, int] | None = None,
) -> bytes:
    """Encode an entry."""
    if rounds is None and not removed:
        return _ENCODER.encode((records, operations))
    return _ENCODER.encode((records, operations, removed, rounds))


def read_payload(payload: bytes) -> tuple[list[Record], list[Operation]]:
    """Return the records and operations of an entry. Raises Corruption."""
    step = read_step(payload)
    return step.records, step.operations


def read_step(payload: bytes) -> LoggedStep:
    """Decode an entry. Raises Corruption."""
    try:
        return _DECODER.decode(payload)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"an entry of a leaderless replica cannot be decoded: {error}") from error


# ── rounds of tombstone removal ───────────────────────────────────────────────────────────────────────────────────────


_NO_ROUNDS = (0, 0)
_ROUNDS = Struct(">QQ")


def put_rounds(batch: DiskBatch, data: int, rounds: tuple[int, int]) -> None:
    """Write the rounds. Before the first one there is no row."""
    if rounds != _NO_ROUNDS:
        batch.put(rounds_key(data), with_checksum(_ROUNDS.pack(*rounds)))


def load_rounds(reader: Reader, data: int) -> tuple[int, int]:
    """Return the rounds. Raises Corruption."""
    record = reader.get(rounds_key(data))
    if record is None:
        return _NO_ROUNDS
    voted, collected = _ROUNDS.unpack(verified_body(record, "rounds"))
    return voted, collected


# ── latest entries ────────────────────────────────────────────────────────────────────────────────────────────────────


BYTES_MAX = 2 << 20
ARRIVING_BYTES_MAX = 32 << 20
"""The limit of a new replica, whose entries watches can read only when the ring names it."""


class LogTail:
    """The latest entries of a log, up to a limit of bytes."""

    def __init__(self, last: Index, bytes_max: int = BYTES_MAX) -> None:
        """Begin after the entry `last`."""
        self.begins = last
        self.first_read: int | None = None
        """The first index that a change feed has returned as a position."""
        self._bytes_max = bytes_max
        self._entries: deque[Entry] = deque()
        self._bytes = 0

    def extend(self, entries: list[Entry], *, is_arriving: bool = False) -> None:
        """Add the next entries, and drop the oldest ones above the limit. A tail that was allowed to be longer shrinks
        only by as much as is added, so that watches can catch up.
        """
        added = sum(len(entry.payload) for entry in entries)
        limit = ARRIVING_BYTES_MAX if is_arriving else max(self._bytes_max, self._bytes - added)
        self._entries.extend(entries)
        self._bytes += added
        while self._bytes > limit:
            oldest = self._entries.popleft()
            self._bytes -= len(oldest.payload)
            self.begins = oldest.index

    def after(self, index: int) -> Iterator[Entry]:
        """Return the entries after an index, which must not be before `begins`."""
        return islice(self._entries, index - self.begins, None)
