"""Sets aside the keys of a parent that may have writes which its children lack, before its rows are deleted.

That takes a node that was restored from a copy of its disk from before the split. If it has the only replica, the
children have nothing to recover from. A multileader replica may also have acknowledged writes while it was cut off and
did not know of the switch. The keys go into a file, and the node reports it (`upkeep/lost_writes.py`).
"""

from collections.abc import Iterator

from kvstore.clocks.causality import descends
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Millis, PartitionId
from kvstore.node.causal.state import CausalState
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.multileader.state import MultileaderState, open_log
from kvstore.node.step.effects import LostKey
from kvstore.node.step.output import LostSuffix, StepOutput
from kvstore.node.storage.row_sizes import SLICE_BYTES, SLICE_ROWS
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.replication.crdt.causal_records import importable_values
from kvstore.replication.multileader.conflict_policies import policy_of
from kvstore.replication.table_scans import readable_page
from kvstore.storage.engine import Engine
from kvstore.storage.replica_metadata import ReplicaMetadata, kept_number


def set_aside(out: StepOutput, parent: PartitionId, state: CausalState, successor: Keyspace) -> None:
    """Save all values of a parent, if it has any."""
    if any(_values_of(state, out.now.wall)):
        keys = _values_of(state, out.now.wall)
        out.lost_suffixes += (LostSuffix(parent, state.applied, {successor.first_partition: keys}, "all"),)


def set_aside_kept(
    out: StepOutput,
    engine: Engine,
    parent: PartitionId,
    kept: ReplicaMetadata,
    successor: Keyspace,
    children: list[MultileaderPartition],
) -> None:
    """Do the same for the kept rows of a multileader parent, unless a child has inherited all of its writes."""
    try:
        state = MultileaderState(engine, kept.storage_id, policy_of(successor.settings.conflicts))
        vector = open_log(engine, PartitionId(kept_number(parent)), Index(kept.log_start.index), state).step.vector
    except Corruption:
        out.lost_suffixes += (LostSuffix(parent, kept.log_start, {successor.first_partition: ()}, "none"),)
        return
    if not any(descends(child.replica.state.vector, vector) for child in children):
        set_aside(out, parent, state, successor)


def _values_of(state: CausalState, now: Millis) -> Iterator[LostKey]:
    start = b""
    while True:
        records, start, _ = readable_page(state, start, b"", SLICE_ROWS, SLICE_BYTES)
        for key, record in records:
            yield from (LostKey(key, value, expires) for value, expires in importable_values(record, now))
        if not start:
            return
