"""AsyncSplitAdmin: plans, begins, follows and cancels a split, which gives a keyspace more partitions.

The cluster runs a split by itself (`partitioning/split.py`), up to the switch, from which on the new partitions serve.
Each call here is short and may go to any node, so a wait outlasts the loss of a node or of the metadata leader.
"""

from asyncio import sleep
from collections.abc import AsyncIterator, Callable
from typing import Final

import msgspec
from google.protobuf.message import Message

from kvstore.client.basics.argument_checks import build_message, check_count
from kvstore.client.basics.deadlines import Duration, block_deadline, seconds_of
from kvstore.client.foundation.foundation import keyspace_foundation
from kvstore.client.rpc.admin_calls import call_admin, fetch_ring
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import ChangeIncomplete, KvError, SplitCancelled, reason_of
from kvstore.layers.groups.group_state import consumer_groups
from kvstore.partitioning.split import EndedSplit, SplitPlan, SplitProgress, SplitView
from kvstore.v1 import admin_pb2 as pb

POLL_INTERVAL_S: Final = 0.25
POLL_TIMEOUT_S: Final = 5.0
POLL_TIMEOUT_S_MIN: Final = 0.05
BEGIN_TIMEOUT_S: Final = 30.0
"""The default for a call that asks every node."""
_VIEWS = msgspec.json.Decoder(SplitView)


class AsyncSplitAdmin:
    """The steps of `alter_keyspace(name, partitions=N)`, for programs that show them. `db.splits` returns it.

        print((await db.splits.plan("carts", 8)).refusals)
        started = await db.splits.start("carts", 8)
        async for progress in db.splits.follow(started):
            print(progress.rows_copied, "of", progress.rows_total)

    The cluster runs one split at a time. Methods may be repeated. They raise Unavailable while the metadata group
    has no majority.
    """

    def __init__(self, runtime: ClientRuntime, deadline: Callable[[Duration | None], float]) -> None:
        self._runtime = runtime
        self._deadline = deadline

    async def plan(
        self,
        name: str,
        partitions: int,
        *,
        hash_tags: bool | None = None,
        timeout: Duration | None = None,
    ) -> SplitPlan:
        """Return what `start` would do, and why it would be refused now. Changes nothing.

        Raises UnknownKeyspace, or InvalidRequest if the keyspace can never have that many partitions.
        """
        request = _split_request(name, partitions, hash_tags)
        request.dry_run = True
        view = await self._request(request, BEGIN_TIMEOUT_S if timeout is None else timeout)
        assert view.plan is not None, "the answer to a dry run"
        try:
            groups = await consumer_groups(keyspace_foundation(self._runtime, name), self._deadline(timeout))
        except KvError:  # the administrator of one keyspace may not read them
            return view.plan
        return msgspec.structs.replace(view.plan, consumer_groups=tuple(groups))

    async def start(
        self,
        name: str,
        partitions: int,
        *,
        hash_tags: bool | None = None,
        timeout: Duration | None = None,
    ) -> SplitProgress | None:
        """Start a split unless the same one is running, and return it; None if the keyspace has that many partitions.

        The arguments are those of `alter_keyspace`. Raises InvalidRequest with the reasons of a refusal.
        """
        request = _split_request(name, partitions, hash_tags)
        request.request_id = self._runtime.rng.getrandbits(53)  # JSON readers keep this many bits
        view = await self._request(request, BEGIN_TIMEOUT_S if timeout is None else timeout)
        if view.last is not None and view.last.split.request_id == request.request_id:  # it ended before a retry
            _check_switched(view.last)
        if view.running is not None and view.running.split.partitions == partitions:
            return view.running
        await fetch_ring(self._runtime, self._deadline(timeout), latest=True)
        return None

    async def follow(
        self, progress: SplitProgress | None, *, timeout: Duration | None = None
    ) -> AsyncIterator[SplitProgress]:
        """Yield the progress of a split four times a second until its switch; without `timeout`, for any time.

        Raises SplitCancelled with the reason, or ChangeIncomplete at the timeout. Then the split continues.
        """
        ends_at = self._end_of(timeout)
        while progress is not None:
            yield progress
            progress = await self._poll(progress, ends_at)

    async def show(self, name: str = "", *, timeout: Duration | None = None) -> SplitView:
        """Return the `running` split of the cluster and the `last` one; with `name`, only those of that keyspace."""
        return await self._request(build_message(pb.ShowSplitRequest, name=name), timeout)

    async def cancel(self, name: str, *, timeout: Duration | None = None) -> bool:
        """Cancel the split of a keyspace, which then stays as it was.

        Returns False if none is running, or if its switch came first. Raises UnknownKeyspace.
        """
        running = (await self.show(name, timeout=timeout)).running
        number = 0 if running is None else running.split.number
        last = (await self._request(pb.CancelSplitRequest(name=name, number=number), timeout)).last
        return last is not None and last.split.number == number and not last.has_switched

    def _end_of(self, timeout: Duration | None) -> float:
        if timeout is None:
            return block_deadline.get()
        return min(block_deadline.get(), self._runtime.clock() + seconds_of(timeout))

    async def _poll(self, known: SplitProgress, ends_at: float) -> SplitProgress | None:
        """Return the progress after a pause; None after the switch. Without an answer, return the known progress."""
        await sleep(min(POLL_INTERVAL_S, ends_at - self._runtime.clock()))
        left_s = ends_at - self._runtime.clock()
        if left_s < POLL_TIMEOUT_S_MIN:
            state = "; ".join(known.waits_for) or known.activity
            raise ChangeIncomplete(f"the split of {known.name} continues after the timeout: {state}")

        try:
            return await self._read_progress(known, min(POLL_TIMEOUT_S, left_s))
        except SplitCancelled:
            raise
        except KvError as error:
            reason = f"its progress cannot be read: {reason_of(error)}"
            if not error.retryable:  # most such errors would claim that nothing was done
                raise ChangeIncomplete(f"the split of {known.name} has begun, but {reason}") from error
            return msgspec.structs.replace(known, waits_for=(reason,))

    async def _read_progress(self, known: SplitProgress, timeout_s: float) -> SplitProgress | None:
        number = known.split.number
        view = await self._request(pb.ShowSplitRequest(name=known.name, number=number), timeout_s)
        if view.running is not None and view.running.split.number == number:
            return view.running
        await fetch_ring(self._runtime, self._deadline(timeout_s), latest=True)
        if view.last is not None and view.last.split.number == number:
            _check_switched(view.last)
        elif self._runtime.cluster_map.route(known.name).info.partitions < known.split.partitions:
            # The cluster keeps only its last split. This one was cancelled, because the partitions are still too few.
            _check_switched(EndedSplit(known.split, known.name, "the logs of the nodes have the reason"))
        return None

    async def _request(self, request: Message, timeout: Duration | None) -> SplitView:
        reply = await call_admin(self._runtime, request, self._deadline(timeout), repeatable=True)
        return _VIEWS.decode(reply.view_json)


def _split_request(name: str, partitions: int, hash_tags: bool | None) -> pb.SplitKeyspaceRequest:
    count = check_count("partitions", partitions)
    return build_message(pb.SplitKeyspaceRequest, name=name, partitions=count, hash_tags=hash_tags)


def _check_switched(ended: EndedSplit) -> None:
    """Raise SplitCancelled if the split has ended without the switch to its new partitions."""
    if not ended.has_switched:
        raise SplitCancelled(str(ended), keyspace=ended.name)
