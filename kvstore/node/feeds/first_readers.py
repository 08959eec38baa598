"""Starts the retention of a partition's change feed when it is first watched or backed up.

Partitions in leader mode share the log of a Raft group. When that log is cut, only retained feeds are archived
(`leader/group/log_retention.py`), so keyspaces without such readers cost nothing. Retention begins with a log entry, so
that all replicas agree on it.

The request router lets the first request of a watch wait here until that entry is applied; at the end of each step the
node routes those of `pop_ready` again. A backup only calls `start_retention`.

A multileader watch reads one leader, but may continue at any. So that leader regularly sends the others a request
without a position, which starts their retention, too.
"""

from typing import Final, TypeGuard

from kvstore.core.ids import Millis
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.peers.forwards import Forwards
from kvstore.node.replicas.kinds import AnyPartition
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.open_requests import OpenRequests
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import FeedRequest

ANNOUNCE_INTERVAL_MS: Final = 30_000


def lacks_retention(partition: AnyPartition | None) -> TypeGuard[LeaderPartition]:
    """Return whether this is an open partition in leader mode that does not retain its feed yet."""
    return isinstance(partition, LeaderPartition) and (state := partition.state) is not None and not state.retains_feed


class FirstReaders:
    """The requests of watches that wait at a leader, until every later leader would honour their cursors."""

    def __init__(self, replicas: Replicas, forwards: Forwards, open_requests: OpenRequests) -> None:
        self._replicas = replicas
        self._forwards = forwards
        self._open_requests = open_requests
        self.waiting: dict[int, FeedRequest] = {}

    def start_retention(self, out: StepOutput, partition: LeaderPartition) -> None:
        """Propose retention for the partition's keyspace, or request that from the leader. Raises KvError."""
        raft_group = partition.raft_group
        assert isinstance(raft_group, SharedGroup), "a group with a single partition always retains its feed"
        if raft_group.raft.is_leader:
            raft_group.changes.retain_feeds(self._replicas.place_of(partition.id).keyspace)
            self._replicas.touch(raft_group.id)
        elif raft_group.raft.leader is not None:
            self._forwards.notify(out, FeedRequest(partition.id), raft_group.raft.leader)

    def retain_at_leaders(self, out: StepOutput, partition: MultileaderPartition, *, is_announcement: bool) -> None:
        """Retain a multileader feed here, and announce the watch to the other leaders unless one of them has."""
        partition.retain_feed(out)
        if is_announcement or partition.replica.state.is_offline_leader:
            return

        partition.replica.state.idle.served_at = out.now.monotonic  # so that its peers send their writes at once
        if out.now.monotonic >= partition.announces_watch_at:
            partition.announces_watch_at = Millis(out.now.monotonic + ANNOUNCE_INTERVAL_MS)
            for peer in partition.replica.state.up:
                self._forwards.notify(out, FeedRequest(partition.id), peer)

    def wait(self, out: StepOutput, request_id: int, request: FeedRequest, partition: LeaderPartition) -> None:
        self.start_retention(out, partition)
        self.waiting[request_id] = request

    def pop_ready(self) -> list[tuple[int, FeedRequest]]:
        """Remove and return the requests that have nothing to wait for any more."""
        ready = [request_id for request_id, request in self.waiting.items() if not self._must_wait(request_id, request)]
        return [(request_id, self.waiting.pop(request_id)) for request_id in ready]

    def _must_wait(self, request_id: int, request: FeedRequest) -> bool:
        partition = self._replicas.partition(request.group)
        return lacks_retention(partition) and partition.raft.is_leader and self._open_requests.is_open(request_id)
