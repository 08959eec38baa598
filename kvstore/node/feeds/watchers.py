"""Change feeds of a node: requests that wait for changes of a partition, and their answers.

A client that watches sends one `FeedRequest` after the other. If there is nothing new, the request waits: it counts
towards no limit, and costs nothing until a matching key is written. It is found by that key, so that a thousand clients
that watch other keys cost a write nothing. A request that has waited long enough is answered with the present position.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvstore.core.causality import Context, encode_context
from kvstore.core.change_feed import encode_feed, log_position
from kvstore.core.errors import KvError, NotReady, WrongMode
from kvstore.core.ids import GroupId, Millis, NodeId
from kvstore.core.session_token import LOG, decode_position
from kvstore.node.feeds.causal_feeds import ReplicaFeed, VectorFeed
from kvstore.node.feeds.change_search import BEHIND_MS_MAX, ChangeSearch, ExpirySearch, Feed, FoundChanges, KeyFilter
from kvstore.node.feeds.expiry_feed import ExpiryFeed
from kvstore.node.feeds.leader_feed import LogFeed
from kvstore.node.feeds.watched_log import FeedId, WatchedLog
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.members.liveness import Liveness
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.replicas.registry import Replicas, reaches_majority
from kvstore.node.replicas.replica_factory import AnyPartition
from kvstore.node.requests.backlog import Backlog
from kvstore.node.requests.messages import Failure, FeedFound, FeedRequest
from kvstore.node.step_output import StepOutput
from kvstore.placement.keyspace_table import Place

STEP_WRITES_MAX = 4_000
"""Writes that a step examines for requests, in some 20 ms. The others wait in the backlog."""
WAIT_MS_MAX = 300_000
EXPIRY_WAIT_MS_MAX = 10_000
"""A cursor with expirations is valid only as long as the history, so its client gets a new one more often."""
DECODED_KEPT_MS: Final = 1_000
"""Time after the last request for which a feed keeps its decoded entries. The last one may be large."""
CUT_OFF_NOTICE_MS = 10_000
"""While this node reaches no majority of the partition's replicas, waiting clients are notified at this interval."""
IDLE_MS = 10_000
"""A feed without requests for this time is closed."""
CHECKED_AT_ONCE_MIN = 256
CHECK_HEARTBEATS_MAX = 20
"""A heartbeat checks that many watched partitions in turn, or so many that a round takes that many heartbeats."""

EMPTY_FEED: Final = encode_feed([])


def feed_of(partition: AnyPartition, me: NodeId, place: Place, log: WatchedLog, *, expirations: bool) -> Feed:
    """Return the feed of a replica, by its mode. Raises WrongMode."""
    if isinstance(partition, LeaderPartition):
        return (ExpiryFeed if expirations else LogFeed)(partition, me, place, log.reader)
    if expirations:
        settings = place.keyspace.settings
        raise WrongMode(
            f"{settings.name} is in {settings.mode} mode, where each replica's clock decides when a value expires: "
            "watch without expirations, and use the expiry of each put"
        )
    if isinstance(partition, MultileaderPartition):
        return VectorFeed(partition, me, place)
    return ReplicaFeed(partition, me, place)


def _log_of(partition: AnyPartition) -> GroupId:
    """Return the number of the group whose log has the partition's changes."""
    return partition.carrier.group if isinstance(partition, LeaderPartition) else partition.group


class WaitingPoll(NamedTuple):
    """A request that waits for changes."""

    feed_id: FeedId
    key_filter: KeyFilter
    until: Millis
    cursor: int
    """Its position in the log of a partition in leader mode."""


