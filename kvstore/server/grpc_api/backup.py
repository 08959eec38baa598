"""The calls of backups and restores: passes each to the replica that it names (`kvstore/node/backup`)."""

from typing import TypeVar

import msgspec

from kvstore.core.backup_data import BackupAnswer
from kvstore.core.causality import encode_context
from kvstore.core.errors import HistoryGone
from kvstore.core.ids import METADATA_GROUP, GroupId
from kvstore.core.session_token import LOG
from kvstore.node import cluster_requests, requests
from kvstore.node.backup.service import check_level
from kvstore.node.requests import AdminResult, Failure, Found, PageRequest, ReadLevel, ReadRequest
from kvstore.server.grpc_api.maintenance import NodeHandle
from kvstore.v1 import admin_pb2 as pb

A = TypeVar("A")
_ANSWER = msgspec.msgpack.Decoder(BackupAnswer)


class BackupApi:
    """The methods of `AdminApi` for backups. All raise KvError."""

    _host: NodeHandle

    async def backup_mark(self, request: pb.BackupMarkRequest, deadline_ms: int) -> pb.BackupReply:
        group, node = GroupId(request.group), self._host.node
        check_level(node.ring)
        if group != METADATA_GROUP and node.groups.place_of(group).keyspace.settings.mode == "leader":
            return await self._mark_at_leader(group, request.closes, deadline_ms)
        return await self._at_replica(
            cluster_requests.BackupMarkRequest(group, request.node, request.closes), deadline_ms
        )

    async def _mark_at_leader(self, group: GroupId, closes: int, deadline_ms: int) -> pb.BackupReply:
        """Return a position after all writes and transactions that take effect up to `closes`.

        A snapshot read of the whole partition waits for them, and closes the timestamp. Its rows do not matter.
        """
        if closes:
            page = PageRequest(
                group, b"", limit=1, keys_only=True, level=ReadLevel.SNAPSHOT, as_of=closes, may_be_empty=True
            )
            answer = await self._host.request(page, deadline_ms)
            if isinstance(answer, Failure) and answer.code != HistoryGone.code:
                raise answer.error()
        found = await self._request(ReadRequest(group, [], ReadLevel.SNAPSHOT), deadline_ms, Found)
        return pb.BackupReply(position=encode_context({LOG: found.receipt.index}), stamp=found.receipt.stamp)

    async def backup_page(self, call: pb.BackupPageRequest, deadline_ms: int) -> pb.BackupReply:
        request = cluster_requests.BackupPageRequest(
            GroupId(call.group), call.node, call.start, call.end, call.bytes_max, call.after, call.digest, call.others
        )
        return await self._at_replica(request, deadline_ms)

    async def backup_log(self, call: pb.BackupLogRequest, deadline_ms: int) -> pb.BackupReply:
        return await self._at_replica(
            cluster_requests.BackupLogRequest(GroupId(call.group), call.node, call.after), deadline_ms
        )

    async def restore_page(self, call: pb.RestorePageRequest, deadline_ms: int) -> pb.BackupReply:
        request = cluster_requests.RestorePageRequest(GroupId(call.group), call.node, call.rows, call.after)
        return await self._at_replica(request, deadline_ms)

    async def _at_replica(self, request: cluster_requests.BackupRequest, deadline_ms: int) -> pb.BackupReply:
        check_level(self._host.node.ring)
        result = await self._request(request, deadline_ms, AdminResult)
        return pb.BackupReply(**msgspec.structs.asdict(_ANSWER.decode(result.json)))

    async def _request(self, request: requests.Request, deadline_ms: int, kind: type[A]) -> A:
        answer = await self._host.request(request, deadline_ms)
        if isinstance(answer, Failure):
            raise answer.error()
        assert isinstance(answer, kind), f"the answer to {request}"
        return answer
