"""The horizon of a leader: the time up to which it has all writes of the other replicas.

The second attempt of a retried write may wait on a replica that is away. So a leader forgets operation ids only behind
its horizon (`node/causal/operations.py`).

The rule is that of tombstones (`tombstone_gc.py`): each replica has confirmed a write of that time, and this leader has
applied what the replica had by then. Offline leaders do not count, because no client retries its write at another one.
"""

from kvstore.clocks.causality import Context, descends
from kvstore.core.ids import NodeId
from kvstore.replication.multileader.state import ReplicaState


class Horizon:
    """Advances in rounds, by the vectors that replication exchanges anyway."""

    def __init__(self) -> None:
        self.timestamp = 0
        """0 until all replicas have been heard since the start."""
        self.unheard: list[NodeId] = []
        """The replicas for which the present round waits."""

        self._next_timestamp = 0
        self._next_vector: Context = {}
        """What this leader had when the round began."""
        self._answers: dict[NodeId, Context] = {}
        """The first vector of each replica that includes that."""

    def advance(self, state: ReplicaState, latest: int) -> None:
        """End the round if all replicas have been heard, and begin one for the timestamp of the latest write."""
        if self._is_round_over(state):
            self.timestamp = self._next_timestamp
            self._next_timestamp = latest
            self._next_vector = state.vector
            self._answers = {}
            if self._is_round_over(state):
                self.timestamp = latest

    def _is_round_over(self, state: ReplicaState) -> bool:
        self.unheard = _former_leaders(state)
        for link in state.links.values():
            if not link.is_replica:
                continue
            if link.ever_sent_vector and descends(link.vector, self._next_vector):
                self._answers.setdefault(link.peer, link.vector)

            # Under load this leader never has all of the latest vector. After a lost disk it never gets the first.
            answer = self._answers.get(link.peer)
            if answer is None or not (descends(state.vector, answer) or descends(state.vector, link.vector)):
                self.unheard.append(link.peer)
        return not self.unheard


def _former_leaders(state: ReplicaState) -> list[NodeId]:
    """Return the nodes whose replicas were rebuilt elsewhere. They have no link, but still deliver their writes."""
    return sorted(state.membership.dead)
