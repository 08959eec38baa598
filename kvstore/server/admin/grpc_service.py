"""The gRPC service Admin, which passes its calls to `AdminApi`."""

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from kvstore.server.admin.api import CALL_MS_MAX, SERVICE, AdminApi
from kvstore.server.grpc_api.errors import Context, handle_errors, remaining_ms
from kvstore.v1 import admin_pb2_grpc


class AdminService(admin_pb2_grpc.AdminServicer):
    """Serves every call of proto/kvstore/v1/admin.proto."""

    def __init__(self, api_of_call: Callable[[], AdminApi]) -> None:
        self._api_of_call = api_of_call
        for call in SERVICE.methods:
            setattr(self, call.name, self._serve)

    async def _serve(self, request: Message, context: Context) -> Any:
        async with handle_errors(context):
            return await self._api_of_call().call(request, remaining_ms(context, CALL_MS_MAX))
