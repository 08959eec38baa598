"""Copies the operations that an old replica remembers to a new one, which then recognises the same retries.

Records show only the operations of their present siblings. Without the others, the retry of a replaced put would write
again, and that of an increment would count twice. That includes the old operations that the source keeps for a replica
that is away (`anti_entropy/horizon.py`), whose attempt of a write could otherwise bring a deleted value back.

A remembered operation that is no sibling counts as replaced (`record_store.py`), so a replica must not remember one
before it has merged its record. Hence the order:

1. The new replica gets a *bound* from the source, which raises its largest timestamp for this. Operations are recorded
   with that timestamp, so those recorded below the bound are the ones that had been merged by then.
2. It compares its records with the source (`catch_up.py`).
3. It copies the operations below the bound. Later ones were written in the joint step, and sent to it.

If the source restarts in between, it may have lost records, and all three are repeated.
"""

from typing import Final

from kvstore.core.ids import NodeId
from kvstore.replication.copied_operations import OPERATIONS_PER_PAGE, OperationRun, remember_new
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import FetchOperations, OperationsFetched
from kvstore.replication.leaderless.state import ReplicaState

RUN_BYTES: Final = 8
"""Approximate size of a run on the wire."""


def on_fetch_operations(state: ReplicaState, sender: NodeId, request: FetchOperations, out: Effects) -> None:
    """Answer a new replica. Operations are read from the rows, so the answer may have to wait for a flush."""
    table = state.table
    page: tuple[list[OperationRun], bytes] | None = [], b""
    if not request.bound:
        if not state.is_recovering and table.draw_bound():
            state.step_log.log_bound()
        state.awaited_flush = state.log_index
    elif request.bound <= table.timestamp:  # otherwise the bound is from a lost disk, and the actor shows that
        page = table.operation_runs(request.start, request.bound, OPERATIONS_PER_PAGE)
    if page is not None and not state.is_recovering:
        out.send_after_fsync.append((sender, OperationsFetched(request.id, *page, table.timestamp, state.log_id)))


def remember_runs(state: ReplicaState, runs: list[OperationRun]) -> None:
    """Remember and log those of these operations that are new to this replica."""
    for operation in remember_new(state.table, runs):
        state.step_log.log_copied(operation)
