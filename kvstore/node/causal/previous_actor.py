"""Decides whether one replica may continue to write as the actor of the node's previous process.

An actor (`clocks/causality.py`) must never use a counter twice, so a replica that may have lost writes takes a new
actor. But each actor makes version vectors longer. So at an orderly stop the partition stores a `ShutdownRecord` with
its actor and counter.

After the next start, this class holds the record until `OrderlyStops` confirms that enough other nodes have recorded
that start. Then no copy of the disk can use the record again, and the actor may continue.
"""

from kvstore.core.errors import NotReady
from kvstore.core.ids import Index, Millis, NodeId, PartitionId
from kvstore.node.storage.orderly_stops import OrderlyStops
from kvstore.storage.replica_metadata import ShutdownRecord


class PreviousActor:
    """The record that the previous process left for one replica."""

    def __init__(self, me: NodeId, stops: OrderlyStops) -> None:
        self._me = me
        self._stops = stops
        self._record: ShutdownRecord | None = None

    def load(self, partition: PartitionId, stored: ShutdownRecord | None, log_end: Index, now: Millis) -> None:
        """Take the stored record, if nothing has run on this disk since it was made."""
        self._record = self._stops.take(partition, stored, log_end, now)

    @property
    def is_undecided(self) -> bool:
        return self._record is not None

    def abandon(self) -> None:
        """Give the actor up, because the replica may have lost some of its writes."""
        self._record = None

    def pop_confirmed(self) -> ShutdownRecord | None:
        """Return the record, once, if its actor may continue. Raises NotReady while it awaits confirmation."""
        record = self._record
        if record is None:
            return None
        if self._stops.is_pending(record):
            raise NotReady(f"{self._me} has just started and waits until that is recorded; nothing was done")
        self._record = None
        return record if self._stops.is_confirmed(record) else None

    def next_record(
        self, actor: int, counter: int, log_end: Index, replicas: tuple[NodeId, ...]
    ) -> ShutdownRecord | None:
        """Return the record for the next process, given the replica's present actor; None if that has never written.

        A record that this process has not used is passed on instead. It keeps its witnesses unless it is confirmed.
        """
        if self._record is not None:
            if not self._stops.is_confirmed(self._record):
                return self._stops.renewed(self._record)
            actor = self._record.actor
            counter = self._record.counter
        return self._stops.new_record(actor, counter, log_end, replicas) if counter else None
