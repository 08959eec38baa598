"""Congestion window: while nodes are busy with a keyspace, its calls wait in the client, where waiting costs nothing.

A keyspace gets a window when a reply says that its call had to wait for the node's CPU, or was refused for that reason
(`node/requests/request_queue.py`). As in TCP, such a reply halves the bytes that may be in flight, once in a round
trip, and other replies raise them. Latency alone is no signal, because it may come from distance, a disk or a lock.

Every attempt passes the window, and attempts leave it in the order of their calls. A call with too little time left
fails unsent if a later one can make better use of the node.

All nodes of a keyspace share the window. With a window for each node, the parts of a bulk operation would be sent or
dropped independently, and hardly any operation would be complete.

A commit is never held, so the reads of a transaction count with the size of recent commits. Multi-leader writes that
need several disks may wait for busy replicas at an idle node. While only they wait, the window holds nothing else.
"""

from asyncio import Handle
from bisect import insort
from collections import deque
from math import inf
from typing import Final, Protocol

from kvstore.client.routes.routing import Route
from kvstore.client.rpc.in_flight_limit import InFlightLimit
from kvstore.client.rpc.request_batch import DONE, HELD, QUEUED, SENT, UNASSIGNED, WAITING, Dispatcher, RequestBatch
from kvstore.client.rpc.write_attempts import awaits_replicas
from kvstore.core.errors import DeadlineExceeded, KvError
from kvstore.core.staged_names import is_intents

CALL_BYTES: Final = 1 << 10
"""A call costs a node as much as this many bytes."""
WINDOW_BYTES_MIN: Final = 4 << 10
UNKNOWN_COMMIT_BYTES: Final = 4 << 10
"""Assumed until a window has seen a commit. Otherwise all waiting transactions would pass it in one batch of reads."""
GROWTH: Final = 1.25
GROWTH_INTERVAL_S: Final = 0.1
"""A full window grows by this factor in a round trip, or in this time, which a node needs to report a wait."""
BULK_BYTES: Final = 64 << 10
"""The parts of one bulk operation may exceed the window by this much, so that they travel together."""

LIFE_S: Final = 2.0
"""This long after the last sign of a busy node, a window opens quickly, and ends when no call waits."""
STUCK_S_MIN: Final = 0.25
"""A call leaves the window after this time beyond twice the usual one. It may wait for a lock or a stopped node."""
PAUSE_S_MAX: Final = 0.8
"""The pause after a refusal doubles up to this time, until a call is answered. Refusals cost a node time, too."""
CHECK_S: Final = 0.025
QUEUE_ALLOWANCE_S_MAX: Final = 0.6
"""A call needs at most this much of its time for the node's queue. Longer waits are those of a burst, and pass."""
TRANSACTION_CALLS: Final = 3
"""The first read of a transaction needs the time for about this many calls."""
NEEDED_SHARE_MAX: Final = 0.75
"""A call is always sent if it has this share of the time that the latest call has left."""


class WindowOwner(Dispatcher, Protocol):
    """What a window uses of `RequestDispatcher`."""

    def send_now(self, batch: RequestBatch) -> None: ...

    def expire(self, batch: RequestBatch, now: float) -> None: ...

    def remove_window(self, route: Route) -> None: ...


