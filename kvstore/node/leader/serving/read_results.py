"""Builds the answers to reads from a partition's state, and checks whether a read has to wait.

`reads.py` and `spanning.py` call this once the replica may serve the read. It has to wait for a key that a prepared
transaction may have changed. It also waits for a value that has expired by the node's clock (`wall`) but not yet by the
log's time, the timestamp of the last applied entry, on which all replicas agree.

The *effort* of each read, counted in bytes, is added to `out.read_effort`, which limits the reads of one step.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat

from msgspec.msgpack import encode

from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.core.errors import Corruption, RequestTooLarge
from kvstore.core.ids import Millis
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.core.ranges import Omit, is_within
from kvstore.data_model.typed_values import is_lock
from kvstore.node.leader.rows.mvcc_store import PAGE_EXPIRES, PAGE_VALUE, ROW_EFFORT, PartitionRows, Row
from kvstore.node.leader.rows.row_format import EXPIRES, VALUE, RowVersion
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import (
    Found,
    HistoryRequest,
    OutcomeFound,
    OutcomeRequest,
    PageFound,
    PageRequest,
    ReadRequest,
    Receipt,
)
from kvstore.transactions.locks import TransactionId

PAGE_BYTES_DEFAULT = 1 << 20
PAGE_BYTES_MAX = 8 << 20
NO_CLOCK = Millis(0)
"""The time for reads whose values expire only by the log's time."""
HISTORY_ROWS_MAX = 1_000
"""Each version takes two lookups in the engine."""

PlainRead = ReadRequest | PageRequest | OutcomeRequest
"""Reads that replicas of every mode answer."""
AnyRead = PlainRead | HistoryRequest


def has_expired(expires: int, wall: Millis) -> bool:
    """Return whether a value that exists by the log's time has expired by this node's clock."""
    return expires <= wall


def finds_unlogged_expiry(state: PartitionState, keys: Iterable[bytes] | None, time: Millis) -> bool:
    """Return whether one of the keys (None: any) has a value that has expired at `time`, but not by the log's time."""
    if not state.rows.is_expiring or state.rows.next_expiry() > time:
        return False
    if keys is None:
        return True
    with suppress(Corruption):  # the read itself reports it
        return any(
            row is not None and len(row) > 2 and has_expired(row[EXPIRES], time) for row in map(state.rows.read, keys)
        )
    return False


def finds_undecided(
    state: PartitionState, request: ReadRequest | PageRequest | HistoryRequest, as_of: int = TIMESTAMP_MAX
) -> bool:
    """Return whether the request has to wait for the decision of a prepared transaction.

    That is so if the transaction may have changed what the request reads, at a timestamp up to `as_of`, or has itself
    read one of these values, which has expired since.
    """
    holds = state.open.locks
    if not holds.prepared:
        return False
    if isinstance(request, PageRequest):
        return holds.writes_in(request.start, request.end, as_of) or any(
            is_within(key, request.start, request.end) for key in state.rows.expired_reads(holds)
        )
    keys = [request.key] if isinstance(request, HistoryRequest) else request.keys
    return any(are_undecided(state, keys, as_of))


def are_undecided(state: PartitionState, keys: list[bytes], as_of: int) -> list[bool]:
    """Return `finds_undecided` for each key."""
    holds = state.open.locks
    # A value that a prepared transaction has read must not appear as expired before the decision: the reader would be
    # ordered after that transaction, and could still miss its writes.
    expired = holds.expired_leaderless_reads(as_of)
    if state.rows.is_expiring and any(map(holds.is_read, keys)):
        expired |= state.rows.expired_reads(holds)
    return [
        key in expired or ((writer := holds.writer_of(key)) is not None and writer.timestamp <= as_of) for key in keys
    ]


