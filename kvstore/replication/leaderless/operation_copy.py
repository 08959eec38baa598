"""Copies the operations that a replica remembers to a new or rebuilt one, which then recognises the same retries.

Records show only the operations of their present siblings. Without the others, the retry of a replaced put would write
again, and that of an increment would count twice. That includes the old operations that the source keeps for a replica
that is away (`anti_entropy/horizon.py`), whose attempt of a write could otherwise bring a deleted value back.

A remembered operation that is no sibling counts as replaced (`record_store.py`), so a replica must not remember one
before it has merged its record. Hence the order:

1. The new replica gets a *bound* from the source, which raises its largest timestamp for this. Operations are recorded
   with that timestamp, so those recorded below the bound are the ones that had been merged by then.
2. It compares its records with the source (`catch_up.py`), or copies them all (`rebuild.py`).
3. It copies the operations below the bound. Later ones are sent to it like any other write.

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
    """Answer a new or rebuilt replica."""
    if state.is_recovering:
        return

    table = state.table
    page: tuple[list[OperationRun], bytes] = [], b""
    bound = request.bound
    if not bound:
        # A rebuild does not get the records of damaged rows, so their operations would count as replaced.
        bound = 0 if state.row_repair and sender in state.replicas else table.draw_bound()
    elif bound <= table.timestamp:  # otherwise the bound is from before a restart, and the actor shows that
        limit = OPERATIONS_PER_PAGE * max(1, request.page_factor)
        page = table.operation_runs(request.start, bound, limit)
    out.send_after_fsync.append((sender, OperationsFetched(request.id, *page, bound, state.log_id)))


class OperationCopy:
    """The side that fetches, with one source."""

    def __init__(self) -> None:
        self.bound: int | None = None
        """None: the source has not sent one yet; 0: it has no operations to copy."""
        self.is_complete = False
        self._actor = 0
        self._start = b""

    def skip(self) -> None:
        """Copy no further operations."""
        self.bound, self.is_complete = 0, True

    def request(self, number: int, page_factor: int) -> FetchOperations:
        """Return the request for the bound, or for the next page."""
        return FetchOperations(number, self.bound or 0, self._start, page_factor)

    def on_fetched(self, state: ReplicaState, reply: OperationsFetched) -> bool:
        """Take the bound, or remember and log a page. Return False if all three steps have to be repeated."""
        if self.bound is None:
            self.bound, self._actor = reply.timestamp, reply.actor
            self.is_complete = not self.bound
            if self.bound:  # later operations are not copied, so a long copy must not forget them
                state.table.keep_copied(self.bound)
            return True

        if reply.actor != self._actor:
            return False
        for operation in remember_new(state.table, reply.runs):
            state.step_log.log_copied(operation)
        self._start, self.is_complete = reply.upto, not reply.upto
        return True
