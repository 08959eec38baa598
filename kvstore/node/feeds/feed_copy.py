"""Copies the end of a change feed to a new leaderless or multileader replica, so that cursors outlive the old replicas.

This ends the step "copying" when a replica moves to another node (`partitioning/replica_change.py`). The new replica
fetches the feed of one old replica page by page (`inherited_feed.py`), until its own log has the rest (the feed's
`continuation`). A copy that fails does not stop the move: the replica then has no inherited feed, and answers older
cursors with FeedCompacted.

`members/change_reports.py` calls `waits_for` at each heartbeat of the new replica's node. The request router calls
`on_request` at that old replica, and `on_page` with its answer.
"""

from itertools import chain
from typing import Final

from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import Millis, NodeId, PartitionId
from kvstore.data_model.change_feed import ACTOR_KEY, FEED_BYTES_MAX, ChangeBatch, encode_feed
from kvstore.node.feeds.change_search import EXAMINED_MAX
from kvstore.node.feeds.inherited_feed import InheritedFeed
from kvstore.node.feeds.leaderless_feed import ReplicaFeed
from kvstore.node.feeds.multileader_feed import VectorFeed
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.members.liveness import Liveness
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.cluster_requests import FeedCopyPage, FeedCopyRequest
from kvstore.node.requests.forwards import Forwards
from kvstore.node.step_output import StepOutput
from kvstore.partitioning.replica_change import ReplicaChange

RESEND_MS: Final = 1_000
COPY_MS_MAX: Final = 30_000
"""Time after which a copy is abandoned, however often its source has changed or failed."""


class FeedCopies:
    """Both sides of the copies at one node. The state of a copy is in the `inherited_feed` of the new replica."""

    def __init__(self, me: NodeId, replicas: Replicas, liveness: Liveness, forwards: Forwards) -> None:
        self._me = me
        self._replicas = replicas
        self._liveness = liveness
        self._forwards = forwards

    def waits_for(self, out: StepOutput, change: ReplicaChange) -> str:
        """Continue the copy for a replica that has its rows. Return what the move waits for; "" if nothing."""
        if change.present_step.name != "copying" or self._me not in change.arriving:
            return ""
        feed = self._feed_of(PartitionId(change.replica_set_id))
        now = out.now.monotonic
        if feed is None:
            return ""

        replica = feed.partition
        sources = [each for each in feed.inheritance_sources(change) if each not in replica.replica_set.dead]
        source = next(filter(self._liveness.is_up, sources), None)

        # The copy begins again if its source changes, but keeps its time limit.
        inherited = replica.inherited_feed
        if inherited is None or (inherited.is_copying and inherited.source != source):
            gives_up_at = Millis(now + COPY_MS_MAX) if inherited is None else inherited.gives_up_at
            inherited = replica.inherited_feed = InheritedFeed(source, now, gives_up_at)

        # Without a source, or after the time limit, the move continues without an inherited feed.
        if inherited.is_copying and (not sources or now > inherited.gives_up_at):
            inherited.is_copying = False
            inherited.clear()
        if inherited.is_copying and now >= inherited.request_at:
            self._request_page(out, PartitionId(change.replica_set_id), inherited)

        if not inherited.is_copying:
            return ""
        return f"copies the change feed of {source or sources[0]}"

    def on_request(self, out: StepOutput, request: FeedCopyRequest) -> None:
        """Send the next page, or the first one if the position is compacted. Raises the errors of the feed."""
        feed = self._feed_of(request.group)
        if feed is None:
            return
        feed.check(out.now.monotonic)
        is_first = not request.after
        try:
            start = feed.first_position if is_first else decode_context(request.after)
            page, position = _read_page(feed, start)
        except FeedCompacted:
            is_first = True
            page, position = _read_page(feed, feed.first_position)
        log_end = encode_context(feed.last_entry)
        answer = FeedCopyPage(request.group, request.copy, request.after, page, position, is_first, log_end)
        self._forwards.notify(out, answer, NodeId(request.sender))

    def on_page(self, out: StepOutput, page: FeedCopyPage) -> None:
        """Store a page, and request the next one unless this replica's own log has the rest."""
        feed = self._feed_of(page.group)
        if feed is None:
            return
        inherited = feed.partition.inherited_feed
        if inherited is None or not inherited.is_copying:
            return
        if (page.copy, page.after) != (inherited.began, inherited.position):
            return  # the answer to an earlier request

        if page.is_first:
            inherited.clear()
        source_end = decode_context(page.log_end)
        if page.is_first or source_end[ACTOR_KEY] != inherited.source_end[ACTOR_KEY]:  # the source has restarted
            inherited.source_end = source_end

        inherited.append(page.feed)
        inherited.position = page.position
        inherited.continues_at = feed.continuation(inherited)
        inherited.is_copying = inherited.continues_at is None
        if inherited.is_copying and page.position != page.after:
            self._request_page(out, page.group, inherited)

    def _request_page(self, out: StepOutput, partition: PartitionId, inherited: InheritedFeed) -> None:
        if inherited.source is not None:
            inherited.request_at = Millis(out.now.monotonic + RESEND_MS)
            self._forwards.notify(
                out, FeedCopyRequest(partition, self._me, inherited.began, inherited.position), inherited.source
            )

    def _feed_of(self, partition: PartitionId) -> ReplicaFeed | VectorFeed | None:
        replica = self._replicas.partition(partition)
        if isinstance(replica, LeaderlessPartition):
            return ReplicaFeed(replica, self._me, self._replicas.place_of(partition), is_copy=True)
        if isinstance(replica, MultileaderPartition):
            return VectorFeed(replica, self._me, self._replicas.place_of(partition), is_copy=True)
        return None


def _read_page(feed: ReplicaFeed | VectorFeed, start: Context) -> tuple[bytes, bytes]:
    """Return a page that begins with an empty batch at `start`, and the position after it."""
    first = ChangeBatch(encode_context(start), 0, [])
    last = ChangeBatch(encode_context(feed.end_position), 0, [])
    batches = []
    size = 0
    for batch in chain([first], feed.after(start), [last]):
        batches.append((batch.position, [row for _, row in batch.rows]))
        size += sum(len(row) for _, row in batch.rows)
        if size >= FEED_BYTES_MAX or len(batches) >= EXAMINED_MAX:
            break
    return encode_feed(batches), batch.position
