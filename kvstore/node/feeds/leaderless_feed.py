"""The change feed of a leaderless replica: the records of a partition in the order in which this replica got them.

Each replica has its own order, and each record reaches all replicas. A client that watches queries all of them, and
skips the changes that another one has sent. So a replica needs to keep only the *tail* of its log, and nothing of it
after a restart: then the id of its log, the *actor*, has changed, and it answers with FeedCompacted.

A *position* says how far a watch has read. It has the actor, an entry, and the number of records of the next entry that
were sent. A client adds {actor: entry} for the other replicas that it reads.

After a move, the feed begins with a *history*: the end of the feed of an old replica, its *source*. The new
replica has compared its records with those of the source, so its own log is needed only from that comparison on.
"""

from collections.abc import Iterator

from kvstore.core.causality import Context, decode_context, encode_context
from kvstore.core.change_feed import ACTOR_KEY, REPLICA_SENT_KEY, ChangeBatch
from kvstore.core.ids import NodeId
from kvstore.core.log_entries import Entry
from kvstore.core.session_token import LOG
from kvstore.node.feeds.causal_feeds import CausalFeed
from kvstore.node.feeds.feed import LogOffset
from kvstore.node.feeds.feed_history import FeedHistory
from kvstore.node.leaderless.log import read_payload
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.placement.replica_change import ReplicaChange


class ReplicaFeed(CausalFeed[LeaderlessPartition]):
    """The feed of one replica."""

    @property
    def end_position(self) -> Context:
        """The position after all entries on disk. The first one that is given out is noted: no cursor is older."""
        if self.partition.tail.first_read is None:
            self.partition.tail.first_read = self.end
        return self._position(self.end)

    def _position(self, index: int, delivered: int = 0) -> Context:
        position = {LOG: index, ACTOR_KEY: self.partition.replica.log_id}
        if delivered:
            position[REPLICA_SENT_KEY] = delivered
        return position

    def history_sources(self, change: ReplicaChange) -> list[NodeId]:
        """Return the old replica whose feed this one can continue; none after a restart."""
        compared = self.partition.replica.compared_source
        if compared is None:
            return []
        source, _ = compared
        return [source]

    def continuation(self, history: FeedHistory) -> Context | None:
        """Return the position in the log that follows a history; None if the history may still lack records that the
        source had in the comparison (`replication/leaderless/catch_up.py`).
        """
        compared = self.partition.replica.compared_source
        end = decode_context(history.position)
        is_in_sources_log = end[ACTOR_KEY] == history.source_end[ACTOR_KEY]
        if compared is None or not is_in_sources_log or end[LOG] < history.source_end[LOG]:
            return None
        _, own_index = compared
        return self._position(own_index)

    def _first_in_log(self) -> Context:
        tail = self.partition.tail
        return self._position(max(tail.begins, self.end if tail.first_read is None else tail.first_read))

    def _has_read(self, position: Context, at: Context) -> bool:
        read = _offset_at_actor(position, at[ACTOR_KEY])
        return read is not None and read >= (at[LOG], at.get(REPLICA_SENT_KEY, 0))

    def offset_in_log(self, position: Context) -> LogOffset | None:
        read = _offset_at_actor(position, self.partition.replica.log_id)
        if read is None or read.entry < self.partition.tail.begins:
            return None
        return read

    def _log_after(self, index: int, delivered: int) -> Iterator[ChangeBatch]:
        end = self.end
        for entry in self.partition.tail.after(index):
            if entry.index > end:
                return
            yield from (self.decoded.get(entry.index) or self._read(entry))[delivered:]
            delivered = 0

    @property
    def _complete_after(self) -> int:
        return self.partition.tail.begins

    def _log_back_to(self, first: int) -> Iterator[ChangeBatch]:
        for entry in reversed(list(self.partition.tail.after(first))):
            yield ChangeBatch(encode_context(self._position(entry.index)), self.stamp, [])
            yield from reversed(self._read(entry))
        yield ChangeBatch(encode_context(self._position(first)), self.stamp, [])

    def _read(self, entry: Entry) -> list[ChangeBatch]:
        records, _ = read_payload(entry.payload)
        batches = [
            ChangeBatch(
                encode_context(self._position(entry.index - 1, nth)),
                self.stamp,
                [self._row(key, self.partition.record_for_feed(record))],
            )
            for nth, (key, record) in enumerate(records, 1)
        ]
        return self.decoded.put(entry.index, batches, len(entry.payload))


def _offset_at_actor(position: Context, actor: int) -> LogOffset | None:
    """Return up to which entry and record a leaderless position has read the log of an actor; None: not at all."""
    if position.get(ACTOR_KEY) == actor:
        return LogOffset(position.get(LOG, 0), position.get(REPLICA_SENT_KEY, 0))
    if actor in position:
        return LogOffset(position[actor], 0)
    return None
