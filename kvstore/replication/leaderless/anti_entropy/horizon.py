"""The horizon of a replica: the time up to which it has all writes of the other replicas.

The second attempt of a retried write may wait on a replica that is away. So a replica forgets operation ids only behind
its horizon (`node/causal/operations.py`). The horizon stands still for the same nodes as the collection of tombstones.

Regular exchanges cannot advance it: only one side learns their result, and under load they skip some records. So in
each round the replica pulls from every peer all that it lacks.
"""

from typing import Final

from kvstore.core.ids import Millis, NodeId
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import ExchangeResult
from kvstore.replication.leaderless.configuration import Configuration
from kvstore.replication.leaderless.state import ReplicaState

INTERVAL_MS: Final = 300_000
"""Between the beginnings of two rounds. Operation ids are kept for about this much longer than they must be."""


class Horizon:
    """The rounds of one replica."""

    def __init__(self) -> None:
        self.timestamp = 0
        """0 until all replicas have been heard since the start."""
        self._next_timestamp = 0
        self._next_round_at: Millis | None = None
        self._awaited: set[NodeId] = set()
        self._failed: set[NodeId] = set()
        """The peers whose exchange has failed in the last round."""

    def unheard(self, state: ReplicaState) -> list[NodeId]:
        """Return the nodes that keep the horizon from advancing."""
        if state.throttle.is_paused:
            return list(state.peers)
        failed = self._failed.intersection(state.peers)
        return sorted(failed | _nodes_away(state))

    def begin_round(self, state: ReplicaState, now: Millis) -> list[NodeId]:
        """Begin a round if one is due. Return the peers from which the replica has to pull."""
        if self._next_round_at is None:
            self._next_round_at = Millis(now + INTERVAL_MS)
        if now < self._next_round_at or self._awaited or self.timestamp == state.table.timestamp:
            return []

        if _nodes_away(state) or state.throttle.is_paused or state.is_recovering:
            return []

        self._next_round_at = Millis(now + INTERVAL_MS)
        self._next_timestamp = state.table.timestamp
        self._awaited = set(state.peers).intersection(state.senders)
        self._failed = set()
        return sorted(self._awaited)

    def on_compared(self, outcome: ExchangeResult) -> None:
        self._awaited.discard(outcome.peer)
        if outcome.failed:
            self._failed.add(outcome.peer)
        if not (self._awaited or self._failed):
            self.timestamp = self._next_timestamp


def _nodes_away(state: ReplicaState) -> set[NodeId]:
    """Return the nodes that may have a second attempt, and from which the replica cannot pull it now."""
    down = state.down.intersection((*state.peers, *state.fallback_nodes))  # a fallback node may have it as a hint
    return down | _former_replicas(state.configuration)


def _former_replicas(configuration: Configuration) -> set[NodeId]:
    """Return the nodes whose replicas are rebuilt elsewhere, and that have not delivered their writes yet.

    During the last steps of that move and during the delivery, they are neither peers nor fallback nodes.
    """
    delivering = set(configuration.before) - set(configuration.after) if configuration.is_delivery else set()
    return delivering | configuration.dead
