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

*Moves*: the feed of a new replica begins with the end of an old replica's feed (`feed_history.py`), and continues in
its own log. A watch that has read the old feed beyond that end continues there too, and gets some changes again.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from functools import partial
from typing import Generic, TypeVar

import msgspec

from kvstore.core.causality import Context, decode, decode_context, descends, encode_context, may_expire
from kvstore.core.change_feed import ACTOR_KEY, COMMANDS_OF_NEXT, REPLICA_SENT_KEY, ChangeBatch, encode_row
from kvstore.core.errors import FeedCompacted, NotReady
from kvstore.core.hybrid_clock import Stamp, wall_of
from kvstore.core.ids import Index, Millis, NodeId
from kvstore.core.log_entries import Entry
from kvstore.core.session_token import LOG
from kvstore.node.causal.causal_partition import CausalPartition
from kvstore.node.feeds.decoded_entries import DecodedEntries
from kvstore.node.feeds.examined_keys import LogPlace
from kvstore.node.feeds.feed_history import HISTORY_BYTES_MAX, FeedHistory
from kvstore.node.leaderless.log import read_payload
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.requests.messages import Receipt
from kvstore.placement.keyspace_table import Place
from kvstore.placement.replica_change import ReplicaChange
from kvstore.replication.multileader.change_sets import Change, decode_commit
from kvstore.replication.multileader.conflict_policies import SIBLINGS, build_versions, encode_record
from kvstore.replication.multileader.log import LoggedStep

VECTOR_SENT_KEY = -COMMANDS_OF_NEXT
"""Entry of a multileader position: how many changes of the next log entry were sent. No actor is negative."""
ENTRIES_AT_ONCE = 64

P = TypeVar("P", bound=CausalPartition)


class CausalFeed(ABC, Generic[P]):
    """What the feeds of both modes have in common."""

    def __init__(self, partition: P, me: NodeId, where: Place, *, is_copy: bool = False) -> None:
        """`is_copy`: the feed is read for a new replica, which applies the merge function only if a watch asks."""
        self.partition: P = partition
        self._merger = None if is_copy else partition.merger
        self._me, self._partition_place = me, where
        self.decoded: DecodedEntries[list[ChangeBatch]] = DecodedEntries()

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

    def after(self, position: Context) -> Iterator[ChangeBatch]:
        """Yield the changes after a position. Raises FeedCompacted or Corruption."""
        start = self.place_in_log(position)
        if start is None:
            history = self.usable_history()
            earlier = None if history is None else history.after(partial(self._has_read, position))
            if history is None or history.continues_at is None or earlier is None:
                raise FeedCompacted(f"{self._me} does not have all changes since this cursor any more")
            for at, rows in earlier:
                yield ChangeBatch(at, self.stamp, [self._row(key, record) for key, record in rows])
            yield ChangeBatch(encode_context(history.continues_at), self.stamp, [])
            yield from self.after(history.continues_at)
        else:
            yield from self._log_after(*start)

    def _row(self, key: bytes, record: bytes) -> tuple[bytes, msgspec.Raw]:
        """Return the row of a change, with one value if there is a merge function."""
        if record and self._merger is not None:
            record = self._merger.merge_for_reader(record, wall_of(Stamp(self.stamp)))
        return key, encode_row((key, record))

    @property
    def last_entry(self) -> Context:
        """The actor, and the last entry of the log, which may not be on disk yet."""
        return {LOG: self.partition.state.applied.index, ACTOR_KEY: self.partition.replica.log_id}

    @property
    def first_position(self) -> Context:
        """The position from which a new replica copies this feed."""
        history = self.usable_history()
        return self._first_in_log() if history is None else history.first_position

    def usable_history(self) -> FeedHistory | None:
        """Return the history. It is dropped once the log does not reach back to its end."""
        history = self.partition.feed_history
        if history is None or history.continues_at is None:
            return None
        if self.place_in_log(history.continues_at) is None:
            history.clear()
            return None
        return history

    @abstractmethod
    def place_in_log(self, position: Context) -> LogPlace | None:
        """Return the entry after which a position continues, and how many changes of the next one it has read; None if
        the log does not reach back to it.
        """

    @abstractmethod
    def _log_after(self, index: int, delivered: int) -> Iterator[ChangeBatch]:
        """Yield the changes after the result of `place_in_log`."""

    @abstractmethod
    def _first_in_log(self) -> Context:
        """Return the first position of the log that cursors may need."""

    @abstractmethod
    def _has_read(self, position: Context, at: Context) -> bool:
        """Return whether a watch with this position needs nothing up to the position `at` of the history."""


