"""Continues the requests and messages that could not be handled in the step of their arrival.

They wait for the CPU, for rows from the disk, for an entry of a log, or for the answers to a transaction coordinator.
Each kind has a queue in the component that defers it. `Node.step` calls the methods here in their order.

In most steps all these queues are empty, and a call for each would be a noticeable part of a small request. So this is
the one place that looks at them from outside, and it changes none.
"""

from kvstore.core.ids import NEVER, Millis
from kvstore.node.cold_data.disk_waits import DiskWaits
from kvstore.node.feeds.first_readers import FirstReaders
from kvstore.node.feeds.watchers import Feeds
from kvstore.node.leader.transactions.transaction_coordinator import TransactionCoordinators
from kvstore.node.peer_frames import PeerFrames
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.answers import Answers
from kvstore.node.requests.read_router import ReadRouter
from kvstore.node.requests.request_queue import RequestQueue
from kvstore.node.requests.request_router import RequestRouter
from kvstore.node.step.output import StepOutput


class DeferredWork:
    """Passes the work whose turn has come to the router, or to the replicas."""

    def __init__(
        self,
        *,
        replicas: Replicas,
        router: RequestRouter,
        peer_frames: PeerFrames,
        queue: RequestQueue,
        disk_waits: DiskWaits,
        reads: ReadRouter,
        first_readers: FirstReaders,
        feeds: Feeds,
        coordinators: TransactionCoordinators,
        answers: Answers,
    ) -> None:
        self._replicas = replicas
        self._router = router
        self._peer_frames = peer_frames
        self._replication = peer_frames.backlog
        self._queue = queue
        self._disk_waits = disk_waits
        self._reads = reads
        self._pages = reads.page_backlog
        self._first_readers = first_readers
        self._feeds = feeds
        self._polls = feeds.backlog
        self._coordinators = coordinators
        self._answers = answers
        self._is_coordinating = False
        """Whether the transaction coordinators had work in the latest step."""

    def plan_step(self, now: Millis) -> None:
        """Decide how many requests this step may begin."""
        if self._queue.spent:
            self._queue.renew_budget(now)
        if self._replication.deferred:
            self._queue.yield_to_replication(now, has_multileader_writes=self._replication.has_multileader_writes)

    def begin_queued(self, out: StepOutput) -> None:
        """After the events: begin the requests that have waited for the CPU."""
        if self._queue.waiting:
            self._router.route_queued(out)

    def resume(self, out: StepOutput) -> None:
        """Before the replicas propose: continue all that may add writes to their entries."""
        if self._disk_waits.waiting:
            self._peer_frames.deliver_loaded(out)
            self._router.route_loaded(out)
        if self._replication.deferred:
            self._peer_frames.resume_replication(out)
        if self._pages.deferred:
            self._router.route_again(out, self._reads.resumed_pages(out))

        self._is_coordinating = not self._coordinators.is_idle
        if self._is_coordinating:
            self._answers.deliver_to_coordinators(out)

    def serve_watches(self, out: StepOutput) -> None:
        """After the replicas have applied their entries: answer the polls that wait for changes."""
        if self._first_readers.waiting:
            self._router.route_again(out, self._first_readers.pop_ready())
        if self._feeds.examined or self._polls.deferred:
            self._router.route_again(out, self._feeds.resume(out.now.monotonic))
        if self._feeds.polls:
            self._feeds.finish(out, self._replicas)

    def end_step(self, now: Millis) -> Millis:
        """Return when the remaining work needs a step; NEVER if an event will bring one."""
        wake_at = self._queue.next_step_at(now) if self._queue.spent else NEVER

        # Work that did not fit into this step gets the next one at once.
        if self._polls.deferred or self._pages.deferred or self._replication.deferred:
            return now
        if self._disk_waits.waiting and self._disk_waits.needs_step:
            return now

        if self._is_coordinating and (retry_at := self._coordinators.wake_at(now)) is not None:
            return min(wake_at, retry_at)
        return wake_at
