"""Spare replicas: a busy replica sends each write at once only to the peers that its answer needs.

A small write costs a peer a message, an fsync and a reply, nearly as much as twenty together, and the reply costs the
sender a step. So the *spare* peers, those that the last answer did not wait for, *rest*: their writes are collected.

    a rest begins    with a write that follows within one interval on a write to all peers, if answers take less
    it ends          when the other peers have confirmed nothing for one interval: they are late, or the writes pause
                     with the first write after `REST_INTERVALS`, or after one interval if `REST_BYTES` are collected
                     at once if the protocol sees that a request waits for a resting peer

After a rest all peers get the next write, and compete for its answer. So a faster one replaces a slower one, and a peer
that stalls delays the answers by one interval, once. Rare writes never wait.

The literature on Paxos calls this thrifty. Safety does not depend on it: a rest is like a delay of the network. The
protocols keep the writes in `raft/append.py`, `leaderless/deferred_stores.py` and `multileader/spare_links.py`.
"""

from collections.abc import Iterable
from typing import Final

from kvstore.core.ids import NEVER, Millis, NodeId

REST_INTERVALS: Final = 5
REST_BYTES: Final = 64 << 10
"""A longer rest would save little for these writes, and their receiver answers nothing while it stores them."""
IDLE_MS: Final = 5_000


class SpareReplicas:
    """The spare peers of one replica, and the timer of their rest. With an interval of 0 no peer rests."""

    def __init__(self, interval_ms: int) -> None:
        self._interval_ms = interval_ms
        self._spare: list[NodeId] = []
        self._sent_to_all_at = Millis(-NEVER)
        self._unanswered_since = NEVER
        """The time of the first write after the last answer."""
        self._are_answers_quick = False
        self._collected_bytes = 0
        self.resting: list[NodeId] = []
        self.due_at = NEVER
        """When the protocol must call `end_rest`, and send what it has collected."""

    def defers(self, now: Millis, size_bytes: int, *, may_defer: bool) -> bool:
        """Return whether a new write is kept from the `resting` peers. If not, they get the collected ones with it."""
        self._unanswered_since = min(self._unanswered_since, now)
        is_long = self.resting and self._collected_bytes < REST_BYTES
        rest_ms = self._interval_ms * (REST_INTERVALS if is_long else 1)
        if not (may_defer and self._spare and now - self._sent_to_all_at < rest_ms):
            self._sent_to_all_at = now
            self._reset()
            return False

        if not self.resting:
            self.resting = self._spare
            self.due_at = Millis(now + self._interval_ms)
        self._collected_bytes += size_bytes
        return True

    def on_answered(self, now: Millis, spare: list[NodeId]) -> None:
        """Record that the oldest waiting write has enough copies without these peers."""
        if self._unanswered_since != NEVER:
            self._are_answers_quick = now - self._unanswered_since < self._interval_ms
            self._unanswered_since = NEVER

        # With slower answers each rest would end before the next one, and only take away the competition.
        self._spare = spare if self._are_answers_quick else []
        if self.resting:
            # A resting peer that has won the last competition is needed from now on.
            self.due_at = Millis(now + self._interval_ms) if spare == self.resting else now

    def end_rest(self) -> None:
        """Let no peer rest until another answer has shown which are spare."""
        self._spare = []
        self._reset()

    def _reset(self) -> None:
        self.resting = []
        self.due_at = NEVER
        self._collected_bytes = 0

    def disable(self) -> None:
        """Make a rest due, and begin no other, because the node stops."""
        self._interval_ms = 0
        if self.resting:
            self.due_at = Millis(0)


class IdleReplicas:
    """Which replicas serve no clients, in the modes where each one may.

    Peers rest only while all of them are idle. Otherwise reads would find a resting replica stale and repair it, and
    writes would conflict with those that it lacks, or wait for them. Each acknowledgement says whether its sender is
    idle. A node of 1.0 never says so.
    """

    def __init__(self) -> None:
        self.served_at = Millis(-NEVER)
        """When this replica last got a request of a client."""
        self._peers: set[NodeId] = set()

    def is_idle(self, now: Millis) -> bool:
        """Return whether this replica is idle."""
        return now - self.served_at >= IDLE_MS

    def set_peer(self, peer: NodeId, *, is_idle: bool) -> None:
        if is_idle:
            self._peers.add(peer)
        else:
            self._peers.discard(peer)

    def are_idle(self, peers: Iterable[NodeId]) -> bool:
        return self._peers.issuperset(peers)
