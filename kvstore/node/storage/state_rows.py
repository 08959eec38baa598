"""Names, reads and verifies the stored rows of a state, for snapshots, the scrubber and `kvstore node verify`.

A *state* is what a replica has built by applying its log. Its rows are in several tables, under a *storage id*:

    key := table letter, storage id (4 bytes), rest

Each node chooses its own storage ids. So rows are sent to other nodes under their *name*, the key without that id.
"""

from collections.abc import Iterable, Iterator
from struct import Struct

from kvstore.core.errors import Corruption
from kvstore.data_model.log_entries import LOG_START, LogPosition
from kvstore.node.leader.rows.row_format import unpack_superseded
from kvstore.storage.checksummed import verified_body
from kvstore.storage.engine import DiskBatch, Reader, Snapshot
from kvstore.storage.keys import (
    EDIT_REPLY,
    EXPIRY,
    HISTORY,
    META,
    OUTCOME,
    OUTCOME_RUNS,
    TRANSACTION,
    VALUE,
    meta_key,
    table_range,
)

STORAGE_ID_BYTES = 4
_APPLIED = Struct(">QQ")
_ROW_DESCRIPTIONS = {
    META: "state meta",
    VALUE: "value",
    OUTCOME: "outcomes",
    OUTCOME_RUNS: "outcomes",
    EDIT_REPLY: "reply to an edit",
    TRANSACTION: "open transaction",
}


def row_key(storage_id: int, name: bytes) -> bytes:
    """Return the key of a row that is named without its storage id."""
    return name[:1] + storage_id.to_bytes(STORAGE_ID_BYTES, "big") + name[1:]


def row_range(storage_id: int, start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the keys for two names in one table. An empty `end` is that of the table."""
    if end:
        return row_key(storage_id, start), row_key(storage_id, end)
    _, table_end = table_range(start[:1], storage_id)
    return row_key(storage_id, start), table_end


def checked_rows(snapshot: Snapshot, storage_id: int, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows between two names, as `row_range` takes them. Raises Corruption."""
    table = start[:1]
    for key, value in snapshot.scan(*row_range(storage_id, start, end)):
        check_row(table, value)
        yield table + key[1 + STORAGE_ID_BYTES :], value


def check_row(table: bytes, row: bytes) -> None:
    """Check that a row is undamaged. Raises Corruption."""
    if table == HISTORY:
        verified_body(unpack_superseded(row).record, "superseded value")
    elif table == EXPIRY:
        if row:
            raise Corruption(f"a row of the expiry index has {len(row)} bytes, but it must be empty")
    else:
        verified_body(row, _ROW_DESCRIPTIONS[table])


def load_applied(reader: Reader, storage_id: int) -> LogPosition:
    """Return the log position up to which a state's rows are complete.

    It is first in the meta row of every kind of state.

    Raises Corruption.
    """
    record = reader.get(meta_key(storage_id))
    if record is None:
        return LOG_START
    term, index = _APPLIED.unpack_from(verified_body(record, "state meta"))
    return LogPosition(term, index)


def put_rows(batch: DiskBatch, storage_id: int, rows: Iterable[tuple[bytes, bytes]]) -> None:
    """Put rows, given as names and values, under a storage id."""
    encoded_id = storage_id.to_bytes(STORAGE_ID_BYTES, "big")
    for name, value in rows:
        batch.put(name[:1] + encoded_id + name[1:], value)
