"""Adds to the records of a replica (`CausalState`) what only leaderless mode needs: its replay, and its GC rounds.

At a start, the partition passes `replay` each log entry that the rows may lack. An entry has whole records, which
usually replace those in the rows. But a flush that a crash interrupted may have written newer rows. So entries up to
the end of that flush (`redo_until`) are merged with the rows.

Replicas remove the tombstones of deleted keys in numbered rounds, each decided by a vote. A replica must never forget
the last round in which it voted, and the last that it completed. They are logged, and get a row at the end of each
flush, after which the log is deleted.
"""

from collections.abc import Sequence
from struct import Struct

from kvstore.clocks.causality import EMPTY_VERSIONS, Versions, merged, newest_only
from kvstore.clocks.encoding import decode, encode
from kvstore.core.errors import Corruption
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.node.causal.state import CausalState
from kvstore.node.leaderless.log import LoggedStep, log_payload, read_step
from kvstore.replication.copied_operations import Operation
from kvstore.replication.leaderless.messages import Record
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Engine, Reader
from kvstore.storage.keys import rounds_key

_NO_ROUNDS = (0, 0)
_ROUNDS = Struct(">QQ")


class LeaderlessState(CausalState):
    """The records of one leaderless replica. `lww` (last writer wins): a key keeps only its newest value."""

    def __init__(self, engine: Engine, storage_id: int, *, lww: bool) -> None:
        super().__init__(engine, storage_id)
        self._lww = lww
        self.gc_rounds = _load_rounds(engine, storage_id)
        """The last round of tombstone collection in which this replica has voted, and the last that it completed."""
        self._rounds_flushing = self.gc_rounds

    @staticmethod
    def log_payload(
        records: list[Record],
        operations: list[Operation],
        removed: Sequence[bytes] = (),
        rounds: tuple[int, int] | None = None,
    ) -> bytes:
        """Encode a log entry for the protocol, which does not know its format."""
        return log_payload(records, operations, removed, rounds)

    def replay(self, entry: Entry) -> None:
        """Apply the next entry of the log at a start. Raises Corruption if it cannot be decoded."""
        assert entry.index > self.applied.index, f"entry {entry.index} after {self.applied}"
        step = read_step(entry.payload) if entry.payload else LoggedStep([], [])
        self.gc_rounds = step.rounds or self.gc_rounds
        for key in step.removed:
            self.remove(key)

        operations = list(step.operations)
        fingerprinted = []
        for key, record in step.records:
            versions = decode(record)
            if entry.index <= self._meta.redo_until:
                self._merge(key, record, versions)
            else:
                self.put(key, record)
            operations += [(each.client, each.sequence, each.timestamp) for each in versions.siblings if each.client]
            fingerprinted += [each for each in versions.siblings if each.fingerprint]

        for client, sequence, timestamp in operations:
            self.operations.remember_once(client, sequence, timestamp)
        for write in fingerprinted:
            self.operations.remember_fingerprint(write)
        self.advance(LogPosition(entry.term, entry.index))

    def _merge(self, key: bytes, record: bytes, versions: Versions) -> None:
        """Merge a record of the log with its row, which an interrupted flush may have written."""
        try:
            known = self.known(key)
        except Corruption:  # the log has everything that the row had, here or in later entries
            known = EMPTY_VERSIONS
        together = merged(known, versions)
        if self._lww:
            together = newest_only(together)
        if together is versions:
            self.put(key, record)
        elif together is not known:
            self.put(key, encode(together))

    def begin_flush(self) -> None:
        super().begin_flush()
        self._rounds_flushing = self.gc_rounds

    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int:
        rows = super().flush_slice(batch, rows_max)
        if not self.has_slices:
            _put_rounds(batch, self.data, self._rounds_flushing)
        return rows


def _put_rounds(batch: DiskBatch, storage_id: int, rounds: tuple[int, int]) -> None:
    """Write the rounds. Before the first one there is no row."""
    if rounds != _NO_ROUNDS:
        batch.put(rounds_key(storage_id), with_checksum(_ROUNDS.pack(*rounds)))


def _load_rounds(reader: Reader, storage_id: int) -> tuple[int, int]:
    """Return the rounds. Raises Corruption."""
    record = reader.get(rounds_key(storage_id))
    if record is None:
        return _NO_ROUNDS
    voted, collected = _ROUNDS.unpack(verified_body(record, "rounds"))
    return voted, collected