class Window:
    """Holds the batches of one keyspace, and passes them back to the dispatcher when there is room."""

    def __init__(self, dispatcher: WindowOwner, in_flight_limit: InFlightLimit, route: Route) -> None:
        self._loop = dispatcher.essentials.loop
        self._clock = dispatcher.essentials.clock
        self._dispatcher = dispatcher
        self._in_flight_limit = in_flight_limit
        self._route = route

        self._held: deque[RequestBatch] = deque()
        self._sent = {batch: None for batch in self._dispatcher.pending if batch.route is route and not batch.poll_s}
        self._sent_deadline = -inf
        """The deadline of the batch that was sent last. The parts of a bulk operation have the same one."""

        self._size = inf
        """The bytes that may be in flight."""
        self._shrunk_at = self._grows_at = self._paused_until = self._ends_at = -inf
        self._queued_s = self._service_s = 0.0
        """How long recent calls have waited at their nodes, and how long they took besides."""
        self._pause_s = 0.0
        self._holds_all = False
        self._commit_bytes = 0
        for batch in self._sent:
            self._note_commit(batch)

        self._is_release_due = False
        self._timer: Handle = self._loop.call_later(LIFE_S, self._release)

    def holds(self, batch: RequestBatch) -> bool:
        """Keep a batch until it is its turn, and return whether it was kept."""
        if not self._applies_to(batch):
            return False
        if batch.is_renewal:
            batch.seal()  # other operations must not overtake with it
        if not waits_in_window(batch):
            self._sent[batch] = None
            return False

        batch.state = HELD
        if batch.first_sent:
            insort(self._held, batch, key=_order_of_calls)
        else:
            self._held.append(batch)
        self._release_soon()  # a new batch is still empty
        return True

    def _applies_to(self, batch: RequestBatch) -> bool:
        return not batch.poll_s and (self._holds_all or awaits_replicas(batch))

    def seal(self) -> None:
        """Let no more operations join the batches that wait."""
        for batch in self._held:
            batch.seal()

    # --- replies ------------------------------------------------------------------------------------------------------

    def on_answered(self, batch: RequestBatch, queued_s: float) -> None:
        if batch.poll_s or not (queued_s or self._applies_to(batch)):
            return
        self._note_commit(batch)
        service_s = max(0.0, self._clock() - batch.last_sent - queued_s)
        self._service_s += (service_s - self._service_s) / 4
        self._queued_s = max(queued_s, self._queued_s * 0.9)
        self._pause_s = 0.0

        if queued_s:
            self._shrink(batch)
        elif self._held and batch.last_sent >= self._grows_at:
            self._size *= GROWTH
            self._grows_at = self._clock() + GROWTH_INTERVAL_S
        if self._held:
            self._release_soon()

    def on_refused(self, batch: RequestBatch, pause_s: float) -> None:
        """Send nothing for a while. With many clients, even one call of each is too much."""
        now = self._clock()
        if batch.last_sent >= self._paused_until:  # earlier calls say nothing about the last pause
            self._pause_s = max(pause_s, min(2 * self._pause_s, PAUSE_S_MAX))
        self._paused_until = now + max(pause_s, self._pause_s)
        self._queued_s = max(self._queued_s, now - batch.last_sent)
        self._shrink(batch)

    def on_expired(self, batch: RequestBatch) -> None:
        """Handle a call that got no answer in time. Its answer would have reported the wait."""
        if self._applies_to(batch):
            self._shrink(batch)

    def _note_commit(self, batch: RequestBatch) -> None:
        if batch.is_write and batch.continues_work and batch.count:
            size = batch.size // batch.count
            self._commit_bytes = (3 * (self._commit_bytes or size) + size) // 4

    def _cost(self, batch: RequestBatch) -> int:
        commits = len(batch.futures) if batch.precedes_commits else 0
        return CALL_BYTES + batch.size + commits * (self._commit_bytes or UNKNOWN_COMMIT_BYTES)

    def _shrink(self, batch: RequestBatch) -> None:
        now = self._clock()
        self._ends_at = now + LIFE_S
        self._holds_all |= not awaits_replicas(batch)
        if batch.last_sent >= self._shrunk_at:  # earlier calls say nothing about the present size
            self._size = max(WINDOW_BYTES_MIN, min(self._size, self._bytes_in_flight(now)) / 2)
            self._shrunk_at = self._grows_at = now

    # --- sending ------------------------------------------------------------------------------------------------------

    def _release_soon(self) -> None:
        if not self._is_release_due:
            self._is_release_due = True
            self._timer.cancel()
            self._timer = self._loop.call_soon(self._release)

    def _release(self) -> None:
        """Send the held batches for which there is room, or remove the window if the nodes are no longer busy."""
        self._is_release_due = False
        now = self._clock()
        if now >= self._ends_at:
            if not self._held:
                self._dispatcher.remove_window(self._route)
                return
            self._size *= 2
            self._ends_at = now + GROWTH_INTERVAL_S + self._service_s  # until then, no node could object

        if now >= self._paused_until:
            self._send(now, room=self._size - self._bytes_in_flight(now))

        # Single operations join a batch while it waits, but a window should have room for several calls.
        batch_bytes_max = max(WINDOW_BYTES_MIN, min(self._size / 4, BULK_BYTES))
        for batch in self._held:
            if batch.open_batches is not None and self._cost(batch) >= batch_bytes_max:
                batch.seal()
        self._timer = self._loop.call_later(CHECK_S if self._held else LIFE_S / 4, self._release)

    def _send(self, now: float, room: float) -> None:
        """Send the first batches that have enough time, until they fill this many bytes."""
        held = self._held
        while held:
            batch = held[0]
            is_further_part = batch.deadline == self._sent_deadline
            if batch.state is HELD and room <= 0 and not (is_further_part and self._cost(batch) - room <= BULK_BYTES):
                return

            if batch.state is HELD and not is_further_part:
                self._drop_late(batch, now)
            held.popleft()
            if batch.state is HELD:
                room -= self._cost(batch)
                self._sent[batch] = None
                self._sent_deadline = batch.deadline
                batch.state = UNASSIGNED
                self._dispatcher.send_now(batch)

    def _drop_late(self, batch: RequestBatch, now: float) -> None:
        """Fail the operations that would probably not be answered in time: of this batch, and of those behind it."""
        # A node lets a call wait for less than half of its time.
        needed_s = 3 * self._service_s + min(3 * self._queued_s, QUEUE_ALLOWANCE_S_MAX)
        latest_held = max(self._held[-1].deadlines, default=now)
        latest_left_s = self._in_flight_limit.last_deadline(otherwise=latest_held) - now
        needed_s_max = NEEDED_SHARE_MAX * latest_left_s

        # Only a few bulk operations fit into the in-flight limit. If all late ones had to pass it to be dropped here,
        # a client with little CPU time would never get to those that can still be served.
        if self._holds_all:
            self._in_flight_limit.shed(self._route, now + min(needed_s, needed_s_max), unsent_error)

        if batch.precedes_commits:
            needed_s *= TRANSACTION_CALLS
        due = now + min(needed_s, needed_s_max)
        if batch.deadline <= due:
            self._dispatcher.expire(batch, due)

    def _bytes_in_flight(self, now: float) -> int:
        self._sent = {batch: None for batch in self._sent if self._takes_room(batch, now)}
        return sum(map(self._cost, self._sent))

    def _takes_room(self, batch: RequestBatch, now: float) -> bool:
        if batch.state is SENT or (batch.state is WAITING and batch.continues_work):
            return now - batch.last_sent < STUCK_S_MIN + 2 * (self._queued_s + self._service_s)
        if batch.state is DONE and batch.precedes_commits and is_intents(self._route.info.name):
            # A leaderless transaction now reads from its replicas, which is a call to another keyspace.
            return now - batch.last_sent < 2 * self._service_s
        return batch.state is QUEUED

    def close(self) -> None:
        self._timer.cancel()


def waits_in_window(batch: RequestBatch) -> bool:
    """Return False for long polls, renewals of leases, and calls that continue a transaction."""
    return not (batch.poll_s or batch.is_renewal or batch.continues_work)


def unsent_error() -> KvError:
    return DeadlineExceeded(
        "not sent before the deadline: the cluster is overloaded; nothing was written: send less, or try again later",
        unsent=True,
    )


def _order_of_calls(batch: RequestBatch) -> tuple[float, int]:
    """Of batches that were first sent together, the earlier one is also repeated first, and so has more attempts."""
    return batch.first_sent or inf, -batch.failed_attempts
