"""Takes over the events of a leaderless replica that was rebuilt elsewhere, before its node deletes it.

A delivery (`metadata/rebuild.py`) compares records, which have only the last state of each key. The writes before that
are only in the feed of the former replica. So once a replica has the records, it reads its own feed to learn which
writes that has, and then the former replica's. It appends the others to its log, where every running watch finds them.
It confirms the delivery when they are on its disk.

Nothing else is stored. After a restart the search begins again, and finds in the own feed what it has added. A write
that the own feed had, but has trimmed, is added again: an event may come twice.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import decode, decode_context
from kvstore.clocks.session_token import LOG
from kvstore.core.errors import Corruption, FeedCompacted, NotReady
from kvstore.core.ids import NodeId, PartitionId
from kvstore.data_model.change_feed import ACTOR_KEY, FEED_BYTES_MAX, decode_records
from kvstore.data_model.seen_writes import SeenWrites
from kvstore.node.feeds.feed_copy import feed_for_copy
from kvstore.node.feeds.feed_peers import RESEND_MS, FeedPeers
from kvstore.node.feeds.missed_writes import BLOCKS_MAX
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.peers.forwards import Forwards
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.cluster_requests import FeedCopyPage, FeedCopyRequest
from kvstore.node.step.output import StepOutput
from kvstore.partitioning.replica_change import ReplicaChange
from kvstore.replication.leaderless.messages import Record

PAGES_AT_ONCE: Final = 2
"""Pages that one heartbeat reads, requests or logs, for all deliveries. Each takes some 20 ms."""
_REQUEST_IDS_FROM: Final = 1 << 62


@dataclass
class _Search:
    """The search of one replica."""

    change: ReplicaChange
    seen: SeenWrites = field(default_factory=SeenWrites)
    reads_own_feed: bool = True
    position: bytes = b""
    """The position in the feed that is being read; empty at its beginning."""
    end: Context = field(default_factory=dict)
    """The last entry of that feed when its first page was read."""
    has_read_all: bool = False
    resend_at: int = 0
    missed: deque[Record] = field(default_factory=deque)
    """The records of the last page that are still to be logged."""
    last_entry: int = 0
    """The entry of the own log with the last of them."""

    @property
    def request_id(self) -> int:
        """Tells its pages from those of other deliveries, and of copies, whose numbers follow the monotonic clock."""
        return _REQUEST_IDS_FROM + self.change.number

    def is_new(self, key: bytes, record: bytes) -> bool:
        """Record the writes of a record, and return whether one is new. What is forgotten counts as new again."""
        is_new = bool(record) and self.seen.add(key, decode(record))
        while len(self.seen.blocks) > BLOCKS_MAX:
            del self.seen.blocks[next(iter(self.seen.blocks))]
        return is_new

    def advance(self, position: bytes, log_end: Context) -> None:
        """Continue after a page, with the former replica's feed once the own one is read."""
        if log_end[ACTOR_KEY] != self.end.get(ACTOR_KEY):
            self.end = log_end

        at = decode_context(position)
        self.position = position
        if at[ACTOR_KEY] == self.end[ACTOR_KEY] and at[LOG] >= self.end[LOG]:
            self.has_read_all = not self.reads_own_feed
            self.reads_own_feed = False
            self.position = b""


