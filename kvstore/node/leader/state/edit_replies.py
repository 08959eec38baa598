"""Keeps the replies to edits, such as the result of an increment, so that a retry gets the first one.

The table of answers (`client_table.py`) has only their status and stamp. `edit_commands.py` adds and finds replies, and
the partition's flush writes them. A *stamp* is a timestamp of the hybrid clock; each write of a partition has its own.
A client numbers its commands with a *sequence*.

    r storage_id stamp  ->  checksum, then MessagePack [key, is_deletion, reply]

A reply is dropped when a later batch of its client shows that it has arrived (`answered_below`). So most replies never
get a row. The others are flushed before the values of their entries, and removed when the client table has forgotten
their operations. That an edit has deleted its key is always flushed, because a redo needs it (`write_batches.py`).

The rows differ between replicas, as their flushes do. The state machine does not depend on these differences.
"""

from collections import defaultdict
from heapq import heappop, heappush
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.node.storage.client_table import WINDOW_STAMPS
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import EDIT_REPLY, edit_reply_key, table_range


class KeptReply(NamedTuple):
    key: bytes
    is_deletion: bool
    reply: bytes
    """`core.edits.encode_reply`; empty once the client has it."""


_ROWS: Final = msgspec.msgpack.Decoder(KeptReply)


class EditReplies:
    """The replies of one partition, by the stamps of their commands."""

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
        """For each client, a heap of the sequences and stamps of its recent replies."""
        self._flushing: dict[int, KeptReply] = {}
        self._queue: list[int] = []
        self._rows_put = 0
        self._may_have_rows = True

    def add(self, client: int, sequence: int, stamp: int, kept: KeptReply) -> None:
        self._recent[stamp] = kept
        heappush(self._unconfirmed[client], (sequence, stamp))

    def drop_answered(self, client: int, answered_below: int) -> None:
        """Drop the recent replies that a client has received."""
        waiting = self._unconfirmed.get(client)
        while waiting and waiting[0][0] < answered_below:
            _, stamp = heappop(waiting)
            kept = self._recent.pop(stamp)
            if kept.is_deletion:
                self._recent[stamp] = kept._replace(reply=b"")

    def find(self, stamp: int, key: bytes) -> KeptReply | None:
        """Return the reply to the edit at this stamp, if it was for this key. Raises Corruption.

        So the operation id of another client does not reveal the value of another key.
        """
        kept = self._recent.get(stamp) or self._flushing.get(stamp)
        if kept is None and (row := self._engine.get(edit_reply_key(self._storage_id, stamp))) is not None:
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
        stamps = self._queue[-rows_max:]
        del self._queue[-rows_max:]
        for stamp in stamps:
            batch.put(
                edit_reply_key(self._storage_id, stamp), with_checksum(msgspec.msgpack.encode(self._flushing[stamp]))
            )
        self._rows_put += len(stamps)
        return len(stamps)

    def end_flush(self) -> None:
        self._may_have_rows |= bool(self._flushing)
        self._flushing = {}

    def sweep(self, batch: DiskBatch, stamp: int, rows_max: int) -> None:
        """Delete rows whose operations are forgotten at `stamp`: up to `rows_max`, and as many as were put since."""
        if not self._may_have_rows:
            return  # the usual case
        oldest = edit_reply_key(self._storage_id, max(0, stamp - WINDOW_STAMPS))
        count = rows_max + self._rows_put
        self._rows_put = 0
        self._may_have_rows = False
        for row, _ in islice(self._engine.scan(*table_range(EDIT_REPLY, self._storage_id)), count):
            self._may_have_rows = True
            if row >= oldest:
                break
            batch.delete(row)
