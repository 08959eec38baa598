"""Raft log storage: append, truncate, compact, and load with verification.

    row l(group, index) := record(term:8 payload)

The index is the key, so a row can be missing or damaged, but never in the wrong place. `load` detects both.
"""

from collections.abc import Iterable
from struct import Struct

from kvstore.core.checksummed import seal, unseal
from kvstore.core.errors import Corruption
from kvstore.core.ids import GroupId, Index, Term
from kvstore.core.log_entries import Entry
from kvstore.storage.engine import Batch, Reader
from kvstore.storage.keys import log_key, log_range

_TERM = Struct(">Q")
_INDEX_BYTES = 8


def append(batch: Batch, group: GroupId, entries: Iterable[Entry], truncate_from: Index | None) -> None:
    """Add entries, after deleting those from `truncate_from` on, which conflict with the leader's log (Raft §5.3)."""
    if truncate_from is not None:
        batch.delete_log(log_key(group, truncate_from), log_range(group)[1])
    for entry in entries:
        batch.put_log(log_key(group, entry.index), seal(_TERM.pack(entry.term) + entry.payload))


def compact(batch: Batch, group: GroupId, upto: Index) -> None:
    """Delete the entries up to and including `upto`: the state contains them."""
    batch.delete_range(log_range(group)[0], log_key(group, Index(upto + 1)))


def reset(batch: Batch, group: GroupId) -> None:
    """Delete the whole log, because a snapshot replaces it or the group has left this node."""
    batch.delete_range(*log_range(group))


def load(reader: Reader, group: GroupId, after: Index, count: int | None = None) -> list[Entry]:
    """Return the entries after `after`, verified: every checksum holds, no index is missing, terms never decrease.

    At most `count` are returned. Raises Corruption naming group and index. Missing entries at the end cannot be
    detected here; the engine guarantees that acknowledged writes are kept.
    """
    entries: list[Entry] = []
    last_term = Term(0)
    end = log_range(group)[1] if count is None else log_key(group, Index(after + 1 + count))
    for key, row in reader.scan(log_key(group, Index(after + 1)), end):
        entry = decode_row(key, row)
        expected = after + 1 + len(entries)
        if entry.index != expected:
            raise Corruption(
                f"group {group}: log entry {expected} is missing, the next one is {entry.index}",
                group=group,
                index=expected,
            )
        if entry.term < last_term:
            raise Corruption(
                f"group {group}: log entry {entry.index} is of term {entry.term}, after one of term {last_term}",
                group=group,
                index=entry.index,
            )
        last_term = entry.term
        entries.append(entry)
    return entries


def last(reader: Reader, group: GroupId) -> Index:
    """Return the index of the last entry; 0 if there is none."""
    return next((_index_of(key) for key, _ in reader.scan(*log_range(group), reverse=True)), Index(0))


def _index_of(key: bytes) -> Index:
    return Index(int.from_bytes(key[-_INDEX_BYTES:], "big"))


def decode_row(key: bytes, row: bytes) -> Entry:
    """Decode one entry from its row. Raises Corruption naming group and index."""
    group = int.from_bytes(key[1:-_INDEX_BYTES], "big")
    index = _index_of(key)
    what = f"group {group}: log entry {index}"
    try:
        body = unseal(row, what)
    except Corruption as error:
        error.facts.update(group=group, index=index)
        raise
    if len(body) < _TERM.size:
        raise Corruption(f"{what} is too short ({len(body)} bytes)", group=group, index=index)
    return Entry(Term(_TERM.unpack_from(body)[0]), index, body[_TERM.size :])
