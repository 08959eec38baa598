"""Forwarding: requests that this node sent on to peers, and requests that peers sent on to this node."""

from collections import OrderedDict
from typing import NamedTuple

from kvstore.core.errors import NoLeader, OutcomeUnknown
from kvstore.core.ids import NodeId
from kvstore.node.effects import NODE_LEVEL, Forward
from kvstore.node.liveness import Liveness
from kvstore.node.open_requests import OpenRequests
from kvstore.node.requests import Failure, Request
from kvstore.node.step_output import StepOutput

DEADLINE_MS_MIN = 1
NOTIFY_DEADLINE_MS = 1_000
HOPS_MAX = 3
"""Number of times that a request is forwarded; then its client gets an error that names the presumed leader."""
RECENT_MAX = 1_024
"""Number of requests of each peer that are recognized if their frame arrives again."""


class Forwarded(NamedTuple):
    """An open request of this node that was forwarded to a peer."""

    handle: int
    to: NodeId
    request: Request
    hops: int


class Forwards:
    """Forwarded requests, in both directions.

    `first_number` is drawn at random, so that a late answer to a request of an earlier process matches no request of
    this one.
    """

    def __init__(self, liveness: Liveness, open_requests: OpenRequests, first_number: int) -> None:
        self._liveness, self._open_requests = liveness, open_requests
        self._open: dict[int, Forwarded] = {}
        self._for_peers: dict[int, tuple[NodeId, int]] = {}
        self._recent: dict[NodeId, OrderedDict[int, None]] = {}
        self._number = first_number

    # ── from this node to peers ──

    def forward(self, out: StepOutput, handle: int, request: Request, to: NodeId, *, hops: int = 1) -> None:
        """Forward an open request to the node that should answer it."""
        if to not in self._liveness.peers:
            out.reply(handle, Failure.of(NoLeader(f"{to} is not a node of this cluster")))
            return
        if not self._liveness.peers[to].up:
            out.reply(
                handle, Failure.of(NoLeader(f"{to}, which should answer this request, is down; nothing was written"))
            )
            return
        self._number += 1
        self._open[self._number] = Forwarded(handle, to, request, hops)
        left = self._open_requests.remaining_ms(handle, out.now.monotonic)
        out.send(NODE_LEVEL, to, Forward(self._number, max(DEADLINE_MS_MIN, left), request))

    def notify(self, out: StepOutput, request: Request, to: NodeId) -> None:
        """Send a request of this node whose answer does not matter."""
        self._number += 1
        out.send(NODE_LEVEL, to, Forward(self._number, NOTIFY_DEADLINE_MS, request))

    def pop_request(self, number: int) -> Forwarded | None:
        """Remove and return the request with this number; None if it is closed already."""
        return self._open.pop(number, None)

    def fail_requests_to(self, out: StepOutput, to: NodeId) -> None:
        """Answer all requests that were forwarded to a node that is down. It is unknown whether they were executed."""
        for number in [number for number, forwarded in self._open.items() if forwarded.to == to]:
            handle = self._open.pop(number).handle
            out.reply(handle, Failure.of(OutcomeUnknown(f"the connection to {to} was lost before it answered")))

    def drop_closed(self) -> None:
        """Drop requests that have been answered in another way, as by their deadline."""
        self._open = {number: one for number, one in self._open.items() if self._open_requests.is_open(one.handle)}

    def new_handle(self) -> int:
        """Return a handle for an internal request. It is negative, and differs from those for requests of peers."""
        self._number += 1
        return -self._number

    # ── from peers to this node ──

    def is_repeated(self, peer: NodeId, number: int) -> bool:
        """Record a peer's request, and return whether it has arrived before.

        The peer takes the first answer. If that refused one copy, and the other one was executed, a client would be
        sure that its write did not happen.
        """
        recent = self._recent.setdefault(peer, OrderedDict())
        if number in recent:
            return True
        recent[number] = None
        if len(recent) > RECENT_MAX:
            recent.popitem(last=False)
        return False

    def on_peer_restarted(self, out: StepOutput, peer: NodeId) -> None:
        """Handle a new process of a peer. After a quick restart, the old one may never have counted as down."""
        self._recent.pop(peer, None)
        self.fail_requests_to(out, peer)

    def add_peer_request(self, peer: NodeId, number: int) -> int:
        """Return a handle for a peer's request. It is negative, so that it differs from the handles of clients."""
        self._number += 1
        self._for_peers[-self._number] = (peer, number)
        return -self._number

    def pop_peer_request(self, handle: int) -> tuple[NodeId, int]:
        """Return the peer that sent a request, and the request's number there. Called once, with the answer."""
        return self._for_peers.pop(handle)
