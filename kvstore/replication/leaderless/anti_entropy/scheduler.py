"""Anti-entropy scheduler: decides when to compare with which replica, and handles message ids, timeouts and retries.

In each pair of replicas, the one with the smaller name begins the exchanges, on a schedule. A replica that has lost its
disk begins one with every other replica, and so does one that is requested to (`request_exchanges`). A replica takes
part in one exchange at a time, on either side, and responds to others that it is busy unless their trees are equal: two
concurrent exchanges would find and repair the same differences twice.

One request is in progress at a time. It has its own id, and only the response with that id counts, so late and
duplicate messages do no harm. A lost request is repeated, and after `tries_max` attempts the exchange is
aborted: nothing has to be undone, and the next one starts from the beginning. The throttle delays each request until
the cost of the earlier work is paid off.
"""

from collections.abc import Collection, Sequence
from random import Random
from typing import Final, NamedTuple

import msgspec

from kvstore.core.errors import Corruption, InvalidRequest
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import (
    Comparison,
    ExchangePause,
    ExchangeResult,
    InvalidExchangeReply,
    ReplicaView,
    Steps,
)
from kvstore.replication.leaderless.anti_entropy.responder import respond_to
from kvstore.replication.leaderless.messages import (
    Answer,
    CompareTrees,
    Exchange,
    FetchHashes,
    HashesFetched,
    LeavesListed,
    ListLeaves,
    Pull,
    Pulled,
    Question,
    Repair,
    Repaired,
    TreesCompared,
)
from kvstore.replication.leaderless.settings import ExchangeSettings, Throttle
from kvstore.replication.transit import UNKNOWN_TRANSIT, Transit

ROUNDS_PER_INTERVAL: Final = 30
"""A node begins its regular exchanges at this many instants of each interval."""
RESPONSE_TYPES: Final[dict[type[Question], type[Answer]]] = {
    CompareTrees: TreesCompared,
    FetchHashes: HashesFetched,
    ListLeaves: LeavesListed,
    Pull: Pulled,
    Repair: Repaired,
}


class Counts(msgspec.Struct):
    """Sums over the exchanges that this replica began since its start."""

    exchanges: int = 0
    """Completed exchanges."""
    equal: int = 0
    """Completed exchanges that found no difference."""
    given_up: int = 0
    differing: int = 0
    pulled: int = 0
    pushed: int = 0
    false_repairs: int = 0
    phantom: int = 0
    bytes: int = 0
    refused: int = 0
    """Invalid requests and responses of other replicas."""

    def add(self, outcome: ExchangeResult) -> None:
        """Add the outcome of an exchange."""
        self.exchanges += not outcome.failed
        self.equal += not outcome.failed and outcome.differing == 0
        self.given_up += bool(outcome.failed)
        self.differing += outcome.differing
        self.pulled += outcome.pulled
        self.pushed += outcome.pushed
        self.false_repairs += outcome.false_repairs
        self.phantom += outcome.phantom
        self.bytes += outcome.bytes


class Exchanged(msgspec.Struct):
    """Effects of one step of the scheduler. Messages in `send` may leave at once: none of them depends on the disk."""

    send: list[tuple[NodeId, Exchange]] = []
    finished: list[ExchangeResult] = []
    """Finished exchanges that this replica began."""


class RequestedExchange(NamedTuple):
    """A request to compare with this peer, not before the time `at`."""

    peer: NodeId
    ticket: int
    check: bool
    at: Millis
    catch_up: bool = False


class _ActiveExchange:
    """The exchange that this replica began: its coroutine, and the request or pause that ends at `wake_at`."""

    __slots__ = ("comparison", "outcome", "request", "requested", "sent_at", "steps", "tries", "wake_at")

    def __init__(self, comparison: Comparison, requested: RequestedExchange | None) -> None:
        self.comparison = comparison
        self.outcome = comparison.outcome
        self.requested = requested
        self.steps: Steps[None] = comparison.run()
        self.request: Question | None = None
        self.tries = 0
        self.sent_at = self.wake_at = Millis(0)


