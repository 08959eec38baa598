"""Sends the marks and log requests for the partitions of a Raft group in few calls.

A call costs a node and the client many times as much as the request in it. So each group has one call of a kind on its
way to a node, and the requests that arrive meanwhile share the next one.
"""

from asyncio import Lock
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore.client.rpc.admin_calls import call_node
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import DeadlineExceeded, KvError
from kvstore.core.ids import PartitionId
from kvstore.data_model.backup_data import BATCH_REQUESTS_MAX
from kvstore.v1 import admin_pb2 as pb

Call = pb.BackupMarkRequest | pb.BackupPageRequest | pb.BackupLogRequest | pb.RestorePageRequest

_BATCH_TYPES: Final[dict[type[Call], Any]] = {
    pb.BackupMarkRequest: pb.BackupMarksRequest,
    pb.BackupLogRequest: pb.BackupLogsRequest,
}


@dataclass
class _Batch:
    requests: list[Call] = field(default_factory=list)
    is_sent: bool = False
    replies: dict[int, pb.BackupReply] = field(default_factory=dict)
    """By the index of the request."""


@dataclass
class _Queue:
    """The requests of one kind for one group at one node."""

    sending: Lock = field(default_factory=Lock)
    last: _Batch = field(default_factory=_Batch)


class Batches:
    """A request that its batch leaves unanswered is sent alone, which reports its error."""

    def __init__(self, runtime: ClientRuntime) -> None:
        self._runtime = runtime
        self._queues: dict[tuple[str, int, type[Call]], _Queue] = defaultdict(_Queue)

    async def call(self, request: Call, deadline: float) -> pb.BackupReply:
        """Make one attempt at the node that the request names. Raises KvError."""
        group = self._runtime.cluster_map.shared_group_of(PartitionId(request.group))
        reply = None
        if group is not None and type(request) in _BATCH_TYPES:
            reply = await self._in_batch(self._queues[request.node, group, type(request)], request, deadline)
        return reply or await self._send(request.node, request, deadline)

    async def _in_batch(self, queue: _Queue, request: Call, deadline: float) -> pb.BackupReply | None:
        if queue.last.is_sent or len(queue.last.requests) == BATCH_REQUESTS_MAX:
            queue.last = _Batch()
        batch = queue.last
        index = len(queue.last.requests)
        batch.requests.append(request)
        async with queue.sending:
            if not batch.is_sent:
                batch.is_sent = True
                with suppress(KvError):
                    call = _BATCH_TYPES[type(request)](requests=batch.requests)
                    batch.replies = dict((await self._send(request.node, call, deadline)).replies)
        return batch.replies.pop(index, None)

    async def _send(self, node: str, call: Any, deadline: float) -> Any:
        if self._runtime.clock() >= deadline:
            raise DeadlineExceeded(f"{node} has not answered in time")
        return await call_node(self._runtime, node, call, deadline)
