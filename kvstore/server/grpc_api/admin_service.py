"""The gRPC service Admin; `admin.py` implements its calls."""

from typing import Any

from google.protobuf.message import Message

from kvstore.server.grpc_api.admin import SERVICE, AdminApi
from kvstore.server.grpc_api.errors import Context, handle_errors, remaining_ms
from kvstore.v1 import admin_pb2_grpc


class AdminService(admin_pb2_grpc.AdminServicer):
    """Serves every call of proto/kvstore/v1/admin.proto."""

    def __init__(self, administration: AdminApi) -> None:
        self._admin = administration
        for call in SERVICE.methods:
            setattr(self, call.name, self._serve)

    async def _serve(self, request: Message, context: Context) -> Any:
        async with handle_errors(context):
            return await self._admin.call(request, remaining_ms(context))