def read_page(
    out: StepOutput, states: Sequence[PartitionState], request: PageRequest, receipt: Receipt, wall: Millis
) -> PageFound | None:
    """Return a page with the merged rows of the states. `wall`, None and the errors are as in `build_answer`."""
    size = min(request.bytes_max or PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX)
    unused_before = _unused_bytes(states)
    try:
        rows, upto = states[0].rows.page(
            request.start,
            request.end,
            request.limit,
            size,
            request.keys_only,
            request.as_of,
            may_be_empty=request.may_be_empty,
            beside=[state.rows for state in states[1:]],
        )
    finally:
        out.read_effort += _unused_bytes(states) - unused_before

    omitted = rows[:-1] if request.omit == Omit.COUNTED else []
    out.read_effort += ROW_EFFORT * len(omitted)
    counted = sum(not (len(row) > PAGE_EXPIRES and is_lock(row[PAGE_VALUE])) for row in omitted)
    page = PageFound(
        encode_rows(out, rows[len(omitted) :]), bool(upto), receipt, b"" if rows else upto, counted=counted
    )

    is_due = any(state.rows.is_expiring and state.rows.next_expiry() <= wall for state in states)
    # Only the row of a value that expires has a fourth field.
    is_late = is_due and any(has_expired(row[PAGE_EXPIRES], wall) for row in rows if len(row) > 3)
    return None if is_late else page


def _unused_bytes(states: Sequence[PartitionState]) -> int:
    return sum([state.rows.unused_bytes for state in states])


def _read_past(out: StepOutput, as_of: int, rows: PartitionRows, key: bytes) -> Row | None:
    unused_before = rows.unused_bytes
    try:
        return rows.read_at(key, as_of)
    finally:
        out.read_effort += rows.unused_bytes - unused_before


def _history(state: PartitionState, request: HistoryRequest) -> tuple[list[RowVersion], bool]:
    """Return the next versions of a key, at least one and at most a page, and whether there are older ones."""
    found: list[RowVersion] = []
    size = 0
    for version in state.rows.iter_versions(request.key, request.before):
        size += len(version[VALUE] or b"")
        if found and (size > PAGE_BYTES_MAX or len(found) in (request.limit, HISTORY_ROWS_MAX)):
            return found, True
        found.append(version)
    return found, False


def encode_values(
    out: StepOutput, sources: Iterable[PartitionRows], request: ReadRequest, wall: Millis
) -> bytes | None:
    """Read each key in the rows of its partition, and encode the values. `wall` and None are as in `build_answer`.

    Raises RequestTooLarge as soon as they exceed the size of a message, or what reading them raises.
    """
    read = partial(_read_past, out, request.as_of) if request.as_of else PartitionRows.read

    found = []
    size = 0
    is_late = False
    for row in map(read, sources, request.keys):
        found.append(row)
        if row is not None:
            size += len(row[VALUE])
            is_late = len(row) > EXPIRES and has_expired(row[EXPIRES], wall)
            if is_late or size > REQUEST_BYTES_MAX:
                break
    out.read_effort += size + ROW_EFFORT * len(found)

    if is_late:
        return None
    if size > REQUEST_BYTES_MAX or len(encoded := encode(found)) > REQUEST_BYTES_MAX:
        message = f"the {len(request.keys)} values have more than 16 MiB: ask for fewer keys at once"
        raise RequestTooLarge(message, value_bytes=size // len(found))
    return encoded


def encode_rows(out: StepOutput, rows: Sequence[object]) -> bytes:
    """Encode the rows of a page in any mode, and count their effort."""
    encoded = encode(rows)
    out.read_effort += len(encoded) + ROW_EFFORT * len(rows)
    return encoded


def build_answer(
    out: StepOutput, state: PartitionState, request: AnyRead, receipt: Receipt, wall: Millis
) -> Found | PageFound | OutcomeFound | None:
    """Return the answer to a read; None if it would contain a value that has expired by `wall`.

    Raises HistoryGone, OperationExpired, Corruption or RequestTooLarge.
    """
    match request:
        case ReadRequest():
            values = encode_values(out, repeat(state.rows), request, wall)
            return None if values is None else Found(values, receipt)
        case PageRequest():
            return read_page(out, [state], request, receipt, wall)
        case HistoryRequest():
            versions, has_older = _history(state, request)
            return PageFound(encode_rows(out, versions), has_older, receipt)
        case OutcomeRequest(client=client, sequence=sequence):
            if TransactionId(client, sequence) in state.open.locks.prepared:
                return OutcomeFound(encode(None), receipt)  # accepted here, and decided elsewhere
            return OutcomeFound(encode(state.client_table.known_outcome(client, sequence, state.timestamp)), receipt)
