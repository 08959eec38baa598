"""Sends the change feed of a leaderless or multileader replica to one that copies it (`feed_copy.py`)."""

from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import NEVER, NodeId
from kvstore.data_model.change_feed import encode_feed, encode_row
from kvstore.node.causal.inherited_feed import PastBatch
from kvstore.node.feeds.feed_copy import feed_for_copy, is_delivering
from kvstore.node.peers.forwards import Forwards
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.cluster_requests import FeedCopyPage, FeedCopyRequest
from kvstore.node.step.output import StepOutput


class FeedSource:
    """Any replica is a source, unless it copies the feed itself."""

    def __init__(self, me: NodeId, replicas: Replicas, forwards: Forwards) -> None:
        self._me = me
        self._replicas = replicas
        self._forwards = forwards

    def on_request(self, out: StepOutput, request: FeedCopyRequest) -> None:
        """Send the next page, or the first one if the position is compacted. Raises the errors of the feed."""
        replica = self._replicas.causal_partition(request.group)
        if replica is None:
            return
        is_copying = replica.kept_feed.inherited.header.is_wanted and not is_delivering(replica)
        lost_upto_ms = NEVER if is_copying else replica.kept_feed.lost_upto_ms(out.now.wall)
        if request.is_inquiry:
            reach = FeedCopyPage(request.group, request.copy, b"", b"", b"", False, b"", lost_upto_ms=lost_upto_ms)
            self._forwards.notify(out, reach, NodeId(request.sender))
        if request.is_inquiry or is_copying:
            return

        feed = feed_for_copy(replica, self._me, self._replicas)
        feed.check()
        is_first = not request.after
        try:
            batches = feed.page_after(feed.first_position if is_first else decode_context(request.after))
        except FeedCompacted as gap:
            is_first = True
            batches = [PastBatch(encode_context(feed.position_after(gap)), 0, [])]

        answer = FeedCopyPage(
            request.group,
            request.copy,
            request.after,
            feed=encode_feed([(each.position, list(map(encode_row, each.records))) for each in batches]),
            position=batches[-1].position,
            is_first=is_first,
            log_end=encode_context(feed.last_entry),
            logged_ms=[each.logged_ms for each in batches],
            is_watched=replica.is_watched,
            lost_upto_ms=lost_upto_ms,
        )
        self._forwards.notify(out, answer, NodeId(request.sender))
