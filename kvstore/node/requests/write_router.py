"""Takes a write to this node's replica of its partition, or forwards it to a node that can accept it.

`RequestRouter` calls `write`. A batch is decoded and checked only on the node that accepts it, by the class of its
mode. `forwarded` means that a request came from a peer and not from a client.
"""

from kvstore.core.errors import StorageFull
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.causal_writes import CausalWrites
from kvstore.node.requests.leader_writes import LeaderWrites
from kvstore.node.requests.quota_exemptions import QuotaExemptions
from kvstore.node.requests.redirects import Redirects
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import WriteRequest


class WriteRouter:
    """Chooses the node and the mode of each write."""

    def __init__(
        self,
        *,
        replicas: Replicas,
        redirects: Redirects,
        quota_exemptions: QuotaExemptions,
        leader_writes: LeaderWrites,
        causal_writes: CausalWrites,
    ) -> None:
        self._replicas = replicas
        self._redirects = redirects
        self._quota_exemptions = quota_exemptions
        self._leader_writes = leader_writes
        self._causal_writes = causal_writes

    def write(self, out: StepOutput, request_id: int, request: WriteRequest, forwarded: bool) -> None:
        """Route a write. If that raises KvError, nothing was done."""
        place = self._replicas.place_of(request.group)

        # Another node takes the write if the client asks for the first leader, if there is no replica here, or if this
        # one is a Raft follower.
        seeks_first_leader = request.to_first_leader and not forwarded
        if seeks_first_leader and self._redirects.forward_to_first_leader(out, request_id, request, place):
            return
        partition = self._replicas.partition(request.group)
        if partition is None or (isinstance(partition, LeaderPartition) and not partition.raft_group.raft.is_leader):
            known_leader = partition.raft.leader if partition is not None else None
            leader = known_leader or self._redirects.find_leader(out, place)
            self._redirects.to_leader(out, request_id, request, leader, forwarded)
            return

        try:
            if isinstance(partition, LeaderPartition):
                self._leader_writes.write(out, request_id, request, place, partition, forwarded)
            else:
                self._causal_writes.write(out, request_id, request, place, partition, forwarded)
        except StorageFull as refusal:
            if not refusal.quota_of:
                raise
            self._quota_exemptions.on_refused(out, request_id, request, refusal)