class ReplicaFeed(CausalFeed[LeaderlessPartition]):
    """The feed of one replica."""

    @property
    def end_position(self) -> Context:
        """The position after all entries on disk."""
        if self.partition.tail.first_read is None:
            self.partition.tail.first_read = self.end
        return self._position(self.end)

    def _position(self, index: int, delivered: int = 0) -> Context:
        return {LOG: index, ACTOR_KEY: self.partition.replica.log_id} | (
            {REPLICA_SENT_KEY: delivered} if delivered else {}
        )

    def history_sources(self, change: ReplicaChange) -> list[NodeId]:
        """Return the old replica whose feed this one can continue; none after a restart."""
        compared = self.partition.replica.compared_source
        return [] if compared is None else [compared[0]]

    def continuation(self, history: FeedHistory) -> Context | None:
        """Return the position in the log that follows a history; None if the history may still lack records that the
        source had in the comparison (`replication/leaderless/catch_up.py`).
        """
        compared, end = self.partition.replica.compared_source, decode_context(history.position)
        is_in_sources_log = end[ACTOR_KEY] == history.source_end[ACTOR_KEY]
        if compared is None or not is_in_sources_log or end[LOG] < history.source_end[LOG]:
            return None
        return self._position(compared[1])

    def _first_in_log(self) -> Context:
        tail = self.partition.tail
        return self._position(max(tail.begins, self.end if tail.first_read is None else tail.first_read))

    def _has_read(self, position: Context, at: Context) -> bool:
        read = _read_of(position, at[ACTOR_KEY])
        return read is not None and read >= (at[LOG], at.get(REPLICA_SENT_KEY, 0))

    def place_in_log(self, position: Context) -> LogPlace | None:
        read = _read_of(position, self.partition.replica.log_id)
        return None if read is None or read[0] < self.partition.tail.begins else read

    def _log_after(self, index: int, delivered: int) -> Iterator[ChangeBatch]:
        end = self.end
        for entry in self.partition.tail.after(index):
            if entry.index > end:
                return
            yield from (self.decoded.get(entry.index) or self._read(entry))[delivered:]
            delivered = 0

    def _read(self, entry: Entry) -> list[ChangeBatch]:
        records, _ = read_payload(entry.payload)
        made = [
            ChangeBatch(
                encode_context(self._position(entry.index - 1, nth)),
                self.stamp,
                [self._row(key, self.partition.record_for_feed(record))],
            )
            for nth, (key, record) in enumerate(records, 1)
        ]
        return self.decoded.put(entry.index, made, len(entry.payload))


def _read_of(position: Context, actor: int) -> tuple[int, int] | None:
    """Return up to which entry and record a leaderless position has read the log of an actor; None: not at all."""
    if position.get(ACTOR_KEY) == actor:
        return position.get(LOG, 0), position.get(REPLICA_SENT_KEY, 0)
    return (position[actor], 0) if actor in position else None


