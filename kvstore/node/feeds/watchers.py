"""Answers the requests of watches at one node, by long polling.

A client that watches a partition sends one `FeedRequest` after the other. Each has a key or a prefix, and the
position up to which the client has read the partition's change feed.

* The request router calls `on_request`. If there are matching changes, they are the answer. Otherwise the request
  becomes a *poll*: it waits, and costs nothing until a matching key is written.
* The watchers of one prefix get the same answer, so their next requests are equal. Only the first is routed and
  searched. The others wait beside it (`join_equal_poll`).
* At the end of each step, the node calls `finish`, which answers the polls that the step's writes match.
* `on_heartbeat` answers the polls that have waited long enough with the present position, and closes unused feeds.

A step searches only a limited number of writes. Further requests are queued, and `resume` returns them later.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvstore.clocks.encoding import encode_context
from kvstore.clocks.session_token import UNKNOWN_WRITES, decode_position
from kvstore.core.errors import InvalidRequest, KvError, NotReady, WrongMode
from kvstore.core.ids import Millis, NodeId, PartitionId, ReplicaSetId
from kvstore.core.request_failures import before_any_change
from kvstore.data_model.change_feed import encode_feed
from kvstore.node.feeds.change_search import BEHIND_MS_MAX, FoundChanges
from kvstore.node.feeds.expiry_feed import ExpiryFeed
from kvstore.node.feeds.feed import Feed, KeyFilter
from kvstore.node.feeds.leader_feed import LogFeed
from kvstore.node.feeds.leaderless_feed import ReplicaFeed
from kvstore.node.feeds.multileader_feed import VectorFeed
from kvstore.node.feeds.watched_log import FeedId, WatchedLog
from kvstore.node.feeds.watched_partition import IDLE_MS, WatchedPartition
from kvstore.node.leader.group.read_confirmation import PendingRefusal
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.peers.liveness import Liveness
from kvstore.node.replicas.kinds import AnyPartition
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.backlog import Backlog
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import Failure, FeedFound, FeedRequest
from kvstore.partitioning.keyspace_table import Place

STEP_WRITES_MAX = 4_000
"""Writes that a step examines for requests, in some 20 ms. The others wait in the backlog."""
WAIT_MS_MAX = 300_000
EXPIRY_WAIT_MS_MAX = 10_000
"""A cursor with expirations is valid only as long as the history, so its client gets a new one more often."""
DECODED_KEPT_MS: Final = 1_000
"""Time after the last request for which a feed keeps its decoded entries. The last one may be large."""
CUT_OFF_NOTICE_MS = 10_000
"""While this node reaches no majority of the partition's replicas, waiting clients are notified at this interval."""
CHECKED_AT_ONCE_MIN = 256
CHECK_HEARTBEATS_MAX = 20
"""Each heartbeat checks `CHECKED_AT_ONCE_MIN` watched partitions, or more to pass all in this many heartbeats."""

EMPTY_FEED: Final = encode_feed([])


def feed_of(partition: AnyPartition, me: NodeId, place: Place, log: WatchedLog, *, expirations: bool) -> Feed:
    """Return the feed of a replica, by its mode. Raises WrongMode."""
    if isinstance(partition, LeaderPartition):
        if expirations:
            return ExpiryFeed(partition, me, place, log.reader)
        return LogFeed(partition, me, place, log.reader)
    if expirations:
        settings = place.keyspace.settings
        raise WrongMode(
            f"{settings.name} is in {settings.mode} mode, where each replica's clock decides when a value expires: "
            "watch without expirations, and use the expiry of each put"
        )
    if isinstance(partition, MultileaderPartition):
        return VectorFeed(partition, me, place)
    return ReplicaFeed(partition, me, place)


def _log_of(partition: AnyPartition) -> ReplicaSetId:
    """Return the id of the replica set whose log has the partition's changes."""
    if isinstance(partition, LeaderPartition):
        return partition.raft_group.id
    return partition.id


