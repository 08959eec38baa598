"""Registers the services, and passes each call to its function, with the client of the caller."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any

import grpc
from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message import Message

from kvstore.client.basics.deadlines import timeout
from kvstore.gateway.clients import LocalClients
from kvstore.gateway.grpc_services import documents, levels, locks, queues, reads, sessions
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.delete_range import delete_range
from kvstore.gateway.grpc_services.put_many import put_many
from kvstore.gateway.grpc_services.single_writes import SingleWrites
from kvstore.gateway.grpc_services.transact import transact
from kvstore.gateway.grpc_services.transactions import Transactions
from kvstore.gateway.grpc_services.unread_replies import UnreadReplies
from kvstore.gateway.grpc_services.watch import watch
from kvstore.gateway.grpc_services.wording import rewording_errors
from kvstore.gateway.grpc_services.writer import Writer
from kvstore.gateway.takers import Takers
from kvstore.server.grpc_api.admission import current_call
from kvstore.server.grpc_api.errors import CallContext, handle_errors
from kvstore.server.grpc_api.handlers import Serve, add_methods
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import coordination_pb2, documents_pb2, kv_pb2, queues_pb2

Unary = Callable[[Call, Any], Awaitable[Message]]
Streaming = Callable[[Call, Any], AsyncGenerator[Message]]


class GrpcServices:
    """The services of one node."""

    def __init__(self, runtime: NodeRuntime, clients: LocalClients, takers: Takers) -> None:
        self._runtime = runtime
        self._clients = clients
        self._takers = takers
        self._unread = UnreadReplies(runtime.config.limits.queue_bytes_max)

    def add_to(self, server: grpc.aio.Server) -> list[str]:
        """Register the calls. Return the names of the services, except Kv, which the server has for its sessions."""
        self._register(server, kv_pb2.DESCRIPTOR.services_by_name["Kv"], self._kv_functions())
        owners = {"Sessions": sessions, "Locks": locks, "Transactions": Transactions(self._runtime)}
        services = coordination_pb2.DESCRIPTOR.services_by_name.values()
        for service in services:
            functions = {name: getattr(owners[service.name], name.lower()) for name in service.methods_by_name}
            self._register(server, service, functions)

        document_service = documents_pb2.DESCRIPTOR.services_by_name["Documents"]
        document_reads = {name: partial(self._count_until_read, read) for name, read in documents.READS.items()}
        self._register(server, document_service, {**document_reads, **documents.WRITES})

        queue_service = queues_pb2.DESCRIPTOR.services_by_name["Queues"]
        self._register(server, queue_service, self._queue_functions())
        return [service.full_name for service in (*services, document_service, queue_service)]

    def _queue_functions(self) -> dict[str, Unary]:
        functions = queues.functions(self._takers)
        return functions | {"ListDeadLetters": partial(self._count_until_read, functions["ListDeadLetters"])}

    def _kv_functions(self) -> dict[str, Unary | Streaming]:
        writer = Writer(self._runtime)
        writes = SingleWrites(writer)
        return {
            "Get": partial(self._count_until_read, reads.get),
            "GetMany": partial(self._count_until_read, reads.get_many),
            "Scan": reads.scan,
            "History": reads.history,
            "Outcome": reads.outcome,
            "Watch": watch,
            "PutMany": put_many,
            "Put": writes.put,
            "Delete": writes.delete,
            "DeleteRange": delete_range,
            "Update": writes.update,
            "Increment": writes.increment,
            "Expire": writes.expire,
            "Transact": partial(transact, writer),
        }

    def _register(
        self, server: grpc.aio.Server, service: ServiceDescriptor, functions: Mapping[str, Unary | Streaming]
    ) -> None:
        methods = service.methods_by_name
        add_methods(server, service, {name: self._wrap(methods[name], each) for name, each in functions.items()})

    def _wrap(self, method: MethodDescriptor, function: Any) -> Serve:
        return partial(self._serve_stream if method.server_streaming else self._serve, function)

    async def _serve(self, function: Unary, request: Message, context: CallContext) -> Message:
        async with handle_errors(context):
            call = await self._call_of(context)
            if isinstance(request, levels.Write):
                levels.reconcile_write(request, call.versions_of(request.keyspace).keyspace.settings)
            with timeout(call.timeout_s), rewording_errors():
                return await function(call, request)

    async def _serve_stream(
        self, function: Streaming, request: Message, context: CallContext
    ) -> AsyncIterator[Message]:
        async with handle_errors(context):
            call = await self._call_of(context)
            async with aclosing(self._unread.stream(context, function(call, request))) as replies:
                with rewording_errors():
                    async for reply in replies:
                        yield reply

    async def _call_of(self, context: CallContext) -> Call:
        caller = current_call().caller
        return Call(caller, await self._clients.of(caller), self._clients, context, self._runtime)

    async def _count_until_read(self, read: Unary, call: Call, request: Message) -> Message:
        """Serve a read, and count its reply towards the limit of bytes that callers have not received yet."""
        reply = await read(call, request)
        self._unread.add(call.context, reply.ByteSize())
        return reply
