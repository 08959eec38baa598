"""Passes the calls about splits to the leader of the metadata group, with what each node knows against a new one."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from kvstore.core.ids import NodeId
from kvstore.node.requests.cluster_requests import CancelSplitRequest, ShowSplitRequest, SplitCheckRequest, SplitRequest
from kvstore.node.requests.messages import AdminResult, Request
from kvstore.placement.split import NodeCheck, SplitView
from kvstore.server.admin.maintenance import NodeHandle
from kvstore.v1 import admin_pb2 as pb

CHECK_MS_MAX: Final = 3_000


class SplitCall:
    """One call about the keyspace `name`. Its answer has no split of another keyspace, unless `name` is empty."""

    def __init__(
        self, host: NodeHandle, submit: Callable[[Request, int], Awaitable[bytes]], name: str, deadline_ms: int
    ) -> None:
        self._host = host
        self._submit = submit
        self._name = name
        self._deadline_ms = deadline_ms

    async def begin(self, request: pb.SplitKeyspaceRequest) -> SplitView:
        return await self._ask_leader(
            SplitRequest(
                self._name,
                request.partitions,
                hash_tags=request.hash_tags if request.HasField("hash_tags") else None,
                is_dry_run=request.dry_run,
                force=request.force,
                request_id=request.request_id,
                checks=await self._checks(request.force),
            )
        )

    async def show(self) -> SplitView:
        return await self._ask_leader(ShowSplitRequest())

    async def cancel(self, number: int) -> SplitView:
        """Cancel a split if it is of this keyspace, for which the caller's rights were checked."""
        view = await self.show()
        if view.running is None or view.running.split.number != number:
            return view
        return await self._ask_leader(CancelSplitRequest(number))

    async def _checks(self, force: bool) -> dict[NodeId, NodeCheck]:
        """Ask every member. The leader knows which are down, and the obstacle of a late one cancels the split."""
        node = self._host.node
        members = [node.me, *(name for name, peer in node.liveness.peers.items() if peer.up)]
        timeout_ms = min(CHECK_MS_MAX, self._deadline_ms // 2)
        answers = await asyncio.gather(
            *(self._host.request(SplitCheckRequest(member, self._name, force), timeout_ms) for member in members)
        )
        return {
            member: msgspec.json.decode(answer.json, type=NodeCheck)
            for member, answer in zip(members, answers, strict=True)
            if isinstance(answer, AdminResult)
        }

    async def _ask_leader(self, request: Request) -> SplitView:
        view = msgspec.json.decode(await self._submit(request, self._deadline_ms), type=SplitView)
        if view.running is not None and self._name not in ("", view.running.name):
            view = replace(view, running=None)
        if view.last is not None and self._name not in ("", view.last.name):
            view = replace(view, last=None)
        return view