class WaitingPoll(NamedTuple):
    """A request that waits for changes."""

    feed_id: FeedId
    key_filter: KeyFilter
    until: Millis


class Feeds:
    """The change feeds of one node."""

    def __init__(self, me: NodeId, liveness: Liveness) -> None:
        self._me = me
        self._liveness = liveness
        self._watched: dict[FeedId, WatchedPartition] = {}
        self._watched_by_log: dict[ReplicaSetId, WatchedLog] = {}
        """Watched partitions by the replica set whose log has their changes."""
        self.polls: dict[int, WaitingPoll] = {}
        self._new_polls: dict[FeedRequest, int] = {}
        """The ids of the requests that have become polls since the last heartbeat. Some may be answered by now."""
        self.backlog: Backlog[tuple[int, FeedRequest, Millis]] = Backlog()
        """Request ids and requests, with the time of their arrival."""
        self.examined = 0
        """Writes that this step has examined for requests."""
        self._due: dict[int, set[int]] = {}
        """Requests by the second in which their wait ends. They are answered up to a second later."""
        self.changes_sent = 0
        """Changes that were sent. One that went to several clients counts several times."""

    def __len__(self) -> int:
        """Number of waiting requests."""
        return len(self.polls)

    def on_request(
        self,
        out: StepOutput,
        request_id: int,
        request: FeedRequest,
        partition: AnyPartition,
        place: Place,
        replicas: Replicas,
    ) -> None:
        """Answer a request at once, or when there are changes. Raises KvError."""
        now = out.now.monotonic
        feed_id = FeedId(request.group, request.expirations)
        watched = self._watched.get(feed_id)
        if watched is not None and watched.feed.partition is not partition:
            self._fail(out, watched, NotReady("this node has opened the partition again"))
            self._close(feed_id)
            watched = None
        if watched is None:
            watched = self._open(now, feed_id, partition, place)

        is_first_reader = isinstance(partition, LeaderlessPartition) and partition.retain_feed(out)
        watched.requested_at = now
        watched.replicas = place.partition.replicas

        # The waiting polls get their changes first, which brings `watched.position` to the end of the feed.
        self._send_changes(out, watched)
        watched.feed.check()

        # A request without a position only asks for the present one.
        key_filter = KeyFilter(request.prefix, request.is_key)
        position = decode_position(request.after) if request.after else watched.position
        if isinstance(watched.feed, LogFeed) and watched.feed.ends_before(position):
            partition = watched.feed.partition
            # Either a later leader has issued this cursor, or no replica has.
            refusal = PendingRefusal(partition, request_id, InvalidRequest(UNKNOWN_WRITES))
            replicas.touch(partition.raft_group.id)
            partition.raft_group.reads.refuse_once_confirmed(out, refusal)
            return
        if not request.after:
            reply = out.reply_after_fsync if is_first_reader else out.reply  # the position must outlast a crash
            reply(request_id, self._empty_answer(watched))
            return

        # A request at the end of the feed has nothing to search, so it never goes to the backlog.
        is_cheap = position == watched.position and not request.expirations
        if not is_cheap and self.backlog.defers(
            (request_id, request, now), is_step_full=self.examined >= STEP_WRITES_MAX
        ):
            return

        search = watched.search
        with before_any_change:
            changes = search.peek(position, key_filter) if request.peek else search.find(now, position, key_filter)
        self.examined += changes.examined
        found = self._answer_with(watched, changes, key_filter, requests=1)
        if found.feed != EMPTY_FEED or found.behind_ms or not request.wait_ms:
            out.reply(request_id, found)
            return

        # Nothing matches yet, so the request becomes a poll.
        until = Millis(now + min(request.wait_ms, EXPIRY_WAIT_MS_MAX if request.expirations else WAIT_MS_MAX))
        self._add_waiting(request_id, WaitingPoll(feed_id, key_filter, until))
        self._new_polls[request] = request_id

    def join_equal_poll(self, request_id: int, request: FeedRequest) -> bool:
        """Let a request wait as if it had arrived with an equal one that still waits. Return False if there is none."""
        first = self._new_polls.get(request)
        if first is None or first not in self.polls:
            return False
        self._add_waiting(request_id, self.polls[first])
        return True

    def resume(self, now: Millis) -> Iterator[tuple[int, FeedRequest]]:
        """At the end of a step: yield the deferred requests that still fit into it. Their delay counts as waiting."""
        for request_id, request, since in self.backlog.resume(lambda: self.examined < STEP_WRITES_MAX):
            yield request_id, replace(request, wait_ms=max(0, request.wait_ms - (now - since)))
        self.examined = 0

    def finish(self, out: StepOutput, replicas: Replicas) -> None:
        """At the end of a step: send the changes that it applied."""
        for replica_set_id, replica in list(replicas.touched.items()):
            if (log := self._watched_by_log.get(replica_set_id)) is None:
                continue
            for feed_id in log.to_visit(replica):
                if (watched := self._watched[feed_id]).waiting:
                    self._send_changes(out, watched)
            log.on_visited(replica)

    def on_heartbeat(self, out: StepOutput, partition_of: Callable[[PartitionId], AnyPartition | None]) -> None:
        """At every heartbeat: answer requests that have waited long enough, or whose partition is gone."""
        now = out.now.monotonic
        self._new_polls.clear()  # a request that joins one of them takes over the end of its wait
        for second in [second for second in self._due if second < now // 1_000]:
            for request_id in list(self._due.get(second, ())):
                self._end_wait(out, request_id)
        for log in self._watched_by_log.values():
            log.reader.on_heartbeat(now)
        self._check_some_partitions(out, partition_of)

    def _check_some_partitions(
        self, out: StepOutput, partition_of: Callable[[PartitionId], AnyPartition | None]
    ) -> None:
        """Check whether the next partitions in turn are still here and in use, and drop their old caches."""
        now = out.now.monotonic
        count = max(CHECKED_AT_ONCE_MIN, len(self._watched) // CHECK_HEARTBEATS_MAX)
        for feed_id in list(islice(self._watched, count)):
            watched = self._watched[feed_id] = self._watched.pop(feed_id)  # moves it to the end of the line
            if partition_of(feed_id.partition) is not watched.feed.partition:
                self._fail(out, watched, NotReady("the partition is not on this node any more"))
            if isinstance(watched.feed, VectorFeed) and self._liveness.substitutes_in_stall(watched.replicas):
                self._answer_all(out, watched, self._empty_answer(watched))  # the next polls are forwarded
            self._notify_if_cut_off(out, watched)

            if now - watched.requested_at > DECODED_KEPT_MS:
                watched.feed.decoded.clear()
            watched.search.examined_keys.drop_old(now)
            if not watched.waiting and now - watched.requested_at > IDLE_MS:
                self._close(feed_id)

    def _open(self, now: Millis, feed_id: FeedId, partition: AnyPartition, place: Place) -> WatchedPartition:
        """Begin to follow a partition. Raises KvError if this node cannot serve its feed."""
        replica_set_id = _log_of(partition)
        log = self._watched_by_log.get(replica_set_id) or WatchedLog(replica_set_id)
        feed = feed_of(partition, self._me, place, log, expirations=feed_id.has_expirations)
        feed.check()
        watched = WatchedPartition(feed, now, place.partition.replicas)
        self._watched[feed_id] = watched
        self._watched_by_log[replica_set_id] = log
        log.feeds.add(feed_id)
        return watched

    def _close(self, feed_id: FeedId) -> None:
        log = _log_of(self._watched.pop(feed_id).feed.partition)
        self._watched_by_log[log].feeds.discard(feed_id)
        if not self._watched_by_log[log].feeds:
            del self._watched_by_log[log]

    def _notify_if_cut_off(self, out: StepOutput, watched: WatchedPartition) -> None:
        """Without a majority: answer all requests with the time for which this node may have missed changes."""
        now = out.now.monotonic
        if self._liveness.reaches_majority(watched.replicas):
            watched.majority_at = watched.cut_off_notified_at = now
        elif now - watched.cut_off_notified_at >= CUT_OFF_NOTICE_MS:
            watched.cut_off_notified_at = now
            behind_ms = min(now - watched.majority_at, BEHIND_MS_MAX)
            self._answer_all(out, watched, self._empty_answer(watched, behind_ms))

    def _end_wait(self, out: StepOutput, request_id: int) -> None:
        """Answer a request whose wait is over, with changes if there are any by now."""
        if request_id in self.polls:
            watched = self._watched[self.polls[request_id].feed_id]
            self._send_changes(out, watched)
        if request_id in self.polls:
            out.reply(request_id, self._empty_answer(watched))
            self._remove_waiting(request_id)

    # ── answers ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _send_changes(self, out: StepOutput, watched: WatchedPartition) -> None:
        """Answer waiting requests with the changes that were applied since the last call."""
        feed = watched.feed
        if isinstance(feed, VectorFeed) and not feed.partition.replica.state.is_serving:
            self._answer_all(out, watched, self._empty_answer(watched))  # a new leader needs recent cursors
            return

        try:
            feed.check()
            if isinstance(feed, LogFeed):
                log = self._watched_by_log[feed.partition.raft_group.id]
                if isinstance(feed, ExpiryFeed):
                    log.expiries.add(feed.partition.id, feed.next_expiry)
                watched.skip_to(log.examined_position(feed.partition.raft_group, feed.partition.id))
            if feed.end == watched.end:
                return

            since = watched.position
            watched.position = feed.end_position
            watched.end = feed.end
            if not watched.waiting:
                return

            for key_filter, found in watched.changes_by_filter(since).items():
                request_ids = list(watched.waiting[key_filter])
                answer = self._answer_with(watched, found, key_filter, requests=len(request_ids))
                for request_id in request_ids:
                    self._remove_waiting(request_id)
                    out.reply(request_id, answer)
        except KvError as error:
            watched.search.examined_keys.spans.clear()  # a recovery may replace the log
            self._fail(out, watched, error)

    def _answer_with(
        self, watched: WatchedPartition, found: FoundChanges, key_filter: KeyFilter, *, requests: int
    ) -> FeedFound:
        self.changes_sent += requests * sum([len(rows) for _, rows in found.batches])
        return watched.search.answer(found, key_filter)

    def _empty_answer(self, watched: WatchedPartition, behind_ms: int = 0) -> FeedFound:
        """Return an answer without changes, with the present position."""
        return FeedFound(EMPTY_FEED, encode_context(watched.position), behind_ms, watched.feed.receipt())

    # ── waiting requests ──────────────────────────────────────────────────────────────────────────────────────────────

    def _add_waiting(self, request_id: int, poll: WaitingPoll) -> None:
        self.polls[request_id] = poll
        self._watched[poll.feed_id].add(request_id, poll.key_filter)
        self._due.setdefault(poll.until // 1_000, set()).add(request_id)

    def _remove_waiting(self, request_id: int) -> None:
        poll = self.polls.pop(request_id)
        self._watched[poll.feed_id].remove(request_id, poll.key_filter)
        due = self._due[poll.until // 1_000]
        due.discard(request_id)
        if not due:
            del self._due[poll.until // 1_000]

    def _fail(self, out: StepOutput, watched: WatchedPartition, error: KvError) -> None:
        self._answer_all(out, watched, Failure.of(error))

    def _answer_all(self, out: StepOutput, watched: WatchedPartition, answer: FeedFound | Failure) -> None:
        for request_id in [request_id for request_ids in watched.waiting.values() for request_id in request_ids]:
            self._remove_waiting(request_id)
            out.reply(request_id, answer)
