"""Limits the writes of other nodes that a node replicates in one step, in all modes.

Several busy nodes together can send more than this one can store, and a node that was away gets the windows of all its
peers at once. In one step, these writes would delay its heartbeats and its clients for seconds. So the node asks
`defers` before it delivers a message with writes, and takes the waiting ones from `resume` in later steps.

To the protocols, a message that waits here is late, and one that does not fit is lost. They tolerate both.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from kvstore.core.ids import Millis, NodeId, ReplicaSetId
from kvstore.node.step.effects import Channel
from kvstore.node.step.output import StepOutput
from kvstore.replication.leaderless.messages import Store
from kvstore.replication.multileader.messages import Commits
from kvstore.replication.raft.messages import AppendRequest

STEP_BYTES_MAX = 64 << 10
"""Small writes of this size take up to 25 ms. The last message of a step may exceed it."""
SMALL_APPEND_BYTES: Final = 512
"""Such an append may renew a lease, so it does not wait for other replicas. Raft's window limits their number."""
WAITING_BYTES_MAX = 128 << 20
MESSAGE_BYTES: Final = 64
"""What a message counts besides its writes, so that empty ones are limited too."""
BUSY_MS: Final = 100
"""A replica is busy if the arrivals of its waiting messages span this time. It has work until the next heartbeat."""

ReplicatedWrites = AppendRequest | Store | Commits
_CHANNELS: Final = {AppendRequest: Channel.MAIN, Store: Channel.LEADERLESS, Commits: Channel.MULTILEADER}


class _Source(NamedTuple):
    replica_set_id: ReplicaSetId
    sender: NodeId


class _Deferred(NamedTuple):
    message: ReplicatedWrites
    size_bytes: int
    arrived_at: Millis


class ReplicationBacklog:
    """The messages that wait for a later step. Replicas and senders take turns, so that each sees progress."""

    def __init__(self) -> None:
        self.deferred: dict[_Source, deque[_Deferred]] = {}
        self.waiting_bytes = 0

    def defers(self, out: StepOutput, replica_set_id: ReplicaSetId, sender: NodeId, message: ReplicatedWrites) -> bool:
        """Take a message unless it may be delivered at once, and return whether it was taken."""
        size_bytes = _size_of(message)
        is_small_append = size_bytes <= SMALL_APPEND_BYTES and type(message) is AppendRequest
        if is_small_append and (replica_set_id, sender) not in self.deferred:
            return False
        if out.replicated_bytes < STEP_BYTES_MAX and not self.deferred:  # or it would take the room of those that wait
            out.replicated_bytes += size_bytes
            return False

        if self.waiting_bytes < WAITING_BYTES_MAX:
            waiting = self.deferred.setdefault(_Source(replica_set_id, sender), deque())
            waiting.append(_Deferred(message, size_bytes, out.now.monotonic))
            self.waiting_bytes += size_bytes
        return True

    def resume(self, out: StepOutput) -> Iterator[tuple[ReplicaSetId, NodeId, ReplicatedWrites]]:
        """Yield messages while the step has room."""
        while self.deferred and out.replicated_bytes < STEP_BYTES_MAX:
            source = next(iter(self.deferred))
            waiting = self.deferred.pop(source)
            message, size_bytes, _ = waiting.popleft()
            if waiting:
                self.deferred[source] = waiting  # now it has the last turn

            self.waiting_bytes -= size_bytes
            out.replicated_bytes += size_bytes
            yield source.replica_set_id, source.sender, message

    def busy_replica_sets(self) -> dict[NodeId, list[ReplicaSetId]]:
        """Return the replicas to which each peer should send no more for now (`requests/busy_replicas.py`)."""
        busy: dict[NodeId, list[ReplicaSetId]] = {}
        for source, waiting in self.deferred.items():
            # A multi-leader write must not wait for a replica that catches up, so this node begins fewer instead.
            may_hold_writes = not isinstance(waiting[0].message, Commits)
            if may_hold_writes and waiting[-1].arrived_at - waiting[0].arrived_at >= BUSY_MS:
                busy.setdefault(source.sender, []).append(source.replica_set_id)
        return busy

    @property
    def has_multileader_writes(self) -> bool:
        return any(type(waiting[0].message) is Commits for waiting in self.deferred.values())

    def has_messages_of(self, sender: NodeId, channel: Channel) -> bool:
        return any(
            source.sender == sender and _CHANNELS[type(waiting[0].message)] is channel
            for source, waiting in self.deferred.items()
        )

    def on_peer_restarted(self, peer: NodeId) -> None:
        """Drop the messages of its earlier process: the new one must not get acknowledgements for them."""
        for source in [each for each in self.deferred if each.sender == peer]:
            self.waiting_bytes -= sum(each.size_bytes for each in self.deferred.pop(source))


def _size_of(message: ReplicatedWrites) -> int:
    size_bytes = MESSAGE_BYTES
    if isinstance(message, AppendRequest):
        for entry in message.entries:
            size_bytes += len(entry.payload)
    elif isinstance(message, Store):
        for key, record in message.records:
            size_bytes += len(key) + len(record)
    else:
        size_bytes += sum(map(len, message.change_sets))
    return size_bytes
