"""Deferred stores: a busy coordinator collects the `Store` messages for the replicas that a majority does not need.

`replication/spare_replicas.py` says when these rest. A write always goes to a majority at once, even if it waits for
fewer disks. No other message overtakes the collected ones, so a read that involves the coordinator does not have to
repair a replica that only rests.
"""

from collections import deque

from kvstore.core.ids import Millis, NodeId
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import Message, Store
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.spare_replicas import SpareReplicas


class DeferredStores:
    """The messages that one coordinator keeps from its resting peers."""

    def __init__(self, interval_ms: int) -> None:
        self.spares = SpareReplicas(interval_ms)
        self.messages: list[tuple[NodeId, Message]] = []
        self._receivers: list[NodeId] = []
        self._awaited: deque[int] = deque()
        """The ids of those that are not on the disks of a majority yet."""

    def defer(self, state: ReplicaState, now: Millis, message: Store, needed: int) -> list[NodeId]:
        """Keep the message of client writes that wait for `needed` disks. Return the peers that get it later."""
        is_settled = not (state.is_changing or state.is_splitting or state.down.intersection(state.peers))
        may_defer = is_settled and needed <= state.majority and state.idle.are_idle(state.peers)
        size_bytes = sum([len(key) + len(record) for key, record in message.records])
        if not self.spares.defers(now, size_bytes, may_defer=may_defer):
            return []

        self._receivers = self.spares.resting
        self.messages += [(peer, message) for peer in self._receivers]
        self._awaited.append(message.id)
        return self._receivers

    def on_majority(self, state: ReplicaState, now: Millis, number: int, stored: set[NodeId]) -> None:
        """Record that a majority has the records of a `Store`."""
        if self._awaited and number == self._awaited[0]:
            self._awaited.popleft()
        elif self._awaited and number > self._awaited[0]:
            return  # an earlier one was lost or refused, so this one must not prolong the rest
        self.spares.on_answered(now, [peer for peer in state.peers if peer not in stored])

    def end_step(self, state: ReplicaState, now: Millis, out: Effects) -> None:
        """Send the messages if the rest is over, or if the step sends their receivers anything else."""
        is_addressed = not {peer for peer, _ in out.send + out.send_after_fsync}.isdisjoint(self._receivers)
        # After a vote, a round of tombstone collection may complete. Then the peers would reject these records.
        if is_addressed or now >= self.spares.due_at or state.gc_epochs.changed:
            self.send(out)

    def send(self, out: Effects) -> None:
        """End the rest."""
        out.send[:0] = self.messages
        self.messages = []
        self._awaited.clear()
        self.spares.end_rest()
