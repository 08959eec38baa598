"""Request dispatcher: sends request batches to the right node, and retries until there is an answer or the deadline
ends.

    batchers ──batches──▶ RequestDispatcher ──▶ NodeConnection ──calls──▶ Transport ──▶ node
      ▲                    │      ▲                  │
      └────── answers ─────┘      └─ replies, rings, lost connections

It owns the state of the client as a whole: the cluster map, the connections, the operation ids, the in-flight limit and
one timer for all deadlines. The decisions are made elsewhere: `routing` chooses the node, `retry_policy` whether and
when to retry, `request_timeouts` how long to wait for a response.
"""

import logging
from asyncio import AbstractEventLoop, Future, Task, _get_running_loop, get_running_loop, wait
from collections.abc import Callable, Coroutine, Sequence
from contextvars import copy_context
from math import inf
from os import getpid
from random import Random
from socket import gethostname
from threading import get_ident
from typing import Any, Final

from kvstore.client.clocks import MACHINE
from kvstore.client.deadlines import block_deadline
from kvstore.client.rpc.batching import BYTES_MAX, OPERATIONS_MAX, Batchers, InFlightLimit
from kvstore.client.rpc.connection import NodeConnection
from kvstore.client.rpc.connection_pool import Bootstrap, ConnectionPool
from kvstore.client.rpc.fork_support import never_finalize, register_fork_aware
from kvstore.client.rpc.request_batch import DONE, QUEUED, SENT, UNASSIGNED, WAITING, RequestBatch
from kvstore.client.rpc.request_timeouts import BLOCKED_LOOP_S, TIMEOUT_S_MIN, DeadlineTimer, TimeoutMonitor
from kvstore.client.rpc.retry_policy import (
    OPERATION_ID_S,
    TOO_OLD,
    Fail,
    as_unknown_outcome,
    expired_error,
    interrupted_error,
    more_informative,
    retry_decision,
)
from kvstore.client.rpc.routing import ClusterMap
from kvstore.client.rpc.transport import DirectNode, Transport, decode_error, with_address
from kvstore.client.rpc.write_requests import OperationIdAllocator
from kvstore.core.errors import (
    ClientClosed,
    Corruption,
    DeadlineExceeded,
    HistoryGone,
    InvalidRequest,
    KvError,
    MalformedFrame,
    MergeFunctionMissing,
    NoLeader,
    NotConnected,
    NotLeader,
    NotReady,
    OperationExpired,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    QuorumUnreachable,
    RequestTooLarge,
    UnknownKeyspace,
    WrongCluster,
    WrongPartition,
    WrongTimeline,
)
from kvstore.core.ids import ClientId
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import ring_pb2

RING_TIMEOUT_S: Final = 1.0
CLEANUP_TIMEOUT_S: Final = 1.0
"""Seconds for which `close` waits for pending clean-up requests, such as releasing locks."""
NO_SPANNING_S: Final = 0.5
"""Seconds for which each partition of a keyspace gets calls of its own, after a spanning call has failed."""
SOFTWARE: Final = "kvstore-python"
FAILED_SESSIONS_MAX: Final = 3
"""A request is failed after it was in flight in this many sessions that the server closed with an error."""
TRY_OTHER_NODE: Final = (
    NotLeader, NotReady, NotConnected, NoLeader, Corruption, QuorumUnreachable, QuorumNotMet, MergeFunctionMissing,
)  # fmt: skip
"""Errors after which the next attempt goes to another node first."""

WRONG_LOOP: Final = (
    "a client belongs to the event loop that used it first: create another one for this loop (each asyncio.run has its "
    "own), or use kvstore.Client, which needs no event loop"
)

log = logging.getLogger("kvstore.client")


def _describe_process() -> str:
    return f"{gethostname()} process {getpid()}"


