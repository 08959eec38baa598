"""The requests that a node has admitted and not answered yet: limits their number and size, and tracks deadlines.

`RequestRouter` admits a request, and `Answers` closes it with the first answer; later answers to the same request id
are dropped. So any component may give up on a request, as `expire` does at every heartbeat, without telling the one
that works on it.

Requests that wait must not keep out those that would end their wait. So only half of the limits is for requests that
wait for locks, the messages that free locks may exceed the limits, and a full node gives up on requests that its peers
do not answer (`peers/forwards.py`).
"""

import msgspec

from kvstore.core.errors import DeadlineExceeded, InvalidRequest, NotReady, Overloaded, RequestTooLarge
from kvstore.core.ids import CLIENT_ID_MAX, Millis
from kvstore.data_model.commands import check_client
from kvstore.node.config import LimitsConfig
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import Failure, FeedRequest, OutcomeRequest, ReadRequest, Request, WriteRequest
from kvstore.transactions.messages import check_client_batch, frees_locks

SMALL_REQUEST_BYTES = 64
"""The size that is counted for a request without commands or keys."""
RESERVE_FACTOR = 2
"""Messages that free locks are admitted up to this many times the limits."""
FEEDS_MAX = 100_000
"""Change feed requests that may wait at once. Each costs only some hundred bytes."""
FEEDS_CHECK_INTERVAL_MS = 5_000
"""Milliseconds between checks for change feed requests that are past their deadline."""

_EXPIRED = Failure.of(DeadlineExceeded("no answer within the deadline; a write may have happened: ask for its outcome"))
_FEED_EXPIRED = Failure.of(DeadlineExceeded("no changes were received within the deadline"))


class _OpenRequest(msgspec.Struct, gc=False):
    deadline: Millis
    size_bytes: int
    is_counted: bool = True
    """False if this node has begun it. Such a request may wait for as long as a replica is down."""


class OpenRequests:
    """The open requests of a node. It refuses requests that the node must not accept, and each is answered once."""

    def __init__(self, limits: LimitsConfig) -> None:
        self._limits = limits
        self._open: dict[int, _OpenRequest] = {}
        self._counted = 0
        """The number of these that the limit applies to."""
        self._feeds: dict[int, Millis] = {}
        """Deadlines of the waiting change feed requests. They do not count towards the limits of other requests."""
        self._feeds_checked_at = Millis(0)
        self.bytes_open = 0
        self.full_at = Millis(0)
        """When a request was last refused for lack of room."""
        self.stopping = False
        """Whether the process is about to end, so that no request is admitted."""

    @property
    def requests_open(self) -> int:
        return len(self._open)

    @property
    def is_over_half_full(self) -> bool:
        limits = self._limits
        return 2 * self._counted > limits.queue_requests_max or 2 * self.bytes_open > limits.queue_bytes_max

    def check_room_to_wait(self) -> None:
        """Raise Overloaded if an open request must not begin to wait for a lock, because the holder needs room."""
        if self.is_over_half_full:
            raise Overloaded("the key is locked, and too many requests wait; nothing was done", retry_after_ms=50)

    def on_stopping(self) -> None:
        self.stopping = True

    def admit(
        self, request_id: int, request: Request, deadline: Millis, now: Millis, *, forwarded: bool = False
    ) -> None:
        """Accept a request, or raise why not.

        Raises NotReady, Overloaded, DeadlineExceeded, RequestTooLarge, MalformedFrame or InvalidRequest. `forwarded`:
        it comes from a peer, which may send more than a client.
        """
        if isinstance(request, WriteRequest):
            size = len(request.commands)
        elif isinstance(request, ReadRequest):
            size = sum(map(len, request.keys))
        else:
            size = SMALL_REQUEST_BYTES

        if self.stopping:
            raise NotReady("the node is stopping")
        if deadline <= now:
            raise DeadlineExceeded("the deadline had passed when the request arrived")

        # A poll of a change feed may wait for a long time, so polls have a limit of their own.
        if isinstance(request, FeedRequest):
            if len(self._feeds) >= FEEDS_MAX:
                raise Overloaded(f"{len(self._feeds)} change feed requests are waiting", retry_after_ms=1_000)
            self._feeds[request_id] = deadline
            return

        if isinstance(request, OutcomeRequest) and request.client > CLIENT_ID_MAX:
            check_client(request.client)
        if size > self._limits.request_bytes_max:
            allowed = f"at most {self._limits.request_bytes_max} are allowed (limits.request_bytes_max of the node)"
            raise RequestTooLarge(f"the request has {size} bytes, {allowed}")

        if self._is_full(size):
            may_use_reserve = isinstance(request, WriteRequest) and frees_locks(request.commands)
            if not may_use_reserve or self._is_full(size, RESERVE_FACTOR):
                self.full_at = now
                raise Overloaded(f"{self._counted} requests are waiting", retry_after_ms=50)

        if not forwarded and isinstance(request, WriteRequest):
            check_client_batch(request.commands)
            if request.quota_exemptions:
                raise InvalidRequest("only nodes may exempt a write from a quota; nothing was written")

        self._open[request_id] = _OpenRequest(deadline, size)
        self._counted += 1
        self.bytes_open += size

    def _is_full(self, size: int, factor: int = 1) -> bool:
        """Return whether a request of this size would exceed a multiple of the limits."""
        if not self._counted:
            return False  # so that a request which is larger than the whole queue can succeed

        limits = self._limits
        has_too_many = self._counted >= factor * limits.queue_requests_max
        return has_too_many or self.bytes_open + size > factor * limits.queue_bytes_max

    def admit_internal(self, request_id: int, deadline: Millis) -> None:
        """Accept an internal request of this node. It is never refused, because other requests wait for it."""
        self._open[request_id] = _OpenRequest(deadline, 0, is_counted=False)

    def close(self, request_id: int) -> bool:
        """Remove a request that is answered. Return False if it was answered before."""
        opened = self._open.pop(request_id, None)
        if opened is None:
            return self._feeds.pop(request_id, None) is not None
        self.bytes_open -= opened.size_bytes
        self._counted -= opened.is_counted
        return True

    def is_open(self, request_id: int) -> bool:
        return request_id in self._open or request_id in self._feeds

    def deadline_of(self, request_id: int) -> Millis:
        """Return the deadline of an open request, on the monotonic clock."""
        return self._open[request_id].deadline

    def remaining_ms(self, request_id: int, now: Millis) -> int:
        """Return the milliseconds until the deadline of an open request."""
        opened = self._open.get(request_id)
        if opened is not None:
            return opened.deadline - now
        return self._feeds.get(request_id, now) - now

    def expire(self, out: StepOutput) -> None:
        """Answer requests whose deadline has passed."""
        now = out.now.monotonic
        for request_id in [request_id for request_id, opened in self._open.items() if opened.deadline <= now]:
            out.reply(request_id, _EXPIRED)

        if now - self._feeds_checked_at >= FEEDS_CHECK_INTERVAL_MS:
            self._feeds_checked_at = now
            for request_id in [request_id for request_id, deadline in self._feeds.items() if deadline <= now]:
                out.reply(request_id, _FEED_EXPIRED)
