"""Takes a write from `WriteRouter` to this node's replica of a leaderless or multileader partition."""

from kvstore.core.errors import NotReady
from kvstore.core.format_levels import EARLIER_UPDATES
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, CommandBatch, Kind, PutBatch
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.peers.liveness import Liveness
from kvstore.node.peers.peer_clocks import SET_BACK_AFTER_MS
from kvstore.node.replicas.kinds import CausalReplica
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.intent_writes import IntentWrites
from kvstore.node.requests.redirects import Redirects
from kvstore.node.requests.write_intake import WriteIntake
from kvstore.node.step.open_requests import OpenRequests
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import WriteRequest
from kvstore.partitioning.keyspace_table import Place
from kvstore.transactions.messages import (
    PLAIN_BATCHES,
    Publication,
)

_CLOCKS_SET_BACK = (
    f"the clocks of the nodes were set back, and for up to {SET_BACK_AFTER_MS // 1000} s a value would get the wrong "
    "expiry; nothing was written: try again"
)


class CausalWrites:
    """The writes of all such partitions on this node."""

    def __init__(
        self,
        *,
        replicas: Replicas,
        liveness: Liveness,
        open_requests: OpenRequests,
        redirects: Redirects,
        intake: WriteIntake,
        intents: IntentWrites,
    ) -> None:
        self._replicas = replicas
        self._liveness = liveness
        self._open_requests = open_requests
        self._redirects = redirects
        self._intake = intake
        self._intents = intents

    def write(
        self,
        out: StepOutput,
        request_id: int,
        request: WriteRequest,
        place: Place,
        partition: CausalReplica,
        forwarded: bool,
    ) -> None:
        """Accept a write, or forward it while the replica recovers. If that raises KvError, nothing was done."""
        request, batch = self._intake.decode(request, place)
        if isinstance(batch, Publication):
            assert isinstance(partition, LeaderlessPartition), "only leaderless keyspaces have intents"
            self._intents.publish(out, request_id, request, place, partition, batch, forwarded)
            return
        assert isinstance(batch, PLAIN_BATCHES), "`check_write` refuses transactions in this mode"

        self._liveness.check_time(request.caller_wall, out.now)
        if self._liveness.clocks.is_time_outdated(out.now, request.caller_wall) and _sets_expiry(batch):
            raise NotReady(_CLOCKS_SET_BACK)
        self._intake.check_clock(out, place, batch)
        if not forwarded and self._redirects.forward_if_recovering(out, request_id, request, partition):
            return

        if isinstance(partition, LeaderlessPartition):
            partition.replica.state.earlier_updates.is_enabled = EARLIER_UPDATES.is_at(self._replicas.metadata.level)
        partition.write(out, request_id, request, batch, self._open_requests.deadline_of(request_id))
        self._replicas.touch(partition.id)
        self._intake.count(request, place, batch)


def _sets_expiry(batch: PutBatch | CommandBatch) -> bool:
    return isinstance(batch, CommandBatch) and any(map(_has_expiry, batch.commands))


def _has_expiry(command: Command) -> bool:
    if command.kind == Kind.EDIT and isinstance(edit := edits.decode(command.value), edits.Expire):
        return bool(edit.ttl_ms or edit.expires)
    return command.ttl_ms > 0