class WatchedPartition:
    """A partition that clients watch, and the requests that wait for its changes."""

    def __init__(self, feed: Feed, now: Millis, replicas: Collection[NodeId]) -> None:
        self.feed, self.requested_at, self.replicas = feed, now, replicas
        self.majority_at = self.cut_off_notified_at = now
        """When this node last reached a majority of the replicas, and when it last notified clients that it does
        not.
        """
        self.end, self.position = feed.end, feed.end_position
        """Up to where the log was examined for all waiting requests."""
        self.cursors: deque[tuple[int, int]] = deque(maxlen=2)
        """The oldest cursor that was requested, for each of the last periods of `IDLE_MS` that had a request."""
        self.search = ExpirySearch(feed) if isinstance(feed, ExpiryFeed) else ChangeSearch(feed)
        self.waiting: dict[KeyFilter, set[int]] = {}
        self._lengths: Counter[int] = Counter()
        """Lengths of the prefixes that requests wait for."""

    def add_cursor(self, now: Millis, cursor: int) -> None:
        if self.cursors and self.cursors[-1][0] == now // IDLE_MS:
            cursor = min(cursor, self.cursors.pop()[1])
        self.cursors.append((now // IDLE_MS, cursor))

    def skip_to(self, examined: int) -> None:
        """Advance over entries that had nothing for this partition. The log may be cut there by now."""
        if isinstance(self.feed, ExpiryFeed) and examined >= self.feed.end:
            return  # `end_position` advances the mark, too
        if examined > self.end:
            self.end, self.position = examined, self.position | log_position(examined)

    def add(self, handle: int, key_filter: KeyFilter) -> None:
        if key_filter not in self.waiting:
            self.waiting[key_filter] = set()
            if not key_filter[1]:
                self._lengths[len(key_filter[0])] += 1
        self.waiting[key_filter].add(handle)

    def pop(self, key_filter: KeyFilter) -> set[int]:
        """Remove and return all requests that wait for this."""
        if not key_filter[1]:
            self._lengths[len(key_filter[0])] -= 1
            self._lengths += Counter()  # removes lengths with count 0
        return self.waiting.pop(key_filter)

    def remove(self, handle: int, key_filter: KeyFilter) -> None:
        """Remove one waiting request."""
        self.waiting[key_filter].discard(handle)
        if not self.waiting[key_filter]:
            self.pop(key_filter)

    def filters_matching(self, key: bytes) -> Iterator[KeyFilter]:
        """Yield the prefixes and keys with waiting requests that match this key."""
        if (key, True) in self.waiting:
            yield key, True
        for length in self._lengths:
            if length <= len(key) and (key[:length], False) in self.waiting:
                yield key[:length], False

    def changes_by_filter(self, since: Context) -> dict[KeyFilter, FoundChanges]:
        """Find the changes after a position for all waiting requests, in one pass.

        If there is more than a step may examine, all requests get an answer that ends there.
        """
        limit = self.search.new_changes_max
        found: defaultdict[KeyFilter, FoundChanges] = defaultdict(FoundChanges)
        for examined, together in enumerate(self.feed.after(since), 1):
            matching = defaultdict(list)
            for key, row in together.rows:
                for key_filter in self.filters_matching(key):
                    matching[key_filter].append(row)
            for key_filter, rows in matching.items():
                found[key_filter].add(together, rows)
            if examined == limit or together.ends_answer:
                for key_filter in self.waiting:
                    found[key_filter].last = found[key_filter].last or together
                break
        return found


class Feeds:
    """The change feeds of one node."""

    def __init__(self, me: NodeId, liveness: Liveness) -> None:
        self._me, self._liveness = me, liveness
        self._watched: dict[FeedId, WatchedPartition] = {}
        self._watched_by_log: dict[GroupId, WatchedLog] = {}
        """Watched partitions by the group whose log has their changes."""
        self.polls: dict[int, WaitingPoll] = {}
        self.backlog: Backlog[tuple[int, FeedRequest, Millis]] = Backlog()
        """Handles and requests, with the time of their arrival."""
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
        self, out: StepOutput, handle: int, request: FeedRequest, partition: AnyPartition, place: Place
    ) -> None:
        """Answer a request at once, or when there are changes. Raises KvError."""
        now, feed_id = out.now.monotonic, (request.group, request.expirations)
        watched = self._watched.get(feed_id)
        if watched is not None and watched.feed.partition is not partition:
            self._fail(out, watched, NotReady("this node has opened the partition again"))
            self._close(feed_id)
        if watched is None or watched.feed.partition is not partition:
            log = self._watched_by_log.get(_log_of(partition)) or WatchedLog(_log_of(partition))
            feed = feed_of(partition, self._me, place, log, expirations=request.expirations)
            feed.check(now)
            watched = self._watched[feed_id] = WatchedPartition(feed, now, place.partition.replicas)
            self._watched_by_log.setdefault(_log_of(partition), log).feeds.add(feed_id)
        watched.requested_at, watched.replicas = now, place.partition.replicas
        self._send_changes(out, watched)
        watched.feed.check(now)
        key_filter = (request.prefix, request.is_key)
        position = decode_position(request.after) if request.after else watched.position
        watched.add_cursor(now, position.get(LOG, 0))
        if not request.after:
            out.reply(handle, self._empty_answer(watched))
            return
        is_cheap = position == watched.position and not request.expirations
        if not is_cheap and self.backlog.defers((handle, request, now), is_step_full=self.examined >= STEP_WRITES_MAX):
            return
        changes = watched.search.find(now, position, key_filter)
        self.examined += changes.examined
        found = self._answer_with(watched, changes, key_filter)
        if found.feed != EMPTY_FEED or found.behind_ms or not request.wait_ms:
            out.reply(handle, found)
            return
        until = Millis(now + min(request.wait_ms, EXPIRY_WAIT_MS_MAX if request.expirations else WAIT_MS_MAX))
        self.polls[handle] = WaitingPoll(feed_id, key_filter, until, position.get(LOG, 0))
        self._due.setdefault(until // 1_000, set()).add(handle)
        watched.add(handle, key_filter)

    def resume(self, now: Millis) -> Iterator[tuple[int, FeedRequest]]:
        """At the end of a step: yield the deferred requests that still fit into it. Their delay counts as waiting."""
        for handle, request, since in self.backlog.resume(lambda: self.examined < STEP_WRITES_MAX):
            yield handle, replace(request, wait_ms=max(0, request.wait_ms - (now - since)))
        self.examined = 0

    def oldest_cursors(self, log: GroupId) -> dict[GroupId, int]:
        """Return the oldest position that running watches may request, for each watched partition of a Raft group."""
        oldest: dict[GroupId, int] = {}
        for feed_id in self._watched_by_log[log].feeds if log in self._watched_by_log else ():
            watched, group = self._watched[feed_id], feed_id[0]
            waiting = [self.polls[handle].cursor for handles in watched.waiting.values() for handle in handles]
            oldest[group] = min([oldest.get(group, watched.end), *waiting, *(cursor for _, cursor in watched.cursors)])
        return oldest

    def finish(self, out: StepOutput, groups: Replicas) -> None:
        """At the end of a step: send the changes that it applied."""
        for group, host in list(groups.touched.items()):
            if (log := self._watched_by_log.get(group)) is None:
                continue
            for feed_id in log.to_visit(host):
                if (watched := self._watched[feed_id]).waiting:
                    self._send_changes(out, watched)
            log.on_visited(host)

    def on_heartbeat(self, out: StepOutput, groups: Callable[[GroupId], AnyPartition | None]) -> None:
        """At every heartbeat: answer requests that have waited long enough, or whose partition is gone."""
        now = out.now.monotonic
        for second in [second for second in self._due if second < now // 1_000]:
            for handle in list(self._due.get(second, ())):
                self._end_wait(out, handle)
        for log in self._watched_by_log.values():
            log.reader.on_heartbeat(now)
        count = max(CHECKED_AT_ONCE_MIN, len(self._watched) // CHECK_HEARTBEATS_MAX)
        for feed_id in list(islice(self._watched, count)):
            watched = self._watched[feed_id] = self._watched.pop(feed_id)  # its next turn is the last
            if groups(feed_id[0]) is not watched.feed.partition:
                self._fail(out, watched, NotReady("the partition is not on this node any more"))
            self._notify_if_cut_off(out, watched)
            if now - watched.requested_at > DECODED_KEPT_MS:
                watched.feed.decoded.clear()
            watched.search.known.drop_old(now)
            if not watched.waiting and now - watched.requested_at > IDLE_MS:
                self._close(feed_id)

    def _close(self, feed_id: FeedId) -> None:
        log = _log_of(self._watched.pop(feed_id).feed.partition)
        self._watched_by_log[log].feeds.discard(feed_id)
        if not self._watched_by_log[log].feeds:
            del self._watched_by_log[log]

    def _notify_if_cut_off(self, out: StepOutput, watched: WatchedPartition) -> None:
        """Without a majority: answer all requests with the time for which this node may have missed changes."""
        now = out.now.monotonic
        if reaches_majority(watched.replicas, self._liveness):
            watched.majority_at = watched.cut_off_notified_at = now
        elif now - watched.cut_off_notified_at >= CUT_OFF_NOTICE_MS:
            watched.cut_off_notified_at = now
            behind_ms = min(now - watched.majority_at, BEHIND_MS_MAX)
            self._answer_all(out, watched, self._empty_answer(watched, behind_ms))

    def _end_wait(self, out: StepOutput, handle: int) -> None:
        """Answer a request whose wait is over, with changes if there are any by now."""
        if handle in self.polls:
            watched = self._watched[self.polls[handle].feed_id]
            self._send_changes(out, watched)
        if handle in self.polls:
            out.reply(handle, self._empty_answer(watched))
            self._remove_waiting(handle)

    # ── answers ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _send_changes(self, out: StepOutput, watched: WatchedPartition) -> None:
        """Answer waiting requests with the changes that were applied since the last call."""
        feed = watched.feed
        if isinstance(feed, VectorFeed) and not feed.partition.replica.is_serving:
            self._answer_all(out, watched, self._empty_answer(watched))  # a new leader needs recent cursors
            return
        try:
            feed.check(out.now.monotonic)
            if isinstance(feed, LogFeed):
                log = self._watched_by_log[feed.partition.carrier.group]
                if isinstance(feed, ExpiryFeed):
                    log.expiries.add(feed.partition.group, feed.next_expiry)
                watched.skip_to(log.examined_position(feed.partition.carrier, feed.partition.group))
            if feed.end == watched.end:
                return
            since, watched.position, watched.end = watched.position, feed.end_position, feed.end
            if not watched.waiting:
                return
            for key_filter, found in watched.changes_by_filter(since).items():
                answer = self._answer_with(watched, found, key_filter)
                for handle in list(watched.waiting[key_filter]):
                    self._remove_waiting(handle)
                    out.reply(handle, answer)
        except KvError as error:
            watched.search.known.spans.clear()  # a recovery may replace the log
            self._fail(out, watched, error)

    def _answer_with(self, watched: WatchedPartition, found: FoundChanges, key_filter: KeyFilter) -> FeedFound:
        self.changes_sent += sum([len(rows) for _, rows in found.batches])
        return watched.search.answer(found, key_filter)

    def _empty_answer(self, watched: WatchedPartition, behind_ms: int = 0) -> FeedFound:
        """Return an answer without changes, with the present position."""
        return FeedFound(EMPTY_FEED, encode_context(watched.position), behind_ms, watched.feed.receipt())

    # ── waiting requests ──────────────────────────────────────────────────────────────────────────────────────────────

    def _remove_waiting(self, handle: int) -> None:
        parked = self.polls.pop(handle)
        self._watched[parked.feed_id].remove(handle, parked.key_filter)
        due = self._due[parked.until // 1_000]
        due.discard(handle)
        if not due:
            del self._due[parked.until // 1_000]

    def _fail(self, out: StepOutput, watched: WatchedPartition, error: KvError) -> None:
        self._answer_all(out, watched, Failure.of(error))

    def _answer_all(self, out: StepOutput, watched: WatchedPartition, answer: FeedFound | Failure) -> None:
        for handle in [handle for handles in watched.waiting.values() for handle in handles]:
            self._remove_waiting(handle)
            out.reply(handle, answer)