class FeedDeliveries:
    """The searches of one node."""

    def __init__(self, me: NodeId, replicas: Replicas, forwards: Forwards, peers: FeedPeers) -> None:
        self._me = me
        self._replicas = replicas
        self._forwards = forwards
        self._peers = peers
        self._searches: dict[PartitionId, _Search] = {}

    def waits_for(self, change: ReplicaChange) -> str:
        """Return what a delivery waits for; "" if nothing. Call it when the replica has the records."""
        replica = self._replicas.causal_partition(PartitionId(change.replica_set_id))
        if not isinstance(replica, LeaderlessPartition) or not self._is_needed(replica, change):
            return ""

        search = self._searches.get(replica.id)
        if search is None or search.change.number != change.number:
            search = self._searches[replica.id] = _Search(change)
        is_done = search.has_read_all and not search.missed and replica.replica.state.persisted >= search.last_entry
        return "" if is_done else f"takes over the change feed of {change.leaving[0]}"

    def _is_needed(self, replica: LeaderlessPartition, change: ReplicaChange) -> bool:
        """A CRDT contains its earlier updates."""
        has_events = replica.is_watched and not replica.keyspace.settings.merges
        can_deliver = not change.is_cancelled and change.leaving[0] not in replica.replica_set.ignored
        return has_events and can_deliver and self._me in change.after

    def on_heartbeat(self, out: StepOutput) -> None:
        pages_left = PAGES_AT_ONCE
        for partition, search in list(self._searches.items()):
            replica = self._replica_of(partition, search)
            if replica is None:
                del self._searches[partition]
            elif pages_left and self._advance(out, replica, search):
                pages_left -= 1

    def _replica_of(self, partition: PartitionId, search: _Search) -> LeaderlessPartition | None:
        """Return None if the delivery has ended, or if the replica is losing what the search has added to its feed."""
        replica = self._replicas.causal_partition(partition)
        if not isinstance(replica, LeaderlessPartition) or replica.kept_feed.inherited.header.is_wanted:
            return None
        change = replica.replica_set.change
        is_running = change is not None and change.number == search.change.number
        return replica if is_running and not replica.replica.state.lacks_records else None

    def _advance(self, out: StepOutput, replica: LeaderlessPartition, search: _Search) -> bool:
        """Do the next piece of work. Return whether there was one."""
        if search.reads_own_feed:
            self._read_own_page(replica, search)
            return True
        if search.missed:
            return self._peers.has_room and self._log_missed(out, replica, search)
        if search.has_read_all:
            search.seen.blocks.clear()  # the delivery may still wait long for another node
            return False
        if out.now.monotonic < search.resend_at or not self._peers.running(search.change.leaving):
            return False

        search.resend_at = out.now.monotonic + RESEND_MS
        request = FeedCopyRequest(replica.id, self._me, search.request_id, search.position)
        self._forwards.notify(out, request, search.change.leaving[0], after_fsync=True)  # the disk sets the pace
        return True

    def _read_own_page(self, replica: LeaderlessPartition, search: _Search) -> None:
        feed = feed_for_copy(replica, self._me, self._replicas)
        try:
            batches = feed.page_after(decode_context(search.position) if search.position else feed.first_position)
        except NotReady:
            return
        except Corruption, FeedCompacted:  # the writes that are not read count as missed
            search.reads_own_feed = False
            search.position = b""
            return

        for batch in batches:
            for key, record in batch.records:
                search.is_new(key, record)
        search.advance(batches[-1].position, feed.last_entry)

    def on_page(self, page: FeedCopyPage) -> bool:
        """Handle a page of the former replica. Return False if no search awaits it."""
        search = self._searches.get(page.group)
        if search is None or search.reads_own_feed or search.has_read_all:
            return False
        if (page.copy, page.after) != (search.request_id, search.position):
            return False

        records = (each for _, records in decode_records(page.feed) for each in records)
        search.missed += (each for each in records if search.is_new(*each))
        search.advance(page.position, decode_context(page.log_end))
        search.resend_at = 0
        return True

    def _log_missed(self, out: StepOutput, replica: LeaderlessPartition, search: _Search) -> bool:
        """Log as many records as fit a page. Return False if a damaged row has to be repaired first."""
        state = replica.replica.state
        records: list[Record] = []
        size_bytes = 0
        while search.missed and size_bytes < FEED_BYTES_MAX:
            key, record = search.missed[0]
            try:
                size_bytes += len(record) + len(state.table.record(key))
            except Corruption:
                state.on_damage(key)
                break
            records.append(search.missed.popleft())

        self._replicas.touch(replica.id)
        replica.log_past_writes(out, records)
        search.last_entry = state.log_index
        return bool(records)
