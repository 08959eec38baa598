"""Takes a write from `WriteRouter` to a partition in leader mode that this node leads."""

from kvstore.core.request_failures import before_any_change
from kvstore.core.staged_names import is_intents
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.intent_writes import IntentWrites
from kvstore.node.requests.transaction_writes import TransactionWrites
from kvstore.node.requests.write_intake import WriteIntake
from kvstore.node.step.output import StepOutput
from kvstore.node.step.request_ids import is_client_request
from kvstore.node.step.requests import WriteRequest
from kvstore.partitioning.keyspace_table import Place
from kvstore.transactions.messages import (
    CommitBatch,
    CommitRequest,
    Publication,
    Release,
)


class LeaderWrites:
    """Queues batches for the log of their Raft group, which proposes them at the end of the step."""

    def __init__(
        self, *, replicas: Replicas, intake: WriteIntake, intents: IntentWrites, transactions: TransactionWrites
    ) -> None:
        self._replicas = replicas
        self._intake = intake
        self._intents = intents
        self._transactions = transactions

    def write(
        self,
        out: StepOutput,
        request_id: int,
        request: WriteRequest,
        place: Place,
        partition: LeaderPartition,
        forwarded: bool,
    ) -> None:
        """Accept a write. If that raises KvError, nothing was done."""
        # Leaderless transactions commit in a hidden keyspace. The publisher takes such a commit over, and submits it
        # again. That second request is this node's own.
        has_intents = is_intents(place.keyspace.settings.name)
        is_own = has_intents and not (forwarded or is_client_request(request_id))
        if has_intents and not is_own and self._intents.commit(out, request_id, request):
            return

        request, batch = self._intake.decode(request, place)
        if has_intents:
            with before_any_change:
                self._intents.check(request, batch, place, is_own=is_own)

        assert not isinstance(batch, Publication), "only leaderless keyspaces have intents"
        if isinstance(batch, CommitRequest):
            self._transactions.commit(out, request_id, request, partition, batch)
        elif isinstance(batch, CommitBatch):
            self._transactions.commit_all(out, request_id, request, partition, batch)
        elif isinstance(batch, Release):
            self._transactions.release(out, request_id, partition, batch)
        else:
            self._intake.check_clock(out, place, batch)
            partition.write(out, request_id, request, batch)
            self._replicas.touch(partition.raft_group.id)
            self._intake.count(request, place, batch, is_own=is_own)
