"""Change feed of a replica of a leaderless partition: records in the order in which this replica got them.

Each replica has its own order, and each record reaches all replicas. A client that watches queries all of them, and
skips the changes that another one has sent. So a replica needs to keep only the end of its log, and nothing of it after
a restart: then it answers with FeedCompacted.
"""

from collections.abc import Iterator

from kvstore.core.causality import Context, encode_context
from kvstore.core.change_feed import COMMANDS_OF_NEXT, ChangeBatch, encode_row
from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import Millis, NodeId
from kvstore.core.log_entries import Entry
from kvstore.core.session_token import LOG
from kvstore.node.feeds.leader_feed import DecodedEntries
from kvstore.node.leaderless.log import read_payload
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.requests import Receipt
from kvstore.placement.keyspace_table import Place

ACTOR_KEY, SENT_KEY = COMMANDS_OF_NEXT, COMMANDS_OF_NEXT + 1
"""Two entries of a position: the actor of the replica whose log it refers to, which changes with each start; and how
many records of the next log entry were sent.
"""


class ReplicaFeed:
    """The feed of one replica."""

    def __init__(self, partition: LeaderlessPartition, me: NodeId, where: Place) -> None:
        self.partition, self._me, self._partition_place = partition, me, where
        self._cache: DecodedEntries[list[ChangeBatch]] = DecodedEntries()

    def check(self, now: Millis) -> None:
        """Check that this node can serve the feed. Raises MergeFunctionMissing."""
        self.partition.check_can_serve()

    @property
    def end(self) -> int:
        """A number that changes whenever an entry is on disk."""
        return self.partition.replica.persisted

    @property
    def end_position(self) -> Context:
        """The position after all entries on disk."""
        return self._position(self.end)

    def _position(self, index: int, delivered: int = 0) -> Context:
        return {LOG: index, ACTOR_KEY: self.partition.replica.actor} | ({SENT_KEY: delivered} if delivered else {})

    @property
    def stamp(self) -> int:
        """The stamp of the last write."""
        return self.partition.state.stamp

    def receipt(self) -> Receipt:
        """Return the receipt for answers of this feed."""
        return Receipt(
            "leaderless",
            self.partition.group,
            self._partition_place.number,
            0,
            self._me,
            index=self.end,
            stamp=self.stamp,
        )

    def after(self, position: Context) -> Iterator[ChangeBatch]:
        """Yield the records that came after a position. Raises FeedCompacted or Corruption."""
        index, end, tail = position.get(LOG, 0), self.end, self.partition.tail
        if position.get(ACTOR_KEY) != self.partition.replica.actor or index < tail.begins:
            raise FeedCompacted(f"{self._me} does not have all changes since this cursor any more")
        delivered = position.get(SENT_KEY, 0)
        for entry in tail.after(index):
            if entry.index > end:
                return
            yield from (self._cache.get(entry.index) or self._read(entry))[delivered:]
            delivered = 0

    def _read(self, entry: Entry) -> list[ChangeBatch]:
        records, _ = read_payload(entry.payload)
        made = [
            ChangeBatch(
                encode_context(self._position(entry.index - 1, nth)),
                self.stamp,
                [(key, encode_row((key, self.partition.record_for_feed(record))))],
            )
            for nth, (key, record) in enumerate(records, 1)
        ]
        return self._cache.put(entry.index, made, len(entry.payload))
