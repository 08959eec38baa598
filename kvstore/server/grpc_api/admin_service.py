"""The gRPC service Admin; `admin.py` implements its calls."""

from kvstore.server.grpc_api.admin import AdminApi
from kvstore.server.grpc_api.errors import Context, handle_errors, remaining_ms
from kvstore.v1 import admin_pb2 as pb
from kvstore.v1 import admin_pb2_grpc, ring_pb2


class AdminService(admin_pb2_grpc.AdminServicer):
    """Implements proto/kvstore/v1/admin.proto."""

    def __init__(self, administration: AdminApi) -> None:
        self._admin = administration

    async def GetRing(self, request: pb.GetRingRequest, context: Context) -> ring_pb2.Ring:
        async with handle_errors(context):
            return await self._admin.get_ring(request, remaining_ms(context))

    async def CreateKeyspace(self, request: pb.CreateKeyspaceRequest, context: Context) -> ring_pb2.RingKeyspace:
        async with handle_errors(context):
            return await self._admin.create_keyspace(request, remaining_ms(context))

    async def DropKeyspace(self, request: pb.DropKeyspaceRequest, context: Context) -> pb.DropKeyspaceReply:
        async with handle_errors(context):
            await self._admin.drop_keyspace(request, remaining_ms(context))
            return pb.DropKeyspaceReply()

    async def TransferLeader(self, request: pb.TransferLeaderRequest, context: Context) -> pb.TransferLeaderReply:
        async with handle_errors(context):
            await self._admin.transfer_leader(request, remaining_ms(context))
            return pb.TransferLeaderReply()

    async def Repair(self, request: pb.RepairRequest, context: Context) -> pb.RepairReply:
        async with handle_errors(context):
            return await self._admin.repair(request, remaining_ms(context))

    async def Scrub(self, request: pb.ScrubRequest, context: Context) -> pb.ScrubReply:
        async with handle_errors(context):
            return await self._admin.scrub(request, remaining_ms(context))

    async def WhyNotGc(self, request: pb.WhyNotGcRequest, context: Context) -> pb.WhyNotGcReply:
        async with handle_errors(context):
            return await self._admin.why_not_gc(request, remaining_ms(context))

    async def ListConflicts(self, request: pb.ListConflictsRequest, context: Context) -> pb.ListConflictsReply:
        async with handle_errors(context):
            return await self._admin.list_conflicts(request, remaining_ms(context))

    async def CountConflicts(self, request: pb.CountConflictsRequest, context: Context) -> pb.CountConflictsReply:
        async with handle_errors(context):
            return await self._admin.count_conflicts(request, remaining_ms(context))

    async def ForgetLeader(self, request: pb.ForgetLeaderRequest, context: Context) -> pb.ForgetLeaderReply:
        async with handle_errors(context):
            await self._admin.forget_leader(request, remaining_ms(context))
            return pb.ForgetLeaderReply()

    async def HoldLevel(self, request: pb.HoldLevelRequest, context: Context) -> pb.HoldLevelReply:
        async with handle_errors(context):
            return await self._admin.hold_level(request, remaining_ms(context))

    async def Status(self, request: pb.StatusRequest, context: Context) -> pb.StatusReply:
        async with handle_errors(context):
            return await self._admin.status(request, remaining_ms(context))
