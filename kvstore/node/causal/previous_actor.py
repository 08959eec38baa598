"""Decides whether one replica may continue to write as the actor of the node's previous process.

A replica numbers its writes under an id, its *actor*. A number must never be used twice, so a replica that may have
lost writes takes a new actor. But each actor makes version vectors longer. So at an orderly stop the partition stores a
`StopMark` with its actor and counter. After the next start the mark is *pending* until enough other nodes, its
*witnesses*, have recorded that start. Then it is *confirmed*: no copy of the disk can use it again, and the actor may
continue. `OrderlyStops` knows the witnesses; this class holds one partition's mark until that is decided.
"""

from kvstore.core.errors import NotReady
from kvstore.core.ids import Index, Millis, NodeId, PartitionId
from kvstore.node.storage.orderly_stops import OrderlyStops
from kvstore.storage.replica_metadata import StopMark


class PreviousActor:
    """The mark that the previous process left for one replica."""

    def __init__(self, me: NodeId, stops: OrderlyStops) -> None:
        self._me = me
        self._stops = stops
        self._mark: StopMark | None = None

    def load(self, partition: PartitionId, stored: StopMark | None, log_end: Index, now: Millis) -> None:
        """Take the stored mark, if nothing has run on this disk since it was made."""
        self._mark = self._stops.take(partition, stored, log_end, now)

    @property
    def is_undecided(self) -> bool:
        return self._mark is not None

    def abandon(self) -> None:
        """Give the actor up, because the replica may have lost some of its writes."""
        self._mark = None

    def pop_confirmed(self) -> StopMark | None:
        """Return the mark, once, if its actor may continue. Raises NotReady while it is pending."""
        mark = self._mark
        if mark is None:
            return None
        if self._stops.is_pending(mark):
            raise NotReady(f"{self._me} has just started and waits until that is recorded; nothing was done")
        self._mark = None
        return mark if self._stops.is_confirmed(mark) else None

    def next_mark(self, actor: int, counter: int, log_end: Index, replicas: tuple[NodeId, ...]) -> StopMark | None:
        """Return the mark for the next process, given the replica's present actor; None if that has never written.

        A mark that this process has not used is passed on instead. It keeps its witnesses unless it is confirmed.
        """
        if self._mark is not None:
            if not self._stops.is_confirmed(self._mark):
                return self._stops.renewed(self._mark)
            actor = self._mark.actor
            counter = self._mark.counter
        return self._stops.mark(actor, counter, log_end, replicas) if counter else None
