"""The two-phase commits that a partition has not finished, in memory and on disk.

The state machine adds and removes them, and the leader looks here for locks and for overdue transactions.

A participant keeps a `Prepared` from the validation of its branch until the decision is in its log. The primary
partition keeps a `Decided` until every participant has the decision. Most are open for milliseconds and never get a
row: rows are written with the last slice of a flush, as of the index that this slice records as applied.

    x storage_id client sequence      checksum, then MessagePack of `Prepared`, or of `Decided`
"""

from typing import Final

import msgspec

from kvstore.core.ids import PartitionId
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import TRANSACTION, table_range, transaction_key
from kvstore.transactions.locks import Prepared, PreparedLocks, TransactionId


class Decided(msgspec.Struct, array_like=True, frozen=True, gc=False, tag="d"):
    """A transaction that took effect at `committed`, and the groups that need the decision."""

    client: int
    sequence: int
    committed: int
    participants: list[PartitionId]
    fingerprint: int = 0

    @property
    def id(self) -> TransactionId:
        return TransactionId(self.client, self.sequence)


_ROWS: Final[msgspec.msgpack.Decoder[Prepared | Decided]] = msgspec.msgpack.Decoder(Prepared | Decided)


class OpenTransactions:
    """The open transactions of one state."""

    def __init__(self, engine: Engine, storage_id: int) -> None:
        """Load the rows. Raises Corruption."""
        self._storage_id = storage_id
        self.locks = PreparedLocks()
        self.decided: dict[TransactionId, Decided] = {}
        self._on_disk: set[TransactionId] = set()
        self._frozen: dict[TransactionId, Prepared | Decided] = {}
        for _, record in engine.scan(*table_range(TRANSACTION, storage_id)):
            row = _ROWS.decode(verified_body(record, "open transaction"))
            self._on_disk.add(row.id)
            if isinstance(row, Prepared):
                self.locks.add(row)
            else:
                self.decided[row.id] = row

    def __bool__(self) -> bool:
        return bool(self.locks or self.decided)

    def __repr__(self) -> str:
        return f"<OpenTransactions {[*self.locks.prepared.values(), *self.decided.values()]}>"

    def freeze(self) -> None:
        """Select the present transactions for the flush."""
        self._frozen = {**self.locks.prepared, **self.decided}

    def put_frozen(self, batch: DiskBatch) -> None:
        """Write the rows of the selected transactions, and delete all others."""
        for gone in self._on_disk - self._frozen.keys():
            batch.delete(transaction_key(self._storage_id, *gone))
        for transaction, row in self._frozen.items():
            if transaction not in self._on_disk:
                batch.put(transaction_key(self._storage_id, *transaction), with_checksum(msgspec.msgpack.encode(row)))
        self._on_disk = set(self._frozen)
        self._frozen = {}
