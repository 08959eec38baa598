"""Raft log storage: append, truncate, compact, and load with verification.

    row l(group, index) := record(term:8 payload)

The index is the key, so a row can be missing or damaged, but never in the wrong place. `load` detects both.

The hard state of a group, its term and vote, is one row:

    row b(group) := record(term:8 voted:1 node)      voted: 1 if there is a vote, then the node's name in UTF-8
"""

from collections import defaultdict
from collections.abc import Iterable
from math import inf
from struct import Struct
from struct import error as StructError

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.errors import Corruption
from kvstore.core.ids import GroupId, Index, NodeId, Term
from kvstore.core.log_entries import INITIAL_HARD_STATE, AreEntriesLoaded, Entry, HardState
from kvstore.storage.engine import DiskBatch, Engine, Reader
from kvstore.storage.keys import hard_state_key, log_key, log_range
from kvstore.storage.prefetch import Span

_TERM = Struct(">Q")
_INDEX_BYTES = 8


def append(batch: DiskBatch, group: GroupId, entries: Iterable[Entry], truncate_from: Index | None) -> None:
    """Add entries, after deleting those from `truncate_from` on, which conflict with the leader's log (Raft §5.3)."""
    if truncate_from is not None:
        batch.delete_log(log_key(group, truncate_from), log_range(group)[1])
    for entry in entries:
        batch.put_log(log_key(group, entry.index), with_checksum(_TERM.pack(entry.term) + entry.payload))


def compact(batch: DiskBatch, group: GroupId, upto: Index) -> None:
    """Delete the entries up to and including `upto`: the state contains them."""
    batch.delete_range(log_range(group)[0], log_key(group, Index(upto + 1)))


def reset(batch: DiskBatch, group: GroupId) -> None:
    """Delete the whole log, because a snapshot replaces it or the group has left this node."""
    batch.delete_range(*log_range(group))


def load(reader: Reader, group: GroupId, after: Index, count: int | None = None, bytes_max: float = inf) -> list[Entry]:
    """Return the entries after `after`, verified: every checksum holds, no index is missing, terms never decrease.

    At most `count` are returned, and no further one after `bytes_max`. Raises Corruption naming group and index.
    Missing entries at the end cannot be detected here; the engine guarantees that acknowledged writes are kept.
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
        bytes_max -= len(row)
        if bytes_max <= 0:
            break
    return entries


class _PeerReader:
    """Stands for one peer at the prefetcher."""


def load_check(engine: Engine, group: GroupId) -> AreEntriesLoaded:
    """Return the function by which a log asks the prefetcher before it reads old entries for a peer."""
    readers: defaultdict[NodeId, _PeerReader] = defaultdict(_PeerReader)

    def are_loaded(peer: NodeId, after: int, count: int, bytes_max: int) -> bool:
        entries = Span(log_key(group, Index(after + 1)), log_range(group)[1], count, bytes_max)
        return engine.prefetcher.is_loaded(readers[peer], [entries], is_background=False)

    return are_loaded


def last(engine: Engine, group: GroupId) -> Index:
    """Return the index of the last entry; 0 if there is none."""
    key = engine.last_key(*log_range(group))
    return Index(0) if key is None else _index_of(key)


def _index_of(key: bytes) -> Index:
    return Index(int.from_bytes(key[-_INDEX_BYTES:], "big"))


def decode_row(key: bytes, row: bytes) -> Entry:
    """Decode one entry from its row. Raises Corruption naming group and index."""
    group = int.from_bytes(key[1:-_INDEX_BYTES], "big")
    index = _index_of(key)
    what = f"group {group}: log entry {index}"
    try:
        body = verified_body(row, what)
    except Corruption as error:
        error.facts.update(group=group, index=index)
        raise
    if len(body) < _TERM.size:
        raise Corruption(f"{what} is too short ({len(body)} bytes)", group=group, index=index)
    return Entry(Term(_TERM.unpack_from(body)[0]), index, body[_TERM.size :])


_HEAD = Struct(">QB")


def put_hard_state(batch: DiskBatch, group: GroupId, hard_state: HardState) -> None:
    """Add the hard state to a batch. It must be on disk before any message that depends on it is sent (Raft §5.2)."""
    name = (hard_state.voted_for or "").encode()
    batch.put_log(
        hard_state_key(group), with_checksum(_HEAD.pack(hard_state.term, hard_state.voted_for is not None) + name)
    )


def load_hard_state(reader: Reader, group: GroupId) -> HardState:
    """Load the hard state; INITIAL_HARD_STATE if the group has none yet. Raises Corruption, because a guess could lead
    to a second vote.
    """
    row = reader.get(hard_state_key(group))
    if row is None:
        return INITIAL_HARD_STATE
    return decode_hard_state(group, row)


def decode_hard_state(group: GroupId, row: bytes) -> HardState:
    """Decode the hard state from its row. Raises Corruption naming the group."""
    what = f"group {group}: its hard state"
    body = verified_body(row, what)
    try:
        term, voted = _HEAD.unpack_from(body)
        name = body[_HEAD.size :].decode()
    except (ValueError, StructError) as error:
        raise Corruption(f"{what} cannot be decoded: {error}", group=group) from error
    return HardState(Term(term), NodeId(name) if voted else None)