class _ServedExchange(NamedTuple):
    """The peer whose requests this replica serves, until it has sent none for a while."""

    peer: NodeId
    until: Millis
    has_begun: bool = True
    """False while this replica keeps itself free for a peer that it has refused before."""


class ExchangeScheduler:
    """Schedules the exchanges of one replica.

    Time and randomness are passed in; `wake_at` is when to call `on_time_passed`.
    """

    def __init__(
        self,
        me: NodeId,
        peers: Sequence[NodeId],
        ours: ReplicaView,
        settings: ExchangeSettings,
        throttle: Throttle,
        rng: Random,
        now: Instant,
        scheduled: Sequence[NodeId] | None = None,
        transit: Transit = UNKNOWN_TRANSIT,
    ) -> None:
        """`throttle` may be shared by all replicas of a node. Regular exchanges are with `scheduled`, or all."""
        scheduled = peers if scheduled is None else scheduled
        assert me not in peers, f"{me} must not be one of its own peers"
        self.counts = Counts()
        self.synced: dict[NodeId, Millis] = {}
        """For each peer, when the latest exchange began after which this replica had everything that the peer had
        then.
        """
        self._me = me
        self._peers = tuple(peers)
        self._ours = ours
        self._settings = settings
        self._throttle = throttle
        self._transit = transit
        self._rng = rng
        self._number = rng.getrandbits(60)
        self._down: set[NodeId] = set()
        self._due = {peer: self._aligned(now.monotonic + rng.randrange(settings.interval_ms)) for peer in scheduled}
        self._exchange_counts = dict.fromkeys(peers, 0)
        self._requested: list[RequestedExchange] = []
        self._active: _ActiveExchange | None = None
        self._served: _ServedExchange | None = None
        self._waiting: NodeId | None = None
        """The first peer that was refused because of the served one."""
        self._repaired: dict[NodeId, Repaired] = {}
        """The latest response to a Repair of each peer: a duplicate request gets it again and is not counted as
        false repair.
        """

    def __str__(self) -> str:
        counts = self.counts
        return (
            f"{counts.exchanges} exchanges, {counts.equal} equal, {counts.pulled} pulled, {counts.pushed} pushed, "
            f"{counts.false_repairs} false"
        )

    # ── events ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def on_message(self, now: Instant, sender: NodeId, message: Exchange) -> Exchanged:
        """Handle a request or response of another replica. Invalid ones are counted and dropped."""
        out = Exchanged()
        if sender not in self._peers:
            self.counts.refused += 1
        elif isinstance(message, Pulled | Repair) and not self._ours.accepts(message.gc_epoch):
            self.counts.refused += 1  # older than a removed tombstone; the request is repeated
        elif isinstance(message, CompareTrees | FetchHashes | ListLeaves | Pull | Repair):
            self._on_request(now, sender, message, out)
        else:
            self._on_response(now, sender, message, out)
        return self._advance(now, out)

    def on_time_passed(self, now: Instant) -> Exchanged:
        """Handle the passing of time. Calling it early does no harm."""
        return self._advance(now, Exchanged())

    def on_peer_up(self, now: Instant, peer: NodeId) -> Exchanged:
        """Compare soon with a node that has become reachable."""
        self._down.discard(peer)
        self.compare_soon(now, peer)
        return self._advance(now, Exchanged())

    def compare_soon(self, now: Instant, peer: NodeId) -> None:
        """Bring the next regular exchange with a peer forward, if this replica begins it."""
        if peer in self._due:
            soon = Millis(now.monotonic + self._jitter(self._settings.after_up_ms))
            self._due[peer] = min(self._due[peer], soon)

    def on_peer_down(self, now: Instant, peer: NodeId) -> Exchanged:
        """Abort the exchange with a node that has become unreachable."""
        out = Exchanged()
        self._down.add(peer)
        if self._active is not None and self._active.outcome.peer == peer:
            self._finish(now, f"{peer} is down", out)
        if self._served is not None and self._served.peer == peer:
            self._served = None
        self._fail_unreachable_requests(now, out)
        return self._advance(now, out)

    def set_peers(
        self, now: Instant, peers: Sequence[NodeId], scheduled: Sequence[NodeId], down: Collection[NodeId]
    ) -> Exchanged:
        """Replace the peers. Regular exchanges take place only with those in `scheduled`."""
        out = Exchanged()
        self._down = {*down, *(peer for peer in self._peers if peer not in peers)}
        self._peers = tuple(peers)
        self._exchange_counts = {peer: self._exchange_counts.get(peer, 0) for peer in peers}
        for peer in scheduled:
            if peer not in self._due:
                self._due[peer] = self._aligned(now.monotonic + self._rng.randrange(self._settings.interval_ms))
        self._due = {peer: self._due[peer] for peer in scheduled}
        if self._active is not None and self._active.outcome.peer in self._down:
            self._finish(now, f"{self._active.outcome.peer} is down", out)
        self._fail_unreachable_requests(now, out)
        return self._advance(now, out)

    def request_exchanges(
        self,
        now: Instant,
        ticket: int,
        *,
        peers: Sequence[NodeId] | None = None,
        check: bool = False,
        catch_up: bool = False,
    ) -> Exchanged:
        """Compare thoroughly with these peers (None: with all) now. `check`: repair nothing. `catch_up`: only pull.

        Each comparison ends with an ExchangeResult with this ticket; if the peer is down, with a failed one at once.
        """
        out = Exchanged()
        wanted = [peer for peer in self._peers if peers is None or peer in peers]
        self._requested += [RequestedExchange(peer, ticket, check, now.monotonic, catch_up) for peer in wanted]
        self._fail_unreachable_requests(now, out)
        return self._advance(now, out)

    def cancel_requests(self, ticket: int) -> None:
        """Drop the requested exchanges with this ticket. An exchange in progress continues."""
        self._requested = [requested for requested in self._requested if requested.ticket != ticket]

    def recover(self, now: Instant) -> Exchanged:
        """Compare with all peers as soon as possible and clear `synced`, after `ours.recovering` has become true."""
        self.synced.clear()
        self._due = dict.fromkeys(self._peers, now.monotonic)
        return self._advance(now, Exchanged())

    @property
    def wake_at(self) -> Millis | None:
        """When to call `on_time_passed`; None: not before another event, or before the tree covers all records."""
        if self._active is not None:
            return self._active.wake_at
        if not self._ours.is_complete:
            return None
        times = [requested.at for requested in self._requested]
        times += [due for peer, due in self._due.items() if self._can_begin_with(peer)]
        if not times:
            return None
        return max(min(times), self._served.until) if self._served is not None else min(times)

    # ── passive side ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_request(self, now: Instant, sender: NodeId, request: Question, out: Exchanged) -> None:
        if not self._ours.is_complete and not isinstance(request, Pull | Repair):
            if isinstance(request, CompareTrees):
                out.send.append((sender, TreesCompared(request.id, self._ours.tree.bits, busy=True)))
            return

        # A repeated repair gets its first response again, because by now it would find nothing to change.
        before = self._repaired.get(sender)
        if isinstance(request, Repair) and before is not None and before.id == request.id:
            out.send.append((sender, before))
            return

        try:
            response = respond_to(request, self._ours, self._settings, now.wall)
        except InvalidRequest, Corruption:
            self.counts.refused += 1
            return
        if isinstance(response, Repaired):
            self._repaired[sender] = response

        # Equal trees end the exchange at once, so they neither need a free replica nor make this one busy.
        if isinstance(response, TreesCompared) and not response.equal and not self._admit(now, sender):
            response = TreesCompared(response.id, response.bits, busy=True, recovering=response.recovering)
        elif not (isinstance(response, TreesCompared) and response.equal):
            until = Millis(now.monotonic + self._settings.timeout_ms + self._settings.settle_ms)
            self._served = _ServedExchange(sender, until)
        out.send.append((sender, response))

    def _admit(self, now: Instant, sender: NodeId) -> bool:
        """Return whether a peer may begin an exchange now."""
        served = self._served
        if served is None or now.monotonic >= served.until:
            self._waiting = None
            return self._active is None
        if served.peer != sender:
            self._waiting = self._waiting or sender
            return False

        # Its last exchange has ended. Those that wait come first, or a peer that compares often would starve them.
        if served.has_begun and self._is_awaited():
            self._pass_turn(now)
            return False
        return self._active is None

    def _is_awaited(self) -> bool:
        return self._waiting is not None or bool(self._requested)

    def _pass_turn(self, now: Instant) -> None:
        """Free this replica for its own requests, or else keep it for the waiting peer until that one has retried."""
        self._served = None
        if self._waiting is not None and not self._requested:
            until = Millis(now.monotonic + 2 * self._settings.busy_ms)
            self._served = _ServedExchange(self._waiting, until, has_begun=False)
            self._waiting = None

    # ── active side ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _can_begin_with(self, peer: NodeId) -> bool:
        return peer not in self._down and (self._me < peer or self._ours.recovering)

    def _advance(self, now: Instant, out: Exchanged) -> Exchanged:
        """Begin an exchange that is due, and continue the one in progress as far as possible."""
        while True:
            if self._active is None and not self._begin(now):
                return out
            exchange = self._active
            assert exchange is not None, "an exchange is in progress"
            if now.monotonic < exchange.wake_at:
                return out
            if self._throttle.is_paused and exchange.requested is None:
                self._finish(now, "anti-entropy is paused", out)
            elif exchange.request is None:
                self._resume(now, exchange, None, out)
            elif exchange.tries and self._transit.is_under_way(exchange.outcome.peer, exchange.sent_at, now.monotonic):
                exchange.wake_at = Millis(now.monotonic + self._settings.busy_ms)
            elif exchange.tries == self._settings.tries_max:
                self._finish(now, f"{exchange.outcome.peer} does not answer", out)
            elif self._throttle.free_at > now.monotonic and not exchange.tries:  # repetitions are not throttled
                exchange.wake_at = self._throttle.free_at
            else:
                self._send_request(now, exchange, exchange.request, out)

    def _begin(self, now: Instant) -> bool:
        """Begin an exchange if one is due and this replica takes part in none. The caller takes the first step."""
        if not self._ours.is_complete:
            return False
        if self._served is not None:
            if now.monotonic < self._served.until:
                return False
            self._served = None

        # A requested exchange comes before the scheduled ones, and begins even while the throttle is paused.
        requested = next((each for each in self._requested if each.at <= now.monotonic), None)
        if requested is not None:
            self._requested.remove(requested)
            peer = requested.peer
        else:
            due = [(at, peer) for peer, at in self._due.items() if at <= now.monotonic and self._can_begin_with(peer)]
            if not due:
                return False
            if self._throttle.is_paused:
                self._due.update({peer: Millis(now.monotonic + self._settings.retry_ms) for _, peer in due})
                return False
            peer = min(due)[1]

        self._exchange_counts[peer] += 1
        thorough = requested is not None or self._exchange_counts[peer] % self._settings.thorough_every == 0
        outcome = ExchangeResult(peer, now.monotonic)
        if requested is not None:
            outcome.ticket = requested.ticket
            outcome.check = requested.check
            outcome.catch_up = requested.catch_up
        self._active = _ActiveExchange(Comparison(self._ours, self._settings, outcome, thorough=thorough), requested)
        return True

    def _send_request(self, now: Instant, exchange: _ActiveExchange, request: Question, out: Exchanged) -> None:
        if isinstance(request, Repair) and request.gc_epoch != self._ours.gc_epoch:
            # A round of tombstone collection has passed during the wait, so the peer would refuse records that were
            # read before it (`leaderless/tombstone_gc.py`). Only those that are unchanged may be sent as new.
            records = [(key, record) for key, record in request.records if self._ours.record(key) == record]
            exchange.outcome.skipped += len(request.records) - len(records)
            exchange.request = request = Repair(request.id, records, self._ours.gc_epoch)
        exchange.tries += 1
        exchange.sent_at = now.monotonic
        exchange.wake_at = Millis(now.monotonic + self._settings.timeout_ms)
        exchange.outcome.bytes += size_of(request)
        out.send.append((exchange.outcome.peer, request))

    def _on_response(self, now: Instant, sender: NodeId, response: Answer, out: Exchanged) -> None:
        exchange = self._active
        if exchange is None or exchange.request is None or not exchange.tries:
            return
        if (exchange.outcome.peer, exchange.request.id) != (sender, response.id):
            return
        if not isinstance(response, RESPONSE_TYPES[type(exchange.request)]):
            self.counts.refused += 1
            return
        nbytes = size_of(exchange.request) + size_of(response)
        exchange.outcome.bytes += size_of(response)
        self._resume(now, exchange, response, out)
        self._throttle.charge(now.monotonic, exchange.comparison.cost, nbytes)
        exchange.comparison.cost = 0.0

    def _resume(self, now: Instant, exchange: _ActiveExchange, response: Answer | None, out: Exchanged) -> None:
        """Resume the coroutine, and store its next request or pause, or finish the exchange."""
        exchange.comparison.wall = now.wall
        if not self._ours.is_complete:
            self._finish(now, "the tree of this replica is being rebuilt", out)
            return
        try:
            step = exchange.steps.send(response)
        except StopIteration:
            self._finish(now, "", out)
            return
        except (InvalidExchangeReply, Corruption) as error:
            self.counts.refused += 1
            self._finish(now, f"{exchange.outcome.peer} sent an invalid response: {error}", out)
            return
        exchange.tries = 0
        if isinstance(step, ExchangePause):
            exchange.request = None
            exchange.wake_at = Millis(now.monotonic + step.ms)
            return

        self._number += 1
        exchange.request = msgspec.structs.replace(step, id=self._number)
        exchange.wake_at = now.monotonic

    def _finish(self, now: Instant, failed: str, out: Exchanged) -> None:
        """Finish the exchange: count and report it, and schedule the next one with this peer."""
        exchange = self._active
        self._active = None
        assert exchange is not None, "an exchange is in progress"
        exchange.steps.close()

        settings = self._settings
        outcome = exchange.outcome
        outcome.failed = failed
        outcome.ms = now.monotonic - outcome.began

        # A busy peer has compared nothing, so the exchange is tried again and is not counted.
        if outcome.busy:
            retry_at = Millis(now.monotonic + self._jitter(settings.busy_ms))
            if exchange.requested is not None:
                self._requested.append(exchange.requested._replace(at=retry_at))
            elif outcome.peer in self._due:
                self._due[outcome.peer] = retry_at
            return

        self.counts.add(outcome)
        out.finished.append(outcome)
        if outcome.complete and not outcome.peer_recovering:
            self.synced[outcome.peer] = outcome.began
        if not outcome.check and outcome.peer in self._due:
            due = now.monotonic + self._jitter(settings.retry_ms if failed else settings.interval_ms)
            self._due[outcome.peer] = Millis(due) if failed else self._aligned(due)

    def _aligned(self, due: int) -> Millis:
        """Round the time of a regular exchange down, so that those of many replicas share steps and frames."""
        return Millis(due - due % max(1, self._settings.interval_ms // ROUNDS_PER_INTERVAL))

    def _fail_unreachable_requests(self, now: Instant, out: Exchanged) -> None:
        for requested in [each for each in self._requested if each.peer in self._down]:
            self._requested.remove(requested)
            failed = f"{requested.peer} is down"
            out.finished.append(
                ExchangeResult(requested.peer, now.monotonic, requested.ticket, requested.check, failed)
            )

    def _jitter(self, ms: Millis) -> int:
        """Vary a delay by up to a quarter, so that the replicas of a node do not act at the same time."""
        return max(1, ms * self._rng.randrange(75, 126) // 100)


def size_of(message: Exchange) -> int:
    """Return the approximate size of a message on the wire."""
    match message:
        case TreesCompared() | HashesFetched():
            return 16 + 8 * len(message.hashes)
        case FetchHashes():
            return 16 + 3 * len(message.nodes)
        case ListLeaves():
            return 16 + 3 * len(message.leaves) + len(message.start)
        case LeavesListed() | Pull():
            return 16 + 10 * len(message.keys) + sum(map(len, message.keys))
        case Pulled():
            return 16 + sum(3 + len(record) for record in message.records)
        case Repair():
            return 16 + sum(6 + len(key) + len(record) for key, record in message.records)
        case CompareTrees() | Repaired():
            return 24
