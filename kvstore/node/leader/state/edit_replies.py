"""Keeps the replies to edits, such as the result of an increment, so that a retry gets the first one.

The table of answers (`client_table.py`) has only their status and timestamp. `edit_commands.py` adds and finds replies,
and the partition's flush writes them.

    r storage_id timestamp  ->  checksum, then MessagePack [key, is_deletion, reply]

A reply is dropped when a later batch of its client shows that it has arrived (`answered_below`). So most replies never
get a row. The others are flushed before the values of their entries, and removed when the client table has forgotten
their operations. That an edit has deleted its key is always flushed, because the replay after a crash needs it
(`write_batches.py`).

The rows differ between replicas, as their flushes do. The state machine does not depend on these differences.
"""

from collections import defaultdict
from heapq import heappop, heappush
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from kvstore.node.storage.client_table import WINDOW_TIMESTAMPS
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import EDIT_REPLY, edit_reply_key, table_range


class KeptReply(NamedTuple):
    key: bytes
    is_deletion: bool
    reply: bytes
    """`data_model.edits.encode_reply`; empty once the client has it."""


_ROWS: Final = msgspec.msgpack.Decoder(KeptReply)


class EditReplies:
    """The replies of one partition, by the timestamps of their commands."""

    __slots__ = (
        "_engine",
        "_flushing",
        "_may_have_rows",
        "_queue",
        "_recent",
        "_rows_put",
        "_storage_id",
        "_unconfirmed",
    )

    def __init__(self, engine: Engine, storage_id: int) -> None:
        self._engine = engine
        self._storage_id = storage_id
        self._recent: dict[int, KeptReply] = {}
        self._unconfirmed: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
        """For each client, a heap of the sequences and timestamps of its recent replies."""
        self._flushing: dict[int, KeptReply] = {}
        self._queue: list[int] = []
        self._rows_put = 0
        self._may_have_rows = True

    def add(self, client: int, sequence: int, timestamp: int, kept: KeptReply) -> None:
        self._recent[timestamp] = kept
        heappush(self._unconfirmed[client], (sequence, timestamp))

    def drop_answered(self, client: int, answered_below: int) -> None:
        """Drop the recent replies that a client has received."""
        waiting = self._unconfirmed.get(client)
        while waiting and waiting[0][0] < answered_below:
            _, timestamp = heappop(waiting)
            kept = self._recent.pop(timestamp)
            if kept.is_deletion:
                self._recent[timestamp] = kept._replace(reply=b"")

    def find(self, timestamp: int, key: bytes) -> KeptReply | None:
        """Return the reply to the edit at this timestamp, if it was for this key. Raises Corruption.

        Without the check of the key, a client could send another's operation id and learn the value of another key.
        """
        kept = self._recent.get(timestamp) or self._flushing.get(timestamp)
        if kept is None and (row := self._engine.get(edit_reply_key(self._storage_id, timestamp))) is not None:
            kept = _ROWS.decode(verified_body(row, "reply to an edit"))
        return kept if kept is not None and kept.key == key else None

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def freeze(self) -> None:
        """Begin to flush the recent replies."""
        self._flushing = self._recent
        self._queue = list(self._recent)
        self._recent = {}
        self._unconfirmed.clear()

    @property
    def has_slices(self) -> bool:
        return bool(self._queue)

    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int:
        """Put the next rows into a batch. Return their number."""
        timestamps = self._queue[-rows_max:]
        del self._queue[-rows_max:]
        for timestamp in timestamps:
            batch.put(
                edit_reply_key(self._storage_id, timestamp),
                with_checksum(msgspec.msgpack.encode(self._flushing[timestamp])),
            )
        self._rows_put += len(timestamps)
        return len(timestamps)

    def end_flush(self) -> None:
        self._may_have_rows |= bool(self._flushing)
        self._flushing = {}

    def sweep(self, batch: DiskBatch, timestamp: int, rows_max: int) -> None:
        """Delete the rows of operations forgotten at `timestamp`: up to `rows_max`, and as many as were put since."""
        if not self._may_have_rows:
            return  # the usual case
        oldest = edit_reply_key(self._storage_id, max(0, timestamp - WINDOW_TIMESTAMPS))
        count = rows_max + self._rows_put
        self._rows_put = 0
        self._may_have_rows = False
        for row, _ in islice(self._engine.scan(*table_range(EDIT_REPLY, self._storage_id)), count):
            self._may_have_rows = True
            if row >= oldest:
                break
            batch.delete(row)
