"""Resolves writes of unknown outcome after the run, so that the checkers need not consider both possibilities.

Without this step every crash leaves operations open until the end of the history, and each doubles the search. The
servers' answers are interpreted as follows. *Written*: the write happened between its invocation and now. *Refused*: it
ran and changed nothing. *Not seen*: it has not happened. In mode leader it never will, since the client gave up long
ago, all faults are healed, and the leader has just been asked. In the other modes some replica may still deliver it, so
it stays open.

The client continued with other operations long ago. The resolved operation therefore gets a process of its own, since
the operations of a process are ordered.
"""

from dataclasses import replace
from typing import Final

from chaos.history import LOOKED_UP, Operation, Outcome
from chaos.runner.recording_client import Calls
from chaos.workloads.workload import LEADER, Workload
from kvstore.client.api.space import AsyncSpace
from kvstore.client.values.records import Verdict
from kvstore.core.errors import KvError

OUTCOME_RETENTION_S: Final = 540.0
"""Nodes remember the outcome of a write for at least ten minutes."""


async def resolve(workload: Workload, db: AsyncSpace[bytes], calls: Calls) -> tuple[Operation, ...]:
    """Return the history with fewer operations of unknown outcome."""
    history = list(calls.history.operations())
    for index, error in calls.unknown_writes.items():
        operation = history[index]
        if calls.now() - operation.invoked_at > OUTCOME_RETENTION_S:
            continue
        try:
            outcome = await db.outcome(error)
        except KvError as refused:
            calls.errors[f"{type(refused).__name__} about an outcome"] += 1
            continue
        history[index] = replace(
            resolve_operation(workload, operation, outcome.verdict, calls.now()), receipt=LOOKED_UP
        )
    return tuple(history)


def resolve_operation(workload: Workload, operation: Operation, verdict: Verdict, now: float) -> Operation:
    """Return the operation with the outcome that the servers report."""
    match verdict:
        case Verdict.WRITTEN | Verdict.REFUSED:
            output = workload.looked_up_output(operation, verdict is Verdict.WRITTEN)
            alone = f"{operation.process} at {operation.invoked_at:.6f}"
            return replace(operation, process=alone, output=output, returned_at=now, outcome=Outcome.OK)
        case Verdict.NOT_SEEN if workload.config.mode == LEADER:
            return replace(operation, returned_at=now, outcome=Outcome.FAILED)
    return operation
