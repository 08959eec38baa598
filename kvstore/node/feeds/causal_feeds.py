"""Change feeds of leaderless and multileader partitions, each read from the log of one replica.

*Leaderless* (`ReplicaFeed`): records in the order in which this replica got them.

Each replica has its own order, and each record reaches all replicas. A client that watches queries all of them, and
skips the changes that another one has sent. So a replica needs to keep only the end of its log, and nothing of it after
a restart: then its actor has changed, and it answers with FeedCompacted.

*Multileader* (`VectorFeed`): changes in the order of the log of one leader.

A position is the vector of everything that the leader had applied. Any other leader can continue from it: it starts at
the last point of its own log where it had applied no more than that. The position also has the log index of the leader
that sent it, which itself needs no search. Only changes on the leader's disk are sent: after a crash the same number
could name another write.

A change has the present record of its key, with all siblings. If the value has been replaced since, it is sent as it
was where values are plain; otherwise the present record is sent. So the last change of a key in a log has everything
that the leader knows of it. A client that comes from a leader that knew more gets some changes again: each of two
leaders may have sent one of two siblings, and only the second one sends both together.
"""

from collections.abc import Iterator
from typing import Generic, TypeVar

from kvstore.core.causality import Context, encode_context
from kvstore.core.change_feed import COMMANDS_OF_NEXT, ChangeBatch, encode_row
from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import Index, Millis, NodeId
from kvstore.core.log_entries import Entry
from kvstore.core.session_token import LOG
from kvstore.node.causal_partition import CausalPartition
from kvstore.node.feeds.leader_feed import DecodedEntries
from kvstore.node.leaderless.log import read_payload
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.requests import Receipt
from kvstore.placement.keyspace_table import Place
from kvstore.replication.multileader.change_sets import Change, decode_commit
from kvstore.replication.multileader.conflict_policies import SIBLINGS, build_versions, encode_record
from kvstore.replication.multileader.log import LoggedStep

ACTOR_KEY = COMMANDS_OF_NEXT
"""Entry of a position: the actor of the replica whose log index is under LOG."""
REPLICA_SENT_KEY = COMMANDS_OF_NEXT + 1
"""Entry of a leaderless position: how many records of the next log entry were sent."""
VECTOR_SENT_KEY = -COMMANDS_OF_NEXT
"""Entry of a multileader position: how many changes of the next log entry were sent. No actor is negative."""
ENTRIES_AT_ONCE = 64

P = TypeVar("P", bound=CausalPartition)


class CausalFeed(Generic[P]):
    """What the feeds of both modes have in common."""

    def __init__(self, partition: P, me: NodeId, where: Place) -> None:
        self.partition: P = partition
        self._me, self._partition_place = me, where
        self._cache: DecodedEntries[list[ChangeBatch]] = DecodedEntries()

    def check(self, now: Millis) -> None:
        """Check that this node can serve the feed. Raises MergeFunctionMissing."""
        self.partition.check_can_serve()

    @property
    def end(self) -> int:
        """A number that changes whenever an entry is on disk."""
        return self.partition.replica.persisted

    @property
    def stamp(self) -> int:
        """The stamp of the last write."""
        return self.partition.state.stamp

    def receipt(self) -> Receipt:
        """Return the receipt for answers of this feed."""
        place = self._partition_place
        mode = place.keyspace.settings.mode
        return Receipt(mode, self.partition.group, place.number, 0, self._me, index=self.end, stamp=self.stamp)


class ReplicaFeed(CausalFeed[LeaderlessPartition]):
    """The feed of one replica."""

    @property
    def end_position(self) -> Context:
        """The position after all entries on disk."""
        return self._position(self.end)

    def _position(self, index: int, delivered: int = 0) -> Context:
        return {LOG: index, ACTOR_KEY: self.partition.replica.actor} | (
            {REPLICA_SENT_KEY: delivered} if delivered else {}
        )

    def after(self, position: Context) -> Iterator[ChangeBatch]:
        """Yield the records that came after a position. Raises FeedCompacted or Corruption."""
        index, end, tail = position.get(LOG, 0), self.end, self.partition.tail
        if position.get(ACTOR_KEY) != self.partition.replica.actor or index < tail.begins:
            raise FeedCompacted(f"{self._me} does not have all changes since this cursor any more")
        delivered = position.get(REPLICA_SENT_KEY, 0)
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


class VectorFeed(CausalFeed[MultileaderPartition]):
    """The feed of one leader."""

    def check(self, now: Millis) -> None:
        """Check that this node can serve the feed. Raises NotReady or MergeFunctionMissing."""
        super().check(now)
        self.partition.replica.check_serving()

    @property
    def end_position(self) -> Context:
        """The position after all entries on disk."""
        return self._position(self.end, self.partition.replica.log.at(Index(self.end)).vector)

    def _position(self, index: int, vector: Context) -> Context:
        return {**vector, LOG: index, ACTOR_KEY: self.partition.replica.actor}

    # ── the log ──────────────────────────────────────────────────────────────────────────────────────────────────

    def after(self, position: Context) -> Iterator[ChangeBatch]:
        """Yield the changes after a position. Raises FeedCompacted or Corruption."""
        log, end = self.partition.replica.log, Index(self.end)
        index: Index | None = Index(position.get(LOG, 0))
        delivered = position.get(VECTOR_SENT_KEY, 0)
        if (
            position.get(ACTOR_KEY) != self.partition.replica.actor
            or not log.start_index <= position.get(LOG, 0) <= end
        ):
            index, delivered = log.find_position(position, log.at(end).vector, end), 0
        if index is None:
            raise FeedCompacted("the log does not reach back to this cursor any more")
        vector = log.at(index).vector
        while index < end:
            for number, step in log.after(index, min(ENTRIES_AT_ONCE, end - index)):
                yield from (self._cache.get(number) or self._read(number, step, vector))[delivered:]
                index, vector, delivered = number, step.vector, 0

    def _read(self, number: Index, step: LoggedStep, before: Context) -> list[ChangeBatch]:
        """Decode an entry: its writes, then the records merged from another leader's state. Each is a batch."""
        changes = [change for logged in step.commits for change in decode_commit(logged.data).changes]
        rows = [(change.key, self._record(change), change.sibling.stamp) for change in changes]
        rows += [(key, record, self.stamp) for key, record in step.records]
        begins, ends = self._position(number - 1, before), self._position(number, step.vector)
        made = [
            ChangeBatch(
                encode_context({**begins, VECTOR_SENT_KEY: nth} if nth < len(rows) else ends),
                stamp,
                [(key, encode_row((key, self.partition.record_for_feed(record))))],
            )
            for nth, (key, record, stamp) in enumerate(rows, 1)
        ]
        return self._cache.put(number, made, sum(len(key) + len(record) for key, record, _ in rows))

    def _record(self, change: Change) -> bytes:
        """Return the present record of the key; or the written value, if a later change has its replacement."""
        state, sibling = self.partition.state, change.sibling
        is_plain = sibling.value is not None and self.partition.replica.settings.policy is SIBLINGS
        if is_plain and all(each.dot != sibling.dot for each in state.known(change.key).siblings):
            return encode_record(build_versions([sibling]))
        return state.record(change.key)
