"""Stores the *recovery floor*: the one fact that a node which lost its disk must keep after it has recovered.

It is the last index in the log of the metadata group when this node's replica of that group had recovered. Replicas
that were created at or before it may have been on the lost disk, with votes and acknowledgements. So `ReplicaLifecycle`
starts them as RECOVERING whenever the node learns of them. Later ones are new to the node, and vote at once.
"""

from struct import Struct

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.ids import Index
from kvstore.storage.engine import DiskBatch, Reader
from kvstore.storage.keys import FLOOR

_INDEX = Struct(">Q")


def put_floor(batch: DiskBatch, floor: Index) -> None:
    batch.put(FLOOR, with_checksum(_INDEX.pack(floor)))


def load_floor(reader: Reader) -> Index | None:
    """Return the floor; None if this node never lost its disk. Raises Corruption."""
    record = reader.get(FLOOR)
    return None if record is None else Index(_INDEX.unpack(verified_body(record, "recovery floor"))[0])
