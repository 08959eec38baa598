"""Builds the answers to reads from a partition's state, and checks whether a read has to wait."""

from collections.abc import Iterable, Sequence
from itertools import repeat

from msgspec.msgpack import encode

from kvstore.core.errors import Corruption, RequestTooLarge
from kvstore.core.hybrid_clock import STAMP_MAX
from kvstore.core.ids import Millis
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.node.leader.memtable import NEVER
from kvstore.node.leader.mvcc_store import ROW_EFFORT, PageRow, Row
from kvstore.node.leader.row_format import Version
from kvstore.node.leader.state_machine import PartitionState
from kvstore.node.requests import (
    Found,
    HistoryRequest,
    OutcomeFound,
    OutcomeRequest,
    PageFound,
    PageRequest,
    ReadRequest,
    Receipt,
)
from kvstore.node.step_output import StepOutput
from kvstore.txn.locks import TransactionId

PAGE_BYTES_DEFAULT = 1 << 20
PAGE_BYTES_MAX = 8 << 20
HISTORY_ROWS_MAX = 1_000
"""Each version takes two lookups in the engine."""

PlainRead = ReadRequest | PageRequest | OutcomeRequest
"""Reads that replicas of every mode answer."""
AnyRead = PlainRead | HistoryRequest


def finds_expired(state: PartitionState, request: AnyRead, wall: Millis) -> bool:
    """Return whether the request reads a value that exists by the log's time, and has expired by this node's clock."""
    if not state.is_expiring or state.next_expiry() > wall:
        return False
    try:
        match request:
            case ReadRequest(keys=keys):
                found = [row[2] for key in keys if (row := state.read(key)) is not None and len(row) > 2]
            case PageRequest():
                page, _ = _page(state, request, is_trial=True)
                found = [row[3] for row in page if len(row) > 3]
            case HistoryRequest() | OutcomeRequest():
                return False
    except Corruption:
        return False  # the read will find the same damage
    return min(found, default=NEVER) <= wall


def finds_undecided(
    state: PartitionState, request: ReadRequest | PageRequest | HistoryRequest, as_of: int = STAMP_MAX
) -> bool:
    """Return whether a prepared transaction may have changed what the request reads, at a stamp up to `as_of`."""
    holds = state.open.locks
    if not holds.prepared:
        return False
    if isinstance(request, PageRequest):
        return holds.writes_in(request.start, request.end, as_of)
    keys = [request.key] if isinstance(request, HistoryRequest) else request.keys
    writers = [holds.writer_of(key) for key in keys]
    return any(writer is not None and writer.stamp <= as_of for writer in writers)


def _page(state: PartitionState, request: PageRequest, *, is_trial: bool = False) -> tuple[list[PageRow], bytes]:
    size = min(request.bytes_max or PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX)
    return state.page(
        request.start,
        request.end,
        request.limit,
        size,
        request.keys_only,
        request.as_of,
        may_be_empty=request.may_be_empty,
        is_trial=is_trial,
    )


def _history(state: PartitionState, request: HistoryRequest) -> tuple[list[Version], bool]:
    """Return the next versions of a key, at least one and at most a page, and whether there are older ones."""
    found: list[Version] = []
    size = 0
    for version in state.iter_versions(request.key, request.before):
        size += len(version[1] or b"")
        if found and (size > PAGE_BYTES_MAX or len(found) in (request.limit, HISTORY_ROWS_MAX)):
            return found, True
        found.append(version)
    return found, False


def encode_rows(out: StepOutput, rows: Iterable[Row | None], count: int) -> bytes:
    """Read and encode the values of `count` keys, and add the effort to the step's.

    Raises RequestTooLarge as soon as they exceed the size of a message, or what reading them raises.
    """
    found, size = [], 0
    for row in rows:
        found.append(row)
        if row is not None and (size := size + len(row[1])) > REQUEST_BYTES_MAX:
            break
    out.read_effort += size + ROW_EFFORT * len(found)
    if size > REQUEST_BYTES_MAX or len(encoded := encode(found)) > REQUEST_BYTES_MAX:
        message = f"the {count} values have more than 16 MiB: ask for fewer keys at once"
        raise RequestTooLarge(message, value_bytes=size // len(found))
    return encoded


def _page_found(
    out: StepOutput, rows: Sequence[object], more: bool, receipt: Receipt, resume: bytes = b""
) -> PageFound:
    encoded = encode(rows)
    out.read_effort += len(encoded) + ROW_EFFORT * len(rows)
    return PageFound(encoded, more, receipt, resume)


def build_answer(
    out: StepOutput, state: PartitionState, request: AnyRead, receipt: Receipt
) -> Found | PageFound | OutcomeFound:
    """Return the answer to a read. Raises HistoryGone, OperationExpired, Corruption or RequestTooLarge."""
    match request:
        case ReadRequest(keys=keys, as_of=as_of):
            found = map(state.read_at, keys, repeat(as_of)) if as_of else map(state.read, keys)
            return Found(encode_rows(out, found, len(keys)), receipt)
        case PageRequest():
            rows, upto = _page(state, request)
            return _page_found(out, rows, bool(upto), receipt, b"" if rows else upto)
        case HistoryRequest():
            return _page_found(out, *_history(state, request), receipt)
        case OutcomeRequest(client=client, sequence=sequence):
            if TransactionId(client, sequence) in state.open.locks.prepared:
                return OutcomeFound(encode(None), receipt)  # accepted here, and decided elsewhere
            return OutcomeFound(encode(state.client_table.known_outcome(client, sequence, state.stamp)), receipt)
