"""Adds to the records of a replica (`CausalState`) what only multileader mode needs: its replay, and a temporary tree.

At a start the partition calls `open_log`. That applies the log entries which the rows lack, resolving concurrent writes
by the keyspace's conflict `Policy`, and gives the protocol its access to the log on disk.

A leader that is too far behind for the logs of the others fetches their records instead. To find those that differ,
the protocol asks both sides for a Merkle tree (`build_tree`).
"""

from kvstore.core.ids import Index, PartitionId
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.node.causal.merkle_tree import StateTree
from kvstore.node.causal.state import CausalState
from kvstore.replication.merkle import Tree
from kvstore.replication.multileader.conflict_policies import Policy
from kvstore.replication.multileader.log import EMPTY_STEP, READ_BYTES_MAX, Log, Numbered, decode_step, replay
from kvstore.replication.multileader.state_transfer import TREE_BITS
from kvstore.storage import entry_log
from kvstore.storage.engine import Engine

RECORDS_PER_COUNT = 1_000
"""Records that are counted at once, which takes some two milliseconds."""


class MultileaderState(CausalState):
    """The records of one leader; see `CausalState`."""

    def __init__(self, engine: Engine, storage_id: int, policy: Policy) -> None:
        super().__init__(engine, storage_id)
        self._policy = policy
        self._record_tree: StateTree
        self._tree_is_idle = True

    def build_tree(self) -> Tree | None:
        """Count some more records, and return the tree over all of them when it is complete.

        The tree has a cost for every write, so it exists only while leaders compare their states.
        """
        if self.tree is None:
            self._record_tree = StateTree(self, TREE_BITS)
        self._tree_is_idle = False
        self._record_tree.count(RECORDS_PER_COUNT)
        return self._record_tree.tree if self._record_tree.is_complete else None

    def uncounted_keys(self) -> set[bytes]:
        """Return the keys of the damaged rows that the complete tree lacks."""
        return self._record_tree.damaged_keys

    def end_slice(self) -> bool:
        """Handle that a slice is on disk. If the tree was not used during a whole flush, it is dropped."""
        is_over = super().end_slice()
        if is_over:
            if self._tree_is_idle:
                self.tree = None
            self._tree_is_idle = True
        return is_over

    def replay(self, entry: Entry) -> None:
        """Apply the next entry of the log at a start. Raises Corruption if it cannot be decoded."""
        assert entry.index > self.applied.index, f"entry {entry.index} after {self.applied}"
        replay(self, decode_step(entry.payload), self._policy)
        self.advance(LogPosition(entry.term, entry.index))


def open_log(engine: Engine, partition: PartitionId, starts_after: Index, state: MultileaderState) -> Log:
    """Return the log on disk, after applying to the state what that lacks. Raises Corruption."""
    flushed = state.applied.index
    entries = entry_log.load(engine, partition, max(starts_after, Index(flushed - 1)))
    for entry in entries:
        if entry.index > flushed:
            state.replay(entry)

    def read(after: Index, count: int) -> list[Numbered]:
        found = entry_log.load(engine, partition, after, count, READ_BYTES_MAX)
        return [(entry.index, decode_step(entry.payload)) for entry in found]

    def last_stored() -> Index:
        return entry_log.last(engine, partition)

    last = entries[-1] if entries else None
    begins = Index(starts_after + 1) if starts_after else Index(0)
    step = decode_step(last.payload) if last is not None else EMPTY_STEP
    log = Log(begins, state.applied.index, step, read, last_stored)
    log.are_loaded = entry_log.load_check(engine, partition)
    return log
