"""Tracks the requests that this node has forwarded to peers, and those that peers have forwarded to it.

The routers decide where a request goes. A request id is valid only inside one node, so the sender numbers each request
that it forwards, and the answer repeats that number. If the peer fails, the client learns that the outcome is unknown.

A client repeats its own reads and writes. It cannot tell a lost admin request from a slow one, so this node repeats
that under the same number, once a ping has shown the loss (`peers/pings.py`). The peer executes only one copy
(`admin_answers.py`). A copy of a change expires, because a cut link may deliver it much later, when the client has
repeated its call at another node and has made further changes.

Equal long polls of a change feed are sent only once, so that a value crosses the link once for many watches. A
client expects no answer to a poll for a long time, so this node repeats it, too.
"""

from collections import OrderedDict, defaultdict, deque
from typing import NamedTuple

import msgspec

from kvstore.core.errors import (
    ClockTooFarAhead,
    Corruption,
    MergeFunctionMissing,
    NoLeader,
    NotReady,
    OutcomeUnknown,
    QuorumNotMet,
    QuorumUnreachable,
    StorageFull,
)
from kvstore.core.ids import Millis, NodeId, ReplicaSetId
from kvstore.node.peers.admin_answers import FORGOTTEN, AdminAnswers
from kvstore.node.peers.liveness import Liveness
from kvstore.node.step.cluster_requests import StopNotice
from kvstore.node.step.effects import NODE_LEVEL, Channel, Forward, ForwardReply, FrameArrived, RepeatedForward
from kvstore.node.step.open_requests import OpenRequests
from kvstore.node.step.output import StepOutput
from kvstore.node.step.request_ids import is_client_request
from kvstore.node.step.requests import Answer, DataRequest, Failure, FeedRequest, NodeRequest, Request, WriteRequest

DEADLINE_MS_MIN = 1
NOTIFY_DEADLINE_MS = 1_000
HOPS_MAX = 3
"""Number of times that a request is forwarded; then its client gets an error that names the presumed leader."""
NAMED_LEADERS_MAX = 20_000
"""Those of dropped partitions would stay for ever. A leader that is forgotten costs one more forward."""
RECENT_MAX = 1_024
"""Number of requests of each peer that are recognized if their frame arrives again."""
REPEAT_MS = 300
"""How long an admin request waits for its answer before it may be repeated. A status waits only 1.5 s for a peer."""
COPY_LIFE_MS = 1_000
"""How long a copy of a change may be under way, in addition to twice the known delay of the link."""
HELD_MS_MAX = 2_000
"""How long requests and answers of a peer wait for a heartbeat that lets this node accept them."""
FEED_WAIT_MS_MAX = 8_000
"""How long a peer may hold a forwarded long poll."""
FEED_REPEAT_MS = 3_000
"""How long a poll waits before it is repeated. Frames can be dropped without notice, as around a restart, and a watch
would get no events until its deadline.
"""
FULL_WAIT_MS_MAX = 2_000
"""How long a node that refuses requests for lack of room waits for the answer of a peer."""
REPLICA_ERRORS = frozenset(
    error.__name__
    for error in (ClockTooFarAhead, Corruption, MergeFunctionMissing, QuorumNotMet, QuorumUnreachable, StorageFull)
)
"""Errors that another replica may not have."""
AVOID_MS = 5_000
"""How long other replicas are preferred to a peer that has answered with such an error, or is stopping."""

Refusals = tuple[tuple[NodeId, Failure], ...]
"""The nodes that could not serve a request so far, with their answers."""


class Forwarded(NamedTuple):
    """An open request of this node that was forwarded to a peer."""

    request_id: int
    to: NodeId
    request: Request
    refusals: Refusals
    sent_at: Millis
    boot: int
    """The process of the peer when the first copy was sent."""
    expires_at: int
    """Until when the peer may begin a write that expires (`replication/attempts.py`), or a change of the cluster."""
    repeated_at: int = 0
    """When the last copy of an admin request or a repeated poll was sent."""


