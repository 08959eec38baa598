"""The calls of a backup or restore to the replicas of a partition: retries, concurrency, and the throttle.

Begin at `Calls.at_any` and `Calls.at_each`. Each reply has its node's boot number, which is drawn anew at every start.
"""

from asyncio import FIRST_EXCEPTION, Task, create_task, gather, sleep, wait
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Sequence
from math import inf
from typing import Any, Final

from kvstore.client.backup.batches import Batches, Call
from kvstore.client.rpc.admin_calls import call_admin, fetch_ring
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import (
    Corruption,
    DeadlineExceeded,
    FeedCompacted,
    KvError,
    StorageFull,
    Unavailable,
    UnknownKeyspace,
    WrongPartition,
)
from kvstore.core.format_levels import NEWEST_LEVEL
from kvstore.core.ids import PartitionId
from kvstore.v1 import admin_pb2 as pb

ATTEMPT_S: Final = 5.0
"""Seconds for an attempt. They double when too few replicas answer in time: the link may be slow."""
RETRY_S: Final = 0.05
GRACE_S: Final = 3.0
"""How long to retry a replica that is not needed."""
AVOID_S: Final = 20.0
"""How long a replica that has failed is tried last."""
BUSY_OPERATIONS: Final = 200
"""Clients count as busy for a second after this many operations within a second."""


async def run_all[T](work: Callable[[T], Awaitable[object]], items: Iterable[T], at_once: int) -> None:
    """Do the work for all items, a few at a time. The first error cancels the rest."""
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    await until_first_error([worker() for _ in range(at_once)])


async def until_first_error(works: Sequence[Coroutine[Any, Any, None]]) -> None:
    """Run all at the same time. The first error cancels the others, and is raised."""
    tasks = [create_task(work) for work in works]
    try:
        await wait(tasks, return_when=FIRST_EXCEPTION)
    finally:
        await cancel(tasks)


async def cancel(tasks: Sequence["Task[None]"]) -> None:
    """Cancel tasks and wait for their end. Raises the error of the first one that has failed."""
    for task in tasks:
        task.cancel()
    for result in await gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception):
            raise result


