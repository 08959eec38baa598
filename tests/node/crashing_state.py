"""A partition's state on a disk of its own, that flushes in slices and crashes anywhere."""

from kvstore.node.leader.mvcc_store import History
from kvstore.node.leader.state_machine import PartitionState
from kvstore.storage.engine import DiskBatch
from kvstore.storage.memory_engine import MemoryEngine

DATA = 5


class Replica:
    """One replica on its own disk, and how far its log has been applied."""

    def __init__(self, history: tuple[int, int]) -> None:
        self.history = history
        self.engine = MemoryEngine()
        self.open()

    def open(self) -> None:
        self.state = PartitionState(self.engine, DATA, History(*self.history))
        self.slice = DiskBatch()
        self.pieces = 0
        self.slice_is_out = False

    def continue_flush(self, rows_max: int, pieces: int = 1) -> None:
        """Do one step: build a piece of a slice, submit the slice, write it, or report that to the state."""
        if self.engine.unsynced:
            self.engine.sync()
        elif self.slice_is_out:
            self.slice_is_out = False
            self.state.end_slice()
        elif self.pieces and (self.pieces >= pieces or not self.state.has_slices):
            self.engine.commit_unsynced(self.slice)
            self.slice, self.pieces, self.slice_is_out = DiskBatch(), 0, True
        elif self.state.has_slices or self.state.needs_flush:
            if not self.state.is_flushing:
                self.state.begin_flush()
            assert self.state.flush_slice(self.slice, rows_max) >= 1
            self.pieces += 1

    def crash(self, *, survives: bool) -> None:
        if survives:
            self.engine.sync()
        self.engine.reopen()
        self.open()

    def flush(self, rows_max: int = 3) -> None:
        """Run a whole flush."""
        while self.state.needs_flush or self.state.is_flushing:
            self.continue_flush(rows_max)