class _HeldMessage(NamedTuple):
    arrived_at: Millis
    sender: NodeId
    boot: int
    message: Forward | ForwardReply

    def has_sender_of(self, frame: FrameArrived) -> bool:
        return self.sender == frame.sender and self.boot == frame.boot


class Forwards:
    """Forwarded requests, in both directions.

    `first_number` is drawn at random, so that a late answer to a request of an earlier process matches no request of
    this one.
    """

    def __init__(self, liveness: Liveness, open_requests: OpenRequests, first_number: int) -> None:
        self._liveness = liveness
        self._open_requests = open_requests

        self._open: dict[int, Forwarded] = {}
        """The requests that wait for the answer of a peer, by their numbers."""
        self._polls: dict[tuple[NodeId, FeedRequest], int] = {}
        """The number of each long poll that was sent. Equal ones wait for its answer."""
        self._sharing: dict[int, list[int]] = {}
        """The numbers of the polls that wait for each sent one."""

        self._for_peers: dict[int, tuple[NodeId, int]] = {}
        """The sender and number of each open request of a peer, by its request id."""
        self._recent: dict[NodeId, OrderedDict[int, None]] = {}
        """The numbers of each peer's latest reads and writes, to recognize a repeated frame."""
        self._polls_of_peers: set[tuple[NodeId, int]] = set()
        """The sender and number of each open poll."""
        self._admin_answers: defaultdict[NodeId, AdminAnswers] = defaultdict(AdminAnswers)
        self._transit = liveness.pings.transit(Channel.MAIN)

        self._number = first_number
        self._avoided_until: dict[NodeId, Millis] = {}
        self._stop_notices: set[int] = set()
        """The request ids of the notices that `announce_stop` has sent."""

        self.named_leaders: dict[ReplicaSetId, NodeId] = {}
        """For each partition, the leader that a peer named when it last refused a request."""
        self.refuses_writes = False
        """Whether this node is about to be removed, after which it would get no answer (`members/node_reports.py`)."""
        self.held: deque[_HeldMessage] = deque(maxlen=RECENT_MAX)
        """Messages that wait until their sender's process is accepted."""

    # ── from this node to peers ──

    def forward(self, out: StepOutput, request_id: int, request: Request, to: NodeId, refusals: Refusals = ()) -> None:
        """Forward an open request to the node that should answer it."""
        if self.refuses_writes and isinstance(request, WriteRequest):
            out.reply(request_id, Failure.of(NotReady("the node is leaving the cluster; nothing was written")))
            return
        if isinstance(request, WriteRequest) and request.only_node:
            refusal = NotReady(f"{request.only_node} cannot write now; nothing was written", must_forward=True)
            out.reply(request_id, Failure.of(refusal))
            return
        if to not in self._liveness.peers:
            out.reply(request_id, Failure.of(NoLeader(f"{to} is not a node of this cluster")))
            return
        if not self._liveness.peers[to].up:
            error = NoLeader(f"{to}, which should answer this request, is down; nothing was written")
            out.reply(request_id, Failure.of(error))
            return

        self._number += 1
        if isinstance(request, FeedRequest) and request.wait_ms > FEED_WAIT_MS_MAX:
            request = msgspec.structs.replace(request, wait_ms=FEED_WAIT_MS_MAX)
        peer = self._liveness.peers[to]
        expires_at = request.expires_at if isinstance(request, WriteRequest) else 0
        self._open[self._number] = Forwarded(
            request_id, to, request, refusals, out.now.monotonic, peer.boot, expires_at
        )
        if not isinstance(request, DataRequest):
            out.send(NODE_LEVEL, to, self._next_copy(self._number, out.now.monotonic, peer.round_trip.ms))
            return
        if isinstance(request, FeedRequest) and self._join_equal_poll(self._number, request, to):
            return

        # The expiry is a time on this node's monotonic clock, which the peer does not share.
        if isinstance(request, WriteRequest) and request.expires_at:
            expires_at = min(request.expires_at, self._open_requests.deadline_of(request_id))
            on_peers_clock = peer.monotonic_clock.at(expires_at)
            request = msgspec.structs.replace(request, expires_at=on_peers_clock)

        left = self._open_requests.remaining_ms(request_id, out.now.monotonic)
        out.send(NODE_LEVEL, to, Forward(self._number, max(DEADLINE_MS_MIN, left), request, wall=out.now.wall))

    def _next_copy(self, number: int, now: Millis, delay_ms: int) -> Forward:
        """Return a copy of an open admin request or poll, and record that it is sent now."""
        forwarded = self._open[number]
        expires_at = 0 if isinstance(forwarded.request, NodeRequest) else now + COPY_LIFE_MS + 2 * delay_ms
        self._open[number] = forwarded._replace(repeated_at=now, expires_at=expires_at)

        on_peers_clock = expires_at and self._liveness.peers[forwarded.to].monotonic_clock.at(expires_at)
        left_ms = max(DEADLINE_MS_MIN, self._open_requests.remaining_ms(forwarded.request_id, now))
        return Forward(number, left_ms, forwarded.request, on_peers_clock)

    def _join_equal_poll(self, number: int, request: FeedRequest, to: NodeId) -> bool:
        """Let a long poll wait for the answer to an equal one. Return False if it has to be sent itself."""
        if not (request.after and request.wait_ms):
            return False

        first = self._polls.get((to, request), 0)
        if first not in self._open:
            self._polls[to, request] = number
            return False

        self._open[number] = self._open[number]._replace(sent_at=self._open[first].sent_at)  # they are lost together
        self._sharing.setdefault(first, []).append(number)
        return True

    def notify(self, out: StepOutput, request: Request, to: NodeId, *, after_fsync: bool = False) -> None:
        """Send a request of this node whose answer does not matter."""
        self._number += 1
        send = out.send_after_fsync if after_fsync else out.send
        send(NODE_LEVEL, to, Forward(self._number, NOTIFY_DEADLINE_MS, request))

    @property
    def has_open_writes(self) -> bool:
        return any(isinstance(forwarded.request, WriteRequest) for forwarded in self._open.values())

    def announce_stop(self, out: StepOutput) -> None:
        """Ask the peers to prefer other replicas. The notices are open requests, for which a stopping node waits.

        A write that a peer forwards just before this process ends would otherwise have an unknown outcome.
        """
        notice = StopNotice(self._liveness.identity.me)
        deadline = Millis(out.now.monotonic + NOTIFY_DEADLINE_MS)
        for peer in filter(self._liveness.is_up, self._liveness.peers):
            request_id = self.new_request_id()
            self._stop_notices.add(request_id)
            self._open_requests.admit_internal(request_id, deadline)
            self.forward(out, request_id, notice, peer)

    def on_stop_notice(self, out: StepOutput, notice: StopNotice) -> None:
        self._avoided_until[NodeId(notice.sender)] = Millis(out.now.monotonic + AVOID_MS)

    def pop_requests(self, number: int) -> list[Forwarded]:
        """Remove and return the open requests that the answer with this number is for."""
        return [self._open.pop(each) for each in (number, *self._sharing.pop(number, ())) if each in self._open]

    def on_failure(self, now: Millis, peer: NodeId, failure: Failure) -> None:
        """Handle that a peer has answered with an error. The retry of a client then reaches another replica."""
        if failure.code in REPLICA_ERRORS or (failure.code == NotReady.code and "lagging" in failure.error().facts):
            self._avoided_until[peer] = Millis(now + AVOID_MS)

    def on_leader_named(self, replica_set_id: ReplicaSetId, leader: NodeId) -> None:
        if len(self.named_leaders) >= NAMED_LEADERS_MAX:
            self.named_leaders.clear()
        self.named_leaders[replica_set_id] = leader

    def follow_membership(self, *, is_leaving: bool) -> None:
        self.refuses_writes = is_leaving

    def avoided_ms(self, peer: NodeId, now: Millis) -> int:
        """Return for how much longer other replicas are preferred to a peer."""
        return max(0, self._avoided_until.get(peer, now) - now)

    def fail_requests_to(self, out: StepOutput, to: NodeId) -> None:
        """Answer all requests that were forwarded to a node that is down. It is unknown whether they were executed."""
        for number, forwarded in list(self._open.items()):
            if forwarded.to == to:
                self._fail(out, number)

    def on_peer_silent(self, out: StepOutput, peer: NodeId) -> None:
        """Fail the requests to a peer whose heartbeats have stopped.

        It may only be paused, and execute a write after the client's retry. So requests that expire wait until then.
        """
        for number, forwarded in list(self._open.items()):
            if forwarded.to == peer and not forwarded.expires_at:
                self._fail(out, number)

    def _fail(self, out: StepOutput, number: int) -> None:
        forwarded = self._open.pop(number)
        error = OutcomeUnknown(f"the connection to {forwarded.to} was lost before it answered")
        out.reply(forwarded.request_id, Failure.of(error))

    def expire(self, out: StepOutput) -> None:
        """Drop requests that have been answered in another way, as by their deadline.

        Also fail the expired requests at peers that it does not reach, and long-unanswered requests while the node is
        too full to admit new ones. Repeat the admin requests and polls that may be lost.
        """
        while self.held and self.held[0].arrived_at < out.now.monotonic - HELD_MS_MAX:
            self.held.popleft()

        for number, forwarded in list(self._open.items()):
            if not self._open_requests.is_open(forwarded.request_id):
                del self._open[number]
            elif self._is_hopeless(out.now.monotonic, forwarded):
                self._fail(out, number)
            elif self._must_make_room(out.now.monotonic, forwarded):
                del self._open[number]
                error = OutcomeUnknown(f"{forwarded.to} has not answered yet, and too many requests are waiting")
                out.reply(forwarded.request_id, Failure.of(error))
            elif not isinstance(forwarded.request, DataRequest):
                self._repeat_if_lost(out, number, forwarded, REPEAT_MS)
            elif isinstance(forwarded.request, FeedRequest):
                self._repeat_if_lost(out, number, forwarded, FEED_REPEAT_MS)

        self._polls = {poll: first for poll, first in self._polls.items() if first in self._open}
        self._sharing = {first: rest for first, rest in self._sharing.items() if any(map(self._open.get, rest))}

    def _is_hopeless(self, now: Millis, forwarded: Forwarded) -> bool:
        """Return whether this node does not reach the peer of a request, and a late copy could do no harm."""
        if self._liveness.reaches(forwarded.to):
            return False
        if forwarded.expires_at:
            return forwarded.expires_at <= now

        # A peer that this node still hears never becomes silent, and an admin call would wait until its deadline.
        is_unheard = self._liveness.is_up(forwarded.to)
        return is_unheard and isinstance(forwarded.request, NodeRequest) and now >= forwarded.sent_at + COPY_LIFE_MS

    def _repeat_if_lost(self, out: StepOutput, number: int, forwarded: Forwarded, after_ms: int) -> None:
        """Repeat a request, unless it is under way. If the peer is only still at work, it ignores the copy."""
        now = out.now.monotonic
        last_sent = Millis(max(forwarded.sent_at, forwarded.repeated_at))
        if now < last_sent + after_ms or not self._liveness.reaches(forwarded.to):
            return
        if (
            isinstance(forwarded.request, FeedRequest)
            and self._polls.get((forwarded.to, forwarded.request), number) != number
        ):
            return  # it shares the answer of another poll
        if self._transit.is_under_way(forwarded.to, last_sent, now):
            return

        copy = self._next_copy(number, now, delay_ms=now - last_sent)  # the ping has waited behind other data
        out.send(NODE_LEVEL, forwarded.to, RepeatedForward(copy, forwarded.boot))

    def _must_make_room(self, now: Millis, forwarded: Forwarded) -> bool:
        """Return whether to give up on a request. It or its answer may be lost, and its deadline a minute away."""
        if self._open_requests.full_at < forwarded.sent_at + FULL_WAIT_MS_MAX:
            return False

        # Clients retry these requests. A write that expires must not be retried before then.
        takes_room = is_client_request(forwarded.request_id) and not isinstance(forwarded.request, FeedRequest)
        return takes_room and isinstance(forwarded.request, DataRequest) and forwarded.expires_at <= now

    def new_request_id(self) -> int:
        """Return an id for an internal request. It is negative, and differs from those for requests of peers."""
        self._number += 1
        return -self._number

    # ── from peers to this node ──

    def hold(self, now: Millis, frame: FrameArrived) -> None:
        """Keep the requests and answers in a frame whose sender is not accepted now.

        Its first heartbeat may be on the way, or a late heartbeat may have made its disk look like an older copy.
        """
        if frame.boot:  # without it, a later process of the sender would release them
            forwarded = (message for _, message in frame.messages if isinstance(message, Forward | ForwardReply))
            self.held.extend(_HeldMessage(now, frame.sender, frame.boot, message) for message in forwarded)

    def release(self, accepted: FrameArrived) -> list[Forward | ForwardReply]:
        """Remove and return the messages that are held from the process that sent a frame."""
        released = [each.message for each in self.held if each.has_sender_of(accepted)]
        if released:
            self.held = deque((each for each in self.held if not each.has_sender_of(accepted)), RECENT_MAX)
        return released

    def is_repeated(self, peer: NodeId, message: Forward) -> bool:
        """Record a peer's request, and return whether it has arrived before.

        The peer takes the first answer. If that refused one copy, and the other one was executed, a client would be
        sure that its write did not happen.
        """
        number = message.id
        if not isinstance(message.request, DataRequest):
            return not self._admin_answers[peer].begin(number)

        if isinstance(message.request, FeedRequest):  # it changes nothing, so one that was answered may run again
            is_open = (peer, number) in self._polls_of_peers
            self._polls_of_peers.add((peer, number))
            return is_open

        recent = self._recent.setdefault(peer, OrderedDict())
        if number in recent:
            return True
        recent[number] = None
        if len(recent) > RECENT_MAX:
            recent.popitem(last=False)
        return False

    def answer_again(self, out: StepOutput, peer: NodeId, repeated: RepeatedForward) -> bool:
        """Answer a repeated request if its first copy may have ended. Return whether it was answered."""
        if isinstance(repeated.forward.request, FeedRequest):
            return False

        number = repeated.forward.id
        is_for_this_process = repeated.boot == self._liveness.identity.boot
        answer = self._admin_answers[peer].answer_to(number) if is_for_this_process else FORGOTTEN
        if answer is not None:
            out.send(NODE_LEVEL, peer, ForwardReply(number, answer))
        return answer is not None

    def on_peer_restarted(self, out: StepOutput, peer: NodeId) -> None:
        """Handle a new process of a peer. After a quick restart, the old one may never have counted as down."""
        self._recent.pop(peer, None)
        self._admin_answers.pop(peer, None)
        self.fail_requests_to(out, peer)

    def add_peer_request(self, peer: NodeId, number: int) -> int:
        """Return an id for a peer's request. It is negative, so that it differs from the request ids of clients."""
        self._number += 1
        self._for_peers[-self._number] = (peer, number)
        return -self._number

    def answer_peer(self, out: StepOutput, request_id: int, answer: Answer) -> None:
        """Send the answer to a peer's request, under the number that the peer gave it."""
        if request_id in self._stop_notices:
            return
        peer, number = self._for_peers.pop(request_id)
        self._polls_of_peers.discard((peer, number))
        self._admin_answers[peer].on_answer(number, answer)
        out.send(NODE_LEVEL, peer, ForwardReply(number, answer))
