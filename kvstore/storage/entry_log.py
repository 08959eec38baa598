"""Raft log storage: append, truncate, compact, and load with verification.

    row l(replica_set, index) := record(term:8 payload)

`record` adds a checksum (`checksummed.py`), and sizes are in bytes. The index is the key, so a row can be missing or
damaged, but never in the wrong place. `load` detects both.

The hard state of a replica, its term and vote, is one row:

    row b(replica_set) := record(term:8 voted:1 node)      voted: 1 if there is a vote, then the node's name in UTF-8
"""

from collections import defaultdict
from collections.abc import Iterable
from math import inf
from struct import Struct
from struct import error as StructError

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, NodeId, ReplicaSetId, Term
from kvstore.data_model.log_entries import INITIAL_HARD_STATE, AreEntriesLoaded, Entry, HardState
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Engine, Reader
from kvstore.storage.keys import LOG, hard_state_key, log_key, log_range
from kvstore.storage.prefetch import Span

_TERM = Struct(">Q")
_PREFIX_BYTES = 5  # the table and the replica set
_INDEX_BYTES = 8


def append(
    batch: DiskBatch, replica_set_id: ReplicaSetId, entries: Iterable[Entry], truncate_from: Index | None
) -> None:
    """Add entries, after deleting those from `truncate_from` on, which conflict with the leader's log (Raft §5.3)."""
    if truncate_from is not None:
        batch.delete_log(log_key(replica_set_id, truncate_from), log_range(replica_set_id)[1])
    for entry in entries:
        batch.put_log(log_key(replica_set_id, entry.index), with_checksum(_TERM.pack(entry.term) + entry.payload))


def compact(batch: DiskBatch, replica_set_id: ReplicaSetId, upto: Index) -> None:
    """Delete the entries up to and including `upto`: the state contains them. The commit reads them all, so a replica
    leaves this to `node/upkeep/log_sweeper.py`.
    """
    batch.delete_range(*range_upto(replica_set_id, upto))


def range_upto(replica_set_id: ReplicaSetId, upto: Index) -> tuple[bytes, bytes]:
    """Return the range of the rows with the entries up to and including `upto`."""
    return log_range(replica_set_id)[0], log_key(replica_set_id, Index(upto + 1))


def reset(batch: DiskBatch, replica_set_id: ReplicaSetId) -> None:
    """Delete the whole log, because a snapshot replaces it or the replica has left this node."""
    batch.delete_range(*log_range(replica_set_id))


def shortened_by(batch: DiskBatch) -> set[ReplicaSetId]:
    """Return the replica sets for which a batch has a `compact` or a `reset`."""
    starts = (start for start, _, end in batch.operations if end is not None and start.startswith(LOG))
    return {ReplicaSetId(int.from_bytes(start[1:], "big")) for start in starts if len(start) == _PREFIX_BYTES}


def load(
    reader: Reader, replica_set_id: ReplicaSetId, after: Index, count: int | None = None, bytes_max: float = inf
) -> list[Entry]:
    """Return the entries after `after`, verified: every checksum holds, no index is missing, terms never decrease.

    At most `count` are returned, and no further one after `bytes_max`. Raises Corruption with the index.
    Missing entries at the end cannot be detected here; the engine guarantees that acknowledged writes are kept.
    """
    entries: list[Entry] = []
    last_term = Term(0)
    end = log_range(replica_set_id)[1] if count is None else log_key(replica_set_id, Index(after + 1 + count))

    for key, row in reader.scan(log_key(replica_set_id, Index(after + 1)), end):
        entry = decode_row(key, row)
        expected = after + 1 + len(entries)
        if entry.index != expected:
            raise Corruption(
                f"group {replica_set_id}: log entry {expected} is missing, the next one is {entry.index}",
                group=replica_set_id,
                index=expected,
            )
        if entry.term < last_term:
            raise Corruption(
                f"group {replica_set_id}: log entry {entry.index} is of term {entry.term}, "
                f"after one of term {last_term}",
                group=replica_set_id,
                index=entry.index,
            )

        last_term = entry.term
        entries.append(entry)
        bytes_max -= len(row)
        if bytes_max <= 0:
            break
    return entries


class _PeerReader:
    """The key under which the prefetcher remembers the load for one peer."""


def load_check(engine: Engine, replica_set_id: ReplicaSetId) -> AreEntriesLoaded:
    """Return the function by which a log asks whether old entries for a peer are in memory (`prefetch.py`)."""
    readers: defaultdict[NodeId, _PeerReader] = defaultdict(_PeerReader)

    def are_loaded(peer: NodeId, after: int, count: int, bytes_max: int) -> bool:
        entries = Span(log_key(replica_set_id, Index(after + 1)), log_range(replica_set_id)[1], count, bytes_max)
        return engine.prefetcher.is_loaded(readers[peer], [entries], is_background=False)

    return are_loaded


def last(engine: Engine, replica_set_id: ReplicaSetId) -> Index:
    """Return the index of the last entry; 0 if there is none."""
    key = engine.last_key(*log_range(replica_set_id))
    return Index(0) if key is None else index_of(key)


def index_of(key: bytes) -> Index:
    return Index(int.from_bytes(key[-_INDEX_BYTES:], "big"))


def decode_row(key: bytes, row: bytes) -> Entry:
    """Decode one entry from its row. Raises Corruption with the index."""
    replica_set_id = int.from_bytes(key[1:-_INDEX_BYTES], "big")
    index = index_of(key)
    what = f"group {replica_set_id}: log entry {index}"
    try:
        body = verified_body(row, what)
    except Corruption as error:
        error.facts.update(group=replica_set_id, index=index)
        raise
    if len(body) < _TERM.size:
        raise Corruption(f"{what} is too short ({len(body)} bytes)", group=replica_set_id, index=index)
    return Entry(Term(_TERM.unpack_from(body)[0]), index, body[_TERM.size :])


_HEAD = Struct(">QB")


def put_hard_state(batch: DiskBatch, replica_set_id: ReplicaSetId, hard_state: HardState) -> None:
    """Add the hard state to a batch. It must be on disk before any message that depends on it is sent (Raft §5.2)."""
    name = (hard_state.voted_for or "").encode()
    batch.put_log(
        hard_state_key(replica_set_id),
        with_checksum(_HEAD.pack(hard_state.term, hard_state.voted_for is not None) + name),
    )


def load_hard_state(reader: Reader, replica_set_id: ReplicaSetId) -> HardState:
    """Load the hard state, or INITIAL_HARD_STATE without one. Raises Corruption: a guess could cause a second vote."""
    row = reader.get(hard_state_key(replica_set_id))
    if row is None:
        return INITIAL_HARD_STATE
    return decode_hard_state(replica_set_id, row)


def decode_hard_state(replica_set_id: ReplicaSetId, row: bytes) -> HardState:
    """Decode the hard state from its row. Raises Corruption."""
    what = f"group {replica_set_id}: its hard state"
    body = verified_body(row, what)
    try:
        term, voted = _HEAD.unpack_from(body)
        name = body[_HEAD.size :].decode()
    except (ValueError, StructError) as error:
        raise Corruption(f"{what} cannot be decoded: {error}", group=replica_set_id) from error
    return HardState(Term(term), NodeId(name) if voted else None)
