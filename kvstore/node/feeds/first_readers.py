"""Starts the retention of a partition's feed at its first watch or backup (`leader/group/log_retention.py`)."""

from typing import TYPE_CHECKING, TypeGuard

from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.replicas.replica_factory import AnyPartition
from kvstore.node.requests.messages import FeedRequest
from kvstore.node.step_output import StepOutput

if TYPE_CHECKING:
    from kvstore.node.node import Node


def lacks_retention(host: AnyPartition | None) -> TypeGuard[LeaderPartition]:
    return isinstance(host, LeaderPartition) and (state := host.state) is not None and not state.retains_feed


class FirstReaders:
    """The requests of watches that wait at a leader, until every later leader would honour their cursors."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self.waiting: dict[int, FeedRequest] = {}

    def start_retention(self, out: StepOutput, host: LeaderPartition) -> None:
        """Propose it for the partition's keyspace, or request that from the leader. Raises KvError."""
        groups, carrier = self._node.replicas, host.carrier
        assert isinstance(carrier, SharedGroup), "a group with a single partition always retains its feed"
        if carrier.raft.is_leader:
            carrier.changes.retain_feeds(groups.place_of(host.group).keyspace)
            groups.touch(carrier.group)
        elif carrier.raft.leader is not None:
            self._node.forwards.notify(out, FeedRequest(host.group), carrier.raft.leader)

    def wait(self, out: StepOutput, handle: int, request: FeedRequest, host: LeaderPartition) -> None:
        self.start_retention(out, host)
        self.waiting[handle] = request

    def pop_ready(self) -> list[tuple[int, FeedRequest]]:
        """Remove and return the requests that have nothing to wait for any more."""
        ready = [handle for handle, request in self.waiting.items() if not self._must_wait(handle, request)]
        return [(handle, self.waiting.pop(handle)) for handle in ready]

    def _must_wait(self, handle: int, request: FeedRequest) -> bool:
        host = self._node.replicas.partition(request.group)
        return lacks_retention(host) and host.raft.is_leader and self._node.open_requests.is_open(handle)