class RequestDispatcher:
    """The engine of one client. It belongs to the event loop that first awaits `ready`."""

    def __init__(
        self,
        endpoints: Sequence[str],
        connect: Callable[[str], Transport],
        *,
        client: ClientId | None = None,
        rng: Random | None = None,
        clock: Callable[[], float] = MACHINE.monotonic,
        operations_max: int = OPERATIONS_MAX,
        bytes_max: int = BYTES_MAX,
    ) -> None:
        self.operation_ids = OperationIdAllocator(client)
        self.cluster_map = ClusterMap(self.operation_ids.client)
        self.in_flight_limit = InFlightLimit(operations_max, bytes_max)
        self.clock, self.rng = clock, rng or Random()
        """The only sources of time and randomness of this client, so that a simulation is deterministic."""
        self.direct_node: DirectNode | None = None
        """The node, if it runs in this process: it serves most reads and writes of single keys without messages."""
        self.direct_puts: set[object] = set()
        """Puts to that node, each with a thread that waits for it. Threads add theirs."""
        self.describe_process = _describe_process
        """Returns the text by which others recognize this process, for example as the holder of a lock."""
        self.closed = False
        self.latest_stamp = 0
        """The largest stamp in any receipt. A snapshot that begins now must include it."""
        self.before_close: dict[Callable[[], None], None] = {}
        """Callbacks that `close` calls first: they release resources for which other clients may be waiting."""
        self.cleanup_tasks: set[Future[Any]] = set()
        """Clean-up tasks without an awaiter. `close` waits for them, for at most LAST_WORDS_S_MAX seconds."""
        self._endpoints, self._connect = tuple(endpoints), connect
        self._pending: dict[RequestBatch, None] = {}
        self._tasks: set[Task[None]] = set()
        self._refreshing: Task[None] | None = None
        self._running = False
        register_fork_aware(self)

    def on_fork(self) -> None:
        """Reset the client in a forked child: the next call connects anew, with a new client id. Pending requests
        belong to the parent.
        """
        never_finalize(dict(vars(self)))
        for route in self.cluster_map.used_routes:
            route.is_valid = False  # so that views look up a new route
        self.operation_ids.reset()
        before, self.cluster_map = self.cluster_map, ClusterMap(self.operation_ids.client)
        self.cluster_map.zone, self.cluster_map.local = before.zone, before.local
        self.in_flight_limit.clear()
        self.before_close, self.cleanup_tasks = {}, set()
        self._pending, self._tasks, self._refreshing, self._running = {}, set(), None, False

    def check_not_forked(self, client: ClientId, what: str) -> None:
        """Raise InvalidRequest if an object was created under another client id, that is, before this process was
        forked.
        """
        if client != self.operation_ids.client:
            raise InvalidRequest(f"this {what} belongs to the parent of this forked process: begin another one here")

    # --- start and close ----------------------------------------------------------------------------------------------

    def _start(self) -> None:
        self.loop: AbstractEventLoop = get_running_loop()
        self.pool = ConnectionPool(
            self._endpoints, self._connect, self, self._hello, self.cluster_map, self.loop, self.clock, self.rng
        )
        self._bootstrap = Bootstrap(self.cluster_map, self.pool, self.loop, self.clock)
        self.deadline_timer = DeadlineTimer(self.loop, self.clock, self._check_deadlines)
        self.timeout_monitor = TimeoutMonitor(self.pool)
        self._timeout_timer = DeadlineTimer(self.loop, self.clock, self._check_timeouts, BLOCKED_LOOP_S)
        self.batchers = Batchers(self)
        self._thread = get_ident()
        self._running = True

    def _hello(self) -> pb.SessionHello:
        known = self.cluster_map
        return pb.SessionHello(
            client=self.operation_ids.client,
            cluster=known.cluster,
            timeline=known.timeline,
            software=SOFTWARE,
            wants_ring_deltas=True,
        )

    def check_loop(self) -> None:
        """Raise RuntimeError outside the event loop that used the client first, unless the client is closed."""
        if not self._running or (self._thread == get_ident() and self.loop.is_running()):
            return  # without `_get_running_loop`, which makes a system call
        if not self.closed and self.loop is not _get_running_loop():
            raise RuntimeError(WRONG_LOOP) from None

    async def ready(self, deadline: float, keeps_trying: bool = True) -> None:
        """Wait until the ring is known, connecting if necessary. Raises ClientClosed, NotConnected or a node's refusal.

        With `keeps_trying=False` it fails as soon as every endpoint has failed once, otherwise only at the deadline.
        """
        if self.closed:
            raise ClientClosed()
        self.check_loop()
        if not self._running:
            self._start()
        if not self.cluster_map.is_known:
            await self._bootstrap.wait(deadline, keeps_trying)

    async def close(self) -> None:
        """Close all connections. Pending calls fail with ClientClosed, or OutcomeUnknown for a write that may have
        been executed.
        """
        if self.closed:
            return
        self.check_loop()
        self.closed = True
        if not self._running:
            return
        for release in list(self.before_close):
            release()
        deadline = self.clock() + CLEANUP_TIMEOUT_S
        while self.cleanup_tasks and (left_s := deadline - self.clock()) > 0:
            await wait(self.cleanup_tasks, timeout=left_s)
        for route in self.cluster_map.used_routes:
            route.is_valid = False
        self.in_flight_limit.close(ClientClosed)
        self._bootstrap.fail(ClientClosed)
        for batch in list(self._pending):
            closed: KvError = ClientClosed()
            if batch.is_write and (batch.state is SENT or batch.maybe_applied):
                closed = OutcomeUnknown("the client was closed while the write was in flight")
            self._fail(batch, closed)
        self.deadline_timer.stop()
        self._timeout_timer.stop()
        await self.pool.close()
        for task in list(self._tasks):
            await task

    def run_cleanup(self, work: Coroutine[Any, Any, None]) -> Task[None]:
        """Run the clean-up of a cancelled call in the background; `close` waits for it for a while."""
        task = self._run_in_background(work)
        self.await_on_close(task)
        return task

    def await_on_close(self, task: Task[Any]) -> None:
        """Let `close` wait for this task for a while, even if the call that awaits it is cancelled."""
        self.cleanup_tasks.add(task)
        task.add_done_callback(self._on_cleanup_done)

    def _on_cleanup_done(self, task: Task[Any]) -> None:
        self.cleanup_tasks.discard(task)
        if not task.cancelled():
            task.exception()  # so that asyncio does not log it as never retrieved

    def _run_in_background(self, work: Coroutine[Any, Any, None]) -> Task[None]:
        """Run a background task. Its exceptions are logged, because no caller awaits it."""
        context = copy_context()
        context.run(block_deadline.set, inf)  # the caller's `timeout` block does not apply to it
        task = self.loop.create_task(work, context=context)
        self._tasks.add(task)
        task.add_done_callback(self._on_background_done)
        return task

    def _on_background_done(self, task: Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            log.warning("a background task failed", exc_info=task.exception())

    # --- a batch's path -----------------------------------------------------------------------------------------------

    def enqueue(self, batch: RequestBatch) -> None:
        """Send a new batch. Its futures are never resolved before this returns."""
        self._pending[batch] = None
        if batch.deadline < self.deadline_timer.fires_at:
            self.deadline_timer.wake_by(batch.deadline)
        self._send(batch)

    def resume(self, batch: RequestBatch, error: KvError) -> None:
        """Take over a batch after an attempt that was made without the dispatcher and failed with this error."""
        if self.closed:
            unknown = OutcomeUnknown("the client was closed while the write was in flight")
            batch.fail(ClientClosed() if error.definite else unknown)
            return
        self._pending[batch] = None
        self.in_flight_limit.acquire_now(batch.count, batch.size)
        self.wake_by(batch.deadline)
        self._failed(batch, error)

    def _send(self, batch: RequestBatch) -> None:
        if batch.state is DONE:  # it failed while it was queued
            return
        if not batch.route.is_valid:
            error = UnknownKeyspace(f"keyspace {batch.route.info.name!r} was dropped")
            self.loop.call_soon(self._fail, batch, as_unknown_outcome(error, batch.maybe_applied))
            return
        connection = self.pool.find(batch)
        if connection is None:
            self.loop.call_soon(self._failed, batch, self.pool.unreachable_error())
            return
        connection.put(batch)
        if self._timeout_timer.fires_at == inf:  # it sleeps while no request is in flight
            self._timeout_timer.wake_by(self.clock() + TIMEOUT_S_MIN)

    def on_response(self, batch: RequestBatch, reply: pb.Reply) -> None:
        """Handle a reply."""
        if reply.HasField("failure"):
            error = decode_error(reply.failure)
            if batch.spans and not isinstance(error, NotLeader | Overloaded | RequestTooLarge):
                self._send_by_partition(batch, error)
            else:
                self._failed(batch, error)
            return
        try:
            batch.settle(reply)
        except (MalformedFrame, NotReady) as unusable:  # malformed, or older than the session's reads require
            batch.maybe_applied = batch.is_write
            self._failed(batch, unusable)
            return
        receipt = reply.receipt
        self._on_served(batch, receipt.stamp)
        served_by = receipt.node
        if batch.proves_leader and served_by and self.cluster_map.set_leader(batch.group, served_by):
            self._on_new_leaders([batch.group])

    def on_late_response(self, batch: RequestBatch, as_sent: RequestBatch, reply: pb.Reply) -> None:
        """Handle a reply that arrived after its timeout, when the batch was already sent to another node. Failures
        are ignored.
        """
        if batch.finished or reply.HasField("failure"):
            return
        as_sent.maybe_applied = batch.maybe_applied  # the other node may have executed it, too
        try:
            as_sent.settle(reply)
        except (MalformedFrame, NotReady):
            return
        self._withdraw(batch)
        self._on_served(batch, reply.receipt.stamp)

    def _on_served(self, batch: RequestBatch, stamp: int) -> None:
        self.finish(batch)
        self.timeout_monitor.budget.earn()
        if stamp > self.latest_stamp:
            self.latest_stamp = stamp

    def _failed(self, batch: RequestBatch, error: KvError) -> None:
        """Schedule a retry after a failed attempt, or fail the batch."""
        if batch.finished:
            return
        batch.state = UNASSIGNED
        batch.failed_attempts += 1
        batch.last_error = more_informative(batch.last_error, error)
        batch.maybe_applied = batch.maybe_applied or (batch.is_write and not error.definite)
        self._apply_error(batch, error)
        if batch.is_unretriable and batch.maybe_applied:
            self._fail(batch, as_unknown_outcome(error, True))
            return
        if not batch.prune() or (isinstance(error, RequestTooLarge | HistoryGone) and self._split(batch)):
            self.finish(batch)
            return
        if batch.maybe_applied and self.clock() - batch.first_sent > OPERATION_ID_S:
            self._fail(batch, OperationExpired(TOO_OLD))
            return
        left_s = max(batch.deadlines) - self.clock()
        decision = retry_decision(
            error,
            attempts=batch.failed_attempts,
            maybe_applied=batch.maybe_applied,
            left_s=left_s,
            node=batch.node,
            rng=self.rng,
        )
        if isinstance(decision, Fail):
            self._fail(batch, as_unknown_outcome(batch.last_error, batch.maybe_applied))
        else:
            batch.state = WAITING
            batch.retry_timer = self.loop.call_later(decision.wait_s, self._retry, batch)

    def _split(self, batch: RequestBatch) -> bool:
        """Replace a batch by two halves, of which one or both may succeed. Returns whether it can be split."""
        halves = batch.split()
        self.enqueue_parts(batch, halves)
        return bool(halves)

    def _send_by_partition(self, batch: RequestBatch, error: KvError) -> None:
        """Replace a spanning batch that a node could not serve. The cause may last, so later batches do not span."""
        batch.maybe_applied = batch.maybe_applied or (batch.is_write and not error.definite)
        batch.route.let_calls_span(False)
        self.loop.call_later(NO_SPANNING_S, batch.route.let_calls_span, True)
        if batch.maybe_applied and self.clock() - batch.first_sent > OPERATION_ID_S:
            self._fail(batch, OperationExpired(TOO_OLD))
            return
        if batch.prune():
            self.enqueue_parts(batch, batch.split_by_partition())
        self.finish(batch)

    def enqueue_parts(self, batch: RequestBatch, parts: Sequence[RequestBatch]) -> None:
        """Send batches that have taken over operations of another one."""
        for part in parts:
            part.failed_sessions = batch.failed_sessions
            self.in_flight_limit.acquire_now(part.count, part.size)
            self.enqueue(part)

    def _apply_error(self, batch: RequestBatch, error: KvError) -> None:
        others = batch.avoid if isinstance(error, MergeFunctionMissing) else ()
        batch.avoid = (*others, batch.node) if isinstance(error, TRY_OTHER_NODE) else ()
        if isinstance(error, NotLeader):
            if error.leader:
                self.cluster_map.set_leader(batch.group, error.leader)
            else:
                self.cluster_map.clear_leader(batch.group, batch.node)
        elif isinstance(error, WrongPartition | UnknownKeyspace):
            self.refresh()

    def _retry(self, batch: RequestBatch) -> None:
        if batch.finished:
            return
        batch.state = UNASSIGNED
        if batch.prune():
            self._send(batch)
        else:
            self.finish(batch)

    def _fail(self, batch: RequestBatch, error: KvError) -> None:
        batch.fail(error)
        self.finish(batch)

    @staticmethod
    def _withdraw(batch: RequestBatch) -> None:
        """Take a batch out of its connection, if it is in one."""
        if batch.state in (QUEUED, SENT):
            batch.connection.withdraw(batch)

    def finish(self, batch: RequestBatch) -> None:
        """End a batch: its futures are resolved or cancelled."""
        if batch.state is DONE:
            return
        if batch.state is WAITING:
            batch.retry_timer.cancel()
        batch.state = DONE
        del self._pending[batch]
        if batch.open_batches is not None:
            batch.seal()
        if batch.counts_towards_limit:
            self.in_flight_limit.release(batch.count, batch.size)

    # --- deadlines ----------------------------------------------------------------------------------------------------

    def wake_by(self, deadline: float) -> None:
        """Make sure that deadlines are checked no later than at this time."""
        if deadline < self.deadline_timer.fires_at:
            self.deadline_timer.wake_by(deadline)

    def _check_deadlines(self, now: float) -> float | None:
        """Fail the operations whose deadline has passed. Returns the next deadline."""
        nearest = inf
        for batch in list(self._pending):
            if batch.deadline <= now:
                self._expire(batch, now)
            nearest = min(nearest, batch.deadline)
        self.in_flight_limit.expire(now, self._limit_error)
        nearest = min(nearest, self.in_flight_limit.earliest_deadline(inf))
        return nearest if self._pending or self.in_flight_limit.waiter_count else None

    def _expire(self, batch: RequestBatch, now: float) -> None:
        error = expired_error(
            sent=batch.state is SENT or batch.timeouts > 0,
            maybe_applied=batch.maybe_applied,
            is_connected=self.pool.is_any_connected,
            last=batch.last_error,
        )
        batch.expire(now, error)
        if batch.deadline == inf:
            self._withdraw(batch)
            self.finish(batch)

    @staticmethod
    def _limit_error() -> KvError:
        return DeadlineExceeded("not sent before the deadline: too many operations were in flight")

    # --- timeouts -----------------------------------------------------------------------------------------------------

    def _check_timeouts(self, now: float) -> float | None:
        """Send overdue requests to other nodes. Returns the time of the next check, or None if no response is due."""
        nearest = inf
        for connection in self.pool.connections:
            was_silent = connection.is_silent
            late, check_at = self.timeout_monitor.overdue(connection, now)
            nearest = min(nearest, check_at)
            if connection.is_silent and not was_silent:
                self._run_in_background(self._probe(connection))
            if late:
                self._hedge(connection, late)
            if connection.has_queued:
                nearest = min(nearest, now + TIMEOUT_S_MIN)
                for batch in self.timeout_monitor.unaccepted(connection, now):
                    self._send(batch)
        return None if nearest == inf else min(nearest, now + TIMEOUT_S_MIN)

    async def _probe(self, connection: NodeConnection) -> None:
        """Probe a silent node, so that it is used again as soon as it responds."""
        transport = connection.transport
        while transport is not None and transport is connection.transport and connection.is_silent:
            try:
                self.on_ring(connection, await transport.get_ring(RING_TIMEOUT_S))
            except DeadlineExceeded:
                continue
            except KvError as error:
                log.debug("%s: %s", connection, error)  # a broken transport reports `on_lost` itself
            connection.mark_responsive()

    def _hedge(self, connection: NodeConnection, late: list[RequestBatch]) -> None:
        """Retry overdue requests on other nodes."""
        connection.keep_hedged(late)
        for batch in late:
            batch.timeouts += 1
            why = f"node {connection.node} {'is silent' if connection.is_silent else 'has not responded'}"
            if batch.is_write and batch.route.info.mode == "leader":
                why += ", or waits for a transaction that has locked the key"
            self._failed(batch, interrupted_error(batch.is_write, why, connection.node))
            batch.avoid = (connection.node,)

    # --- events of connections ----------------------------------------------------------------------------------------

    def on_welcome(self, connection: NodeConnection, welcome: pb.SessionWelcome) -> None:
        """Handle a node's welcome. The connection is closed if the node belongs to another cluster or timeline."""
        try:
            self.cluster_map.check(welcome.cluster, welcome.timeline)
        except (WrongCluster, WrongTimeline) as error:
            connection.disconnect(error)
        else:
            self.pool.register(connection)

    def on_ring(self, connection: NodeConnection, ring: ring_pb2.Ring) -> None:
        """Handle a ring that a node published, or its news about leaders."""
        try:
            self.update_ring(ring)
        except (WrongCluster, WrongTimeline, NotConnected) as error:
            connection.disconnect(error)

    def update_ring(self, ring: ring_pb2.Ring, *, is_latest: bool = False) -> None:
        """Update the cluster map from a ring; see `ClusterMap.update`."""
        change = self.cluster_map.update(ring, is_latest=is_latest)
        self._bootstrap.on_change()
        for route in change.dropped:
            route.is_valid = False
        self._on_new_leaders(change.new_leaders)

    def _on_new_leaders(self, groups: Sequence[int]) -> None:
        """Redirect the pending batches of groups that have a new leader, without waiting for timeouts or retry
        delays.
        """
        if groups:
            wanted = set(groups)
            for batch in [batch for batch in self._pending if batch.group in wanted]:
                self._redirect(batch)

    def _redirect(self, batch: RequestBatch) -> None:
        """Send a batch to the new leader. This may be the node that already has it: it was not the leader then, and
        the node to which it forwarded the request may be gone.
        """
        if batch.state is WAITING:
            batch.retry_timer.cancel()
        elif batch.any_replica or batch.state not in (QUEUED, SENT):
            return
        elif batch.state is SENT or batch.connection.node != self.cluster_map.leader_of(batch.group):
            batch.maybe_applied = batch.maybe_applied or (batch.is_write and batch.state is SENT)
            batch.connection.withdraw(batch)
        else:
            return
        batch.avoid = ()
        self._retry(batch)

    def on_connection_lost(
        self, connection: NodeConnection, waiting: list[RequestBatch], in_flight: list[RequestBatch], error: KvError
    ) -> None:
        """Retry the batches of a connection that failed, was lost or was refused."""
        log.debug("%s: %s", connection, error)
        self.pool.on_connection_lost(connection)
        self._bootstrap.on_change()
        for batch in waiting:
            self._failed(batch, NotConnected(with_address(connection.address, error), node=connection.node))
        for batch in in_flight:
            self._interrupt(batch, error)

    def _interrupt(self, batch: RequestBatch, error: KvError) -> None:
        """Handle a request whose session ended before the response. The request itself may be the reason."""
        if not error.retryable:
            batch.failed_sessions += 1
            if batch.failed_sessions >= FAILED_SESSIONS_MAX:  # the request itself seems to end the sessions
                batch.maybe_applied = batch.is_write
                self._failed(batch, error)
                return
            if isinstance(error, RequestTooLarge) and self._split(batch):
                self.finish(batch)
                return
        self._failed(
            batch, interrupted_error(batch.is_write, f"the connection to {batch.node} broke: {error}", batch.node)
        )

    def close_in_background(self, transport: Transport) -> None:
        """Close a transport in the background."""
        self._run_in_background(transport.close())

    def refresh(self) -> None:
        """Fetch the ring in the background, unless that is already in progress."""
        if not self.closed and (self._refreshing is None or self._refreshing.done()):
            self._refreshing = self._run_in_background(self._refresh())

    async def _refresh(self) -> None:
        connection = self.pool.find_any()
        if connection is None or connection.transport is None:
            return
        try:
            self.on_ring(connection, await connection.transport.get_ring(RING_TIMEOUT_S))
        except KvError as error:
            log.debug("the ring could not be fetched from %s: %s", connection.address, error)

    def __repr__(self) -> str:
        state = "closed" if self.closed else f"{len(self._pending)} in flight" if self._running else "not connected"
        return f"cluster={self.cluster_map.cluster or '?'} {state}"
