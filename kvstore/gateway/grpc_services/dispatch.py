"""Passes the calls of `coordination.proto` to their services, with the client of the caller."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from kvstore.node.metadata.state import DEFAULT_KEYSPACE
from kvstore.server.access.caller import Caller
from kvstore.server.grpc_api.admission import current_call
from kvstore.server.grpc_api.errors import Context, handle_errors, remaining_ms
from kvstore.server.runtime import NodeRuntime
from kvstore.v1.coordination_pb2 import DESCRIPTOR

if TYPE_CHECKING:
    from kvstore.client.aio.client import AsyncClient
    from kvstore.client.aio.space import AsyncSpace
    from kvstore.gateway.clients import LocalClients


@dataclass(frozen=True, slots=True)
class Call:
    """What a service needs beside the request."""

    caller: Caller
    client: "AsyncClient"
    timeout_s: float

    def keyspace(self, name: str) -> "AsyncSpace[bytes]":
        return self.client.keyspace(name or DEFAULT_KEYSPACE)


class GrpcServices:
    """The services of one node."""

    def __init__(self, runtime: NodeRuntime, clients: Callable[[], "LocalClients"]) -> None:
        self._runtime, self._clients = runtime, clients

    def add_to(self, server: grpc.aio.Server) -> list[str]:
        """Register the services, and return their names."""
        for service in DESCRIPTOR.services_by_name.values():
            handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
                method.name: grpc.unary_unary_rpc_method_handler(
                    partial(self._serve, service.name, method.name.lower()),
                    GetMessageClass(method.input_type).FromString,
                    GetMessageClass(method.output_type).SerializeToString,
                )
                for method in service.methods
            }
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service.full_name, handlers)])
        return [service.full_name for service in DESCRIPTOR.services_by_name.values()]

    @cached_property
    def _services(self) -> dict[str, object]:
        from kvstore.gateway.grpc_services import locks, sessions, transactions

        return {"Sessions": sessions, "Locks": locks, "Transactions": transactions.Transactions(self._runtime)}

    async def _serve(self, service: str, method: str, request: Message, context: Context) -> Any:
        from kvstore.client.deadlines import timeout

        async with handle_errors(context):
            caller = current_call().caller
            call = Call(caller, await self._clients().of(caller), max(1, remaining_ms(context)) / 1_000)
            with timeout(call.timeout_s):
                return await getattr(self._services[service], method)(call, request)