class VectorFeed(CausalFeed[MultileaderPartition]):
    """The feed of one leader."""

    def check(self, now: Millis) -> None:
        """Check that this node can serve the feed. Raises NotReady or MergeFunctionMissing."""
        super().check(now)
        if not self.partition.replica.serves_feed_in_merge:
            self.partition.replica.check_serving()

    @property
    def end_position(self) -> Context:
        """The position after all entries on disk."""
        return self._position(self.end, self.partition.replica.log.at(Index(self.end)).vector)

    def _position(self, index: int, vector: Context) -> Context:
        return {**vector, LOG: index, ACTOR_KEY: self.partition.replica.log_id}

    # ── the history ──────────────────────────────────────────────────────────────────────────────────────────────────

    def history_sources(self, change: ReplicaChange) -> list[NodeId]:
        """Return the old leaders whose feed this one can continue, the leaving ones first."""
        return sorted(change.before, key=lambda node: node in change.after)

    def continuation(self, history: FeedHistory) -> Context | None:
        """Return the position in the log that follows a history; None if the log begins later."""
        log, end = self.partition.replica.log, Index(self.end)
        index = log.find_position(decode_context(history.position), log.step.vector, end)
        return None if index is None or index > end else self._position(index, log.at(index).vector)

    def _first_in_log(self) -> Context:
        self.partition.replica.check_serving()  # a copy must not begin within a merge
        log, end = self.partition.replica.log, Index(self.end)
        index = min(end, log.floor_for(log.step.vector))
        if log.step.position - log.at(index).position > HISTORY_BYTES_MAX:
            index = max(index, log.position_of_last(HISTORY_BYTES_MAX, end))
        return self._position(index, log.at(index).vector)

    def _has_read(self, position: Context, at: Context) -> bool:
        if position.get(ACTOR_KEY) == at[ACTOR_KEY]:
            return (position.get(LOG, 0), position.get(VECTOR_SENT_KEY, 0)) >= (at[LOG], at.get(VECTOR_SENT_KEY, 0))
        vector = {actor: counter for actor, counter in at.items() if actor > ACTOR_KEY}
        return VECTOR_SENT_KEY not in at and descends(position, vector)

    # ── the log ──────────────────────────────────────────────────────────────────────────────────────────────────

    def place_in_log(self, position: Context) -> LogPlace | None:
        log, end = self.partition.replica.log, Index(self.end)
        index: Index | None = Index(position.get(LOG, 0))
        delivered = position.get(VECTOR_SENT_KEY, 0)
        if (
            position.get(ACTOR_KEY) != self.partition.replica.log_id
            or not log.start_index <= position.get(LOG, 0) <= end
        ):
            if self.partition.replica.is_recovering:  # the entries of a merge all have the vector from before it
                raise NotReady(f"{self._me} is catching up with the other leaders of this partition")
            index, delivered = log.find_position(position, log.at(end).vector, end), 0
        return None if index is None else (index, delivered)

    def _log_after(self, index: int, delivered: int) -> Iterator[ChangeBatch]:
        log, end = self.partition.replica.log, self.end
        vector = log.at(Index(index)).vector
        while index < end:
            for number, step in log.after(Index(index), min(ENTRIES_AT_ONCE, end - index)):
                yield from (self.decoded.get(number) or self._read(number, step, vector))[delivered:]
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
                [self._row(key, self._visible(record, stamp))],
            )
            for nth, (key, record, stamp) in enumerate(rows, 1)
        ]
        return self.decoded.put(number, made, sum(len(key) + len(record) for key, record, _ in rows))

    def _visible(self, record: bytes, stamp: int) -> bytes:
        """Return a record for the feed. A put that is alone in it is shown although it has expired since."""
        is_alone = may_expire(record) and all(each.stamp == stamp for each in decode(record).siblings)
        return self.partition.record_for_feed(record, stamp if is_alone else 0)

    def _record(self, change: Change) -> bytes:
        """Return the present record of the key; or the written value, if a later change has its replacement."""
        state, sibling = self.partition.state, change.sibling
        is_plain = sibling.value is not None and self.partition.replica.settings.policy is SIBLINGS
        if is_plain and all(each.dot != sibling.dot for each in state.known(change.key).siblings):
            return encode_record(build_versions([sibling]))
        return state.record(change.key)