class Throttle:
    """Limits the pages of a backup to a rate, and to a share of the time while clients are busy."""

    def __init__(self, clock: Callable[[], float], bytes_per_s: int, share: float) -> None:
        self._clock = clock
        self._bytes_per_s = bytes_per_s
        self._share = share
        self._free_at = self._busy_until = self._counted_from = 0.0
        self._operations = 0
        self._served: dict[str, int] = {}

    @property
    def page_bytes(self) -> int:
        """The size of pages that spreads a low rate evenly; 0: the largest."""
        return min(1 << 30, -(-self._bytes_per_s // 10))

    @property
    def is_busy(self) -> bool:
        return self._clock() < self._busy_until

    def on_reply(self, node: str, served: int, writes: int) -> None:
        """Count the operations of clients: those that a node has served so far, and the writes in a part of a log."""
        now = self._clock()
        if now - self._counted_from > 1:
            self._counted_from = now
            self._operations = 0
        self._operations += max(writes, served - self._served.get(node, served))
        self._served[node] = served
        if self._operations >= BUSY_OPERATIONS:
            self._busy_until = now + 1

    async def pause(self, size_bytes: int, spent_s: float) -> None:
        """Wait after a page that took this long."""
        now = self._clock()
        takes_s = size_bytes / self._bytes_per_s if self._bytes_per_s else 0
        if self.is_busy and self._share < 1:
            takes_s = max(takes_s, min(spent_s, 0.2) / self._share)  # a longer time was spent on retries
        self._free_at = max(self._free_at, now - spent_s) + takes_s
        if self._free_at > now:
            await sleep(self._free_at - now)


class Calls:
    """Sends calls to replicas. After `patience_s` without success, they raise Unavailable."""

    def __init__(self, runtime: ClientRuntime, patience_s: float, throttle: Throttle | None = None) -> None:
        self.runtime = runtime
        self.patience_s = patience_s
        self._throttle = throttle
        self._failing_since: dict[str, float] = {}
        self._attempt_s = ATTEMPT_S
        self._batches = Batches(runtime)
        self._boots: dict[str, tuple[int, float]] = {}
        """The latest boot number of each node that has answered, and when that process started."""
        self.parent_boots: Collection[int] = ()
        """The boot numbers of the backup that this one continues."""

    def boots_before(self, time: float) -> list[int]:
        """Return the boot numbers of the nodes that have answered, and have run since this time."""
        return sorted(boot for boot, started_at in self._boots.values() if started_at <= time)

    def is_failing(self, node: str) -> bool:
        return node in self._failing_since

    def replicas_of(self, partition_id: PartitionId) -> list[str]:
        """Return the replicas of a partition in the order to try: followers, the busier leader, then failing nodes.

        The followers take turns by partition, so that all their cores read. While clients are busy only one reads, and
        the leader commits with the rest.
        """
        cluster_map = self.runtime.cluster_map
        now = self.runtime.clock()
        self._failing_since = {node: since for node, since in self._failing_since.items() if now - since < AVOID_S}
        leader = cluster_map.leader_of(partition_id)
        replicas = cluster_map.replicas_of(partition_id)
        others = deque(node for node in replicas if node != leader)
        if self._throttle is None or not self._throttle.is_busy:
            others.rotate(partition_id)
        return sorted([*others, leader] if leader in replicas else others, key=self._failing_since.__contains__)

    async def cluster_time(self) -> int:
        """Return a timestamp of the present, by the clock of any node."""
        deadline = self.runtime.clock() + self.patience_s
        return int((await call_admin(self.runtime, pb.BackupMarkRequest(), deadline, repeatable=True)).stamp)

    async def attempt(self, call: Call, node: str) -> pb.BackupReply | KvError:
        """Make one attempt. Return the error if another attempt, or another replica, may succeed; else raise it."""
        began = self.runtime.clock()

        # Concurrent attempts share the call, so each sets its node in a copy.
        request = type(call)()
        request.CopyFrom(call)  # type: ignore[arg-type]  # of the same type
        request.node = node
        if isinstance(request, pb.BackupMarkRequest | pb.BackupPageRequest):
            request.level = NEWEST_LEVEL

        try:
            reply = await self._batches.call(request, began + self._attempt_s)
        except KvError as error:
            if isinstance(error, StorageFull) or not (error.retryable or isinstance(error, FeedCompacted)):
                raise
            if isinstance(error, Corruption) and self._is_only_copy(call):
                raise
            if isinstance(error, WrongPartition):
                await self._check_not_split(PartitionId(call.group))
            if not error.facts.get("is_behind"):
                self._failing_since.setdefault(node, began)
            return error

        self._failing_since.pop(node, None)
        self._boots[node] = reply.boot, self.runtime.clock() - reply.uptime_ms / 1000
        if self._throttle is not None and reply.operations + reply.count:
            writes = reply.count if isinstance(call, pb.BackupLogRequest) else 0
            self._throttle.on_reply(node, reply.operations, writes)
        return reply

    async def _check_not_split(self, partition_id: PartitionId) -> None:
        """Raise UnknownKeyspace if a split has replaced the partition. To a backup, its keyspace is then a new one."""
        if self.runtime.cluster_map.replicas_of(partition_id):
            await fetch_ring(self.runtime, self.runtime.clock() + self.patience_s, latest=True)
        if not self.runtime.cluster_map.replicas_of(partition_id):
            raise UnknownKeyspace("the keyspace was split")

    def _is_only_copy(self, call: Call) -> bool:
        """Return whether the call reads rows that no other replica could restore."""
        return (
            isinstance(call, pb.BackupPageRequest)
            and len(self.runtime.cluster_map.replicas_of(PartitionId(call.group))) == 1
        )

    def has_run_since(self, reply: pb.BackupReply | KvError, since: float) -> bool:
        """Return whether the node of a reply has run since this time, or since the parent backup was taken.

        Otherwise all nodes may have started on older copies of their directories, so that their logs do not continue
        what was read. No clocks of nodes are compared. Of the errors, only those of a replica that is behind are
        checked.
        """
        if not isinstance(reply, KvError):
            boot = reply.boot
            uptime_ms = reply.uptime_ms
        elif reply.facts.get("is_behind"):
            boot = reply.facts.get("boot", 0)
            uptime_ms = reply.facts.get("uptime_ms", 0)
        else:
            return True
        return boot in self.parent_boots or self.runtime.clock() - uptime_ms / 1000 <= since

    async def at_any(
        self, call: Call, nodes: Sequence[str] = (), patience_s: float = 0, running_since: float = inf
    ) -> pb.BackupReply:
        """Return the reply of one of the nodes; by default, of any replica. See `has_run_since` for the last argument.

        Raises FeedCompacted if that is the answer of all, or of some while the others fail for a few seconds.
        """
        began = self.runtime.clock()
        while True:
            errors = {}
            attempt_s = self._attempt_s
            for node in nodes or self.replicas_of(PartitionId(call.group)):
                result = await self.attempt(call, node)
                if not self.has_run_since(result, running_since):
                    result = FeedCompacted(f"{node} has restarted since the last request for its log")
                if not isinstance(result, KvError):
                    return result
                errors[node] = result
            if not errors:
                raise UnknownKeyspace("the keyspace was dropped")

            compacted = [error for error in errors.values() if isinstance(error, FeedCompacted)]
            waited_s = self.runtime.clock() - began
            if len(compacted) == len(errors) or (compacted and waited_s >= GRACE_S):
                raise compacted[0]
            if waited_s >= (patience_s or self.patience_s):
                raise _unavailable(errors, waited_s)

            self._lengthen_attempts(attempt_s, errors)
            await sleep(RETRY_S)

    async def at_each(
        self, call: Call, nodes: Sequence[str], needed: int, patience_s: float = 0
    ) -> dict[str, pb.BackupReply]:
        """Return the replies of all nodes that answer within a few seconds, at least of `needed` ones."""
        began = self.runtime.clock()
        replies: dict[str, pb.BackupReply] = {}

        while True:
            asked = [node for node in nodes if node not in replies]
            attempt_s = self._attempt_s
            results = await gather(*(self.attempt(call, node) for node in asked))

            errors = {}
            for node, result in zip(asked, results, strict=True):
                if isinstance(result, KvError):
                    errors[node] = result
                else:
                    replies[node] = result

            # A node that has been failing since before this call gets only the rest of its grace period.
            now = self.runtime.clock()
            given_up = all(now - max(began - GRACE_S, self._failing_since.get(n, began)) >= GRACE_S for n in errors)
            if len(replies) >= needed and (given_up or now - began >= GRACE_S):
                return replies
            if not nodes:
                raise UnknownKeyspace("the keyspace was dropped")
            if not errors or now - began >= (patience_s or self.patience_s):
                raise _unavailable(errors, now - began)

            if len(replies) < needed:
                self._lengthen_attempts(attempt_s, errors)
            await sleep(RETRY_S)

    def _lengthen_attempts(self, attempt_s: float, errors: dict[str, KvError]) -> None:
        """Allow twice the time of failed attempts if any of them ran out of it."""
        if any(isinstance(error, DeadlineExceeded) for error in errors.values()):
            self._attempt_s = max(self._attempt_s, min(2 * attempt_s, self.patience_s / 2))


def _unavailable(errors: dict[str, KvError], waited_s: float) -> Unavailable:
    causes = "; ".join(f"{node}: {error}" for node, error in errors.items())
    return Unavailable(f"too few replicas have answered in {waited_s:.0f} s ({causes or 'the others were lost'})")
