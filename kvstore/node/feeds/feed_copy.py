"""Copies the end of a change feed to a new leaderless or multileader replica, so that cursors outlive the old replicas.

The copy is the last work of the copying step. The new replica fetches the feed of one old replica, its *source*, page
by page (`feed_history.py`), until its own log has the rest (`CausalFeed.continuation`). A copy that fails does not stop
the move: the replica then has no history, and answers older cursors with FeedCompacted.
"""

from itertools import chain
from typing import TYPE_CHECKING, Final

from kvstore.core.causality import Context, decode_context, encode_context
from kvstore.core.change_feed import FEED_BYTES_MAX, ChangeBatch, encode_feed
from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import GroupId, Millis, NodeId
from kvstore.node.feeds.causal_feeds import ReplicaFeed, VectorFeed
from kvstore.node.feeds.change_search import EXAMINED_MAX
from kvstore.node.feeds.feed_history import FeedHistory
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.requests.cluster_requests import FeedCopyPage, FeedCopyRequest
from kvstore.node.step_output import StepOutput
from kvstore.placement.replica_change import ReplicaChange

if TYPE_CHECKING:
    from kvstore.node.node import Node

RESEND_MS: Final = 1_000
COPY_MS_MAX: Final = 30_000
"""Time after which a copy is abandoned, however often its source has changed or failed."""


def _feed_of(node: "Node", group: GroupId) -> ReplicaFeed | VectorFeed | None:
    host = node.replicas.partition(group)
    if isinstance(host, LeaderlessPartition):
        return ReplicaFeed(host, node.me, node.replicas.place_of(group), is_copy=True)
    if isinstance(host, MultileaderPartition):
        return VectorFeed(host, node.me, node.replicas.place_of(group), is_copy=True)
    return None


def feed_copy_waits_for(node: "Node", out: StepOutput, change: ReplicaChange) -> str:
    """Continue the copy of a replica that has done all other work of a step. Return why it cannot confirm the step
    yet; "" if it can.
    """
    if change.present_step.name != "copying" or node.me not in change.arriving:
        return ""
    feed, now = _feed_of(node, change.group), out.now.monotonic
    if feed is None:
        return ""
    host = feed.partition
    sources = [each for each in feed.history_sources(change) if each not in host.replica_set.dead]
    source = next(filter(node.liveness.is_up, sources), None)
    history = host.feed_history
    if history is None or (history.is_copying and history.source != source):
        gives_up_at = Millis(now + COPY_MS_MAX) if history is None else history.gives_up_at
        history = host.feed_history = FeedHistory(source, now, gives_up_at)
    if history.is_copying and (not sources or now > history.gives_up_at):
        history.is_copying = False
        history.clear()
    if history.is_copying and now >= history.request_at:
        _request_page(node, out, change.group, history)
    return f"copies the change feed of {source or sources[0]}" if history.is_copying else ""


def _request_page(node: "Node", out: StepOutput, group: GroupId, history: FeedHistory) -> None:
    if history.source is not None:
        history.request_at = Millis(out.now.monotonic + RESEND_MS)
        node.forwards.notify(out, FeedCopyRequest(group, node.me, history.began, history.position), history.source)


def on_feed_copy_request(node: "Node", out: StepOutput, request: FeedCopyRequest) -> None:
    """Send the next page, or the first one if the position is compacted. Raises the errors of the feed."""
    feed = _feed_of(node, request.group)
    if feed is None:
        return
    feed.check(out.now.monotonic)
    is_first = not request.after
    try:
        page, position = _read_page(feed, feed.first_position if is_first else decode_context(request.after))
    except FeedCompacted:
        is_first, (page, position) = True, _read_page(feed, feed.first_position)
    log_end = encode_context(feed.last_entry)
    answer = FeedCopyPage(request.group, request.copy, request.after, page, position, is_first, log_end)
    node.forwards.notify(out, answer, NodeId(request.sender))


def _read_page(feed: ReplicaFeed | VectorFeed, start: Context) -> tuple[bytes, bytes]:
    """Return a page that begins with a mark of `start`, and the position after it."""
    first, last = (ChangeBatch(encode_context(each), 0, []) for each in (start, feed.end_position))
    batches, size = [], 0
    for batch in chain([first], feed.after(start), [last]):
        batches.append((batch.position, [row for _, row in batch.rows]))
        size += sum(len(row) for _, row in batch.rows)
        if size >= FEED_BYTES_MAX or len(batches) >= EXAMINED_MAX:
            break
    return encode_feed(batches), batches[-1][0]


def on_feed_copy_page(node: "Node", out: StepOutput, page: FeedCopyPage) -> None:
    """Store a page, and request the next one unless this replica's own log has the rest."""
    feed = _feed_of(node, page.group)
    history = None if feed is None else feed.partition.feed_history
    if feed is None or history is None or not history.is_copying:
        return
    if (page.copy, page.after) != (history.began, history.position):
        return
    if page.is_first:
        history.clear()
        history.source_end = decode_context(page.log_end)
    history.append(page.feed)
    history.position = page.position
    history.continues_at = feed.continuation(history)
    history.is_copying = history.continues_at is None
    if history.is_copying and page.position != page.after:
        _request_page(node, out, page.group, history)
