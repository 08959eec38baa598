"""Injects faults into client calls: messages with calls or answers are lost, delayed, repeated or reordered.

Only the service Kv is affected, so that faults can still be changed. The faults of sessions are in `sessions.py`.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from random import Random
from typing import Any
from weakref import WeakSet

import grpc

from kvstore.server.fault_injection.message_faults import MessageFaultModel
from kvstore.server.fault_injection.sessions import BROKEN, FaultySession
from kvstore.server.grpc_api.errors import Context, Handler
from kvstore.server.runtime import NodeRuntime
from kvstore.server.sessions.session import FramedOffers, Session, SessionStream
from kvstore.v1 import kv_pb2
from kvstore.v1 import testing_pb2 as pb

_KV = f"/{kv_pb2.DESCRIPTOR.services_by_name['Kv'].full_name}/"

_FOREVER_S = 86_400.0


class ClientFaultInterceptor(grpc.aio.ServerInterceptor):
    """Interceptor in front of a node's gRPC services."""

    def __init__(self, rng: Random, counts: Counter[str]) -> None:
        self._rng, self._counts = rng, counts
        self._conditions = pb.Weather()
        self._fault_models: WeakSet[MessageFaultModel] = WeakSet()

    def set_conditions(self, conditions: pb.Weather) -> None:
        """Set the network conditions between clients and this node."""
        self._conditions = conditions
        for model in self._fault_models:
            model.conditions = conditions

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["Handler | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
        handler: Any = await continuation(handler_call_details)
        if handler is None or not handler_call_details.method.startswith(_KV):
            return handler  # type: ignore[no-any-return]
        if handler.stream_stream is not None or not self._conditions.ByteSize():
            return handler  # type: ignore[no-any-return]
        if handler.unary_unary is not None:
            return handler._replace(unary_unary=self._wrap_unary(handler.unary_unary))  # type: ignore[no-any-return]
        return handler._replace(unary_stream=self._wrap_stream(handler.unary_stream))  # type: ignore[no-any-return]

    def _new_fault_model(self) -> MessageFaultModel:
        model = MessageFaultModel(self._rng)
        model.conditions = self._conditions
        return model

    def open_session(self, runtime: NodeRuntime, stream: SessionStream, offers: FramedOffers) -> Session:
        """Return a session whose messages have these faults, on every transport."""
        models = self._new_fault_model(), self._new_fault_model()
        self._fault_models.update(models)
        return FaultySession(runtime, stream, offers, models, self._counts)

    # ── single calls ──

    async def _deliver(self, context: Context, message: Any) -> None:
        """Delay a message, or wait forever if it is lost. Messages are never repeated, as HTTP/2 does not repeat
        any.
        """
        fault = self._new_fault_model().next(0, message.ByteSize())
        if fault.kind:
            self._counts[f"messages {fault.kind}"] += 1
        if fault.kind in ("reset", "corrupted"):
            await context.abort(grpc.StatusCode.UNAVAILABLE, BROKEN)
        await asyncio.sleep(fault.delays_us[0] / 1_000_000 if fault.delays_us else _FOREVER_S)

    def _wrap_unary(self, serve: Callable[[Any, Context], Awaitable[Any]]) -> Callable[[Any, Context], Any]:
        async def faulty_serve(request: Any, context: Context) -> Any:
            await self._deliver(context, request)
            reply = await serve(request, context)
            await self._deliver(context, reply)
            return reply

        return faulty_serve

    def _wrap_stream(self, serve: Callable[[Any, Context], AsyncIterator[Any]]) -> Callable[[Any, Context], Any]:
        async def faulty_serve(request: Any, context: Context) -> AsyncIterator[Any]:
            await self._deliver(context, request)
            async for reply in serve(request, context):
                await self._deliver(context, reply)
                yield reply

        return faulty_serve
