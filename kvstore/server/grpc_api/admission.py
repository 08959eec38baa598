"""Admission of gRPC calls: finds the caller of each call, and counts connections. A method without a rule is refused.

Services get the caller from `current_call`, and check each request against it (`server/access`).
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any, Final, NamedTuple

import grpc

from kvstore.access.rights import Right
from kvstore.core.errors import PermissionDenied
from kvstore.server.access.admin_rules import RULES
from kvstore.server.access.audit import client_address
from kvstore.server.access.authentication import host_of, parse_authorization
from kvstore.server.access.caller import Caller
from kvstore.server.access.fairness import Share
from kvstore.server.access.limits import Connection
from kvstore.server.grpc_api.errors import CallContext, Handler, handle_refusals
from kvstore.server.grpc_api.session_stream import direct_ticket_of
from kvstore.server.runtime import NodeRuntime
from kvstore.server.tls.origin import Origin
from kvstore.wire.session_frames import SESSION_METHOD


class Needs(Enum):
    """What a call needs to reach its service."""

    NOTHING = "anyone may call it"
    LOGIN = "a login; the service checks the rights"
    NODE_OR_LOGIN = "the certificate of a node, or else as LOGIN"
    CLUSTER_ADMIN = "admin on the cluster"


_CHECKED_BY_SERVICE: Final = {
    "Kv": (
        "Get Put Delete DeleteRange Update Increment Expire GetMany PutMany Transact Scan History Watch Outcome Session"
    ),
    "Documents": "Get Put Delete Find Page Count CreateIndex DropIndex ListIndexes ListCollections",
    "Sessions": "Get Put Delete",
    "Locks": "Acquire Renew Release Holder",
    "Transactions": "Begin Get Scan Commit Rollback",
    "Queues": "Put Take Extend Finish Retry Reject Counts ListDeadLetters Requeue Discard",
    "Sync": "Lead",
    "Admin": " ".join(RULES),
}
METHODS: Final = {
    **{f"/grpc.health.v1.Health/{name}": Needs.NOTHING for name in ("Check", "Watch", "List")},
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": Needs.NOTHING,
    **{
        f"/kvstore.v1.{service}/{name}": Needs.LOGIN
        for service, names in _CHECKED_BY_SERVICE.items()
        for name in names.split()
    },
    "/kvstore.v1.Admin/Join": Needs.NODE_OR_LOGIN,
    "/kvstore.v1.Testing/SetFaults": Needs.CLUSTER_ADMIN,
}
_HANDLER_KINDS: Final = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")


class AdmittedCall(NamedTuple):
    """The client of a call."""

    caller: Caller
    address: str
    share: Share
    """How much work the connection may add to the node's queue (`server/access/fairness.py`)."""
    is_node: bool
    """Whether the certificate of a node allows this call. The caller is anonymous then."""


_CALL: Final[ContextVar[AdmittedCall]] = ContextVar("_CALL")
current_call: Final = _CALL.get
"""Return the call that the current task serves. Raises LookupError if it was not admitted."""


@dataclass(slots=True)
class _Channel:
    """The connection of a client, while it has running calls of one caller."""

    connection: Connection
    share: Share
    calls: int = 0
    sessions: int = 0
    """The calls with a stream of requests."""


class AdmissionInterceptor(grpc.aio.ServerInterceptor):
    """Interceptor in front of every service of a server."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._gate = runtime.gate
        self._tls = runtime.tls
        self._sample = runtime.sample
        self._channels: dict[object, _Channel] = {}

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["Handler | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
        handler: Any = await continuation(handler_call_details)
        method = handler_call_details.method
        if handler is None or METHODS.get(method) is Needs.NOTHING:
            return handler  # type: ignore[no-any-return]
        kind = next(kind for kind in _HANDLER_KINDS if getattr(handler, kind) is not None)
        serve = getattr(handler, kind)
        admit = partial(self._admit, method, handler.request_streaming)

        async def serve_call(request: Any, context: CallContext) -> Any:
            async with admit(context):
                return await serve(request, context)

        async def serve_stream(request: Any, context: CallContext) -> AsyncIterator[Any]:
            async with admit(context):
                async for reply in serve(request, context):
                    yield reply

        return handler._replace(**{kind: serve_stream if kind == "unary_stream" else serve_call})  # type: ignore[no-any-return]

    @asynccontextmanager
    async def _admit(self, method: str, is_session: bool, context: CallContext) -> AsyncIterator[None]:
        needs = METHODS.get(method)
        is_direct = method == SESSION_METHOD and bool(direct_ticket_of(context))
        async with handle_refusals(context, is_stream=is_session):
            origin = self._tls.origin_of_call(context)
            is_node = origin.is_node and needs is Needs.NODE_OR_LOGIN
            caller = self._gate.anonymous if is_node else await self._authenticate(context, origin, needs)
            # The connection no longer counts towards the limit for those without a login.
            self._gate.connections.strangers.remove("grpc", origin.address)
            if not is_direct:
                key, channel = self._channel_of(origin.address, caller, is_session)
        if is_direct:  # it has the caller, the share and the place of its session
            yield
            return

        channel.calls += 1
        channel.sessions += is_session
        client_address.set(origin.address)
        self._sample.on_gateway_call(caller.name, origin.address)
        _CALL.set(AdmittedCall(caller, origin.address, channel.share, is_node))
        try:
            yield
        finally:
            channel.calls -= 1
            channel.sessions -= is_session
            if not channel.calls:
                self._channels.pop(key).connection.close()

    def _channel_of(self, address: str, caller: Caller, is_session: bool) -> tuple[object, _Channel]:
        """Find or open a channel. A further session on a connection counts as another one. Raises Overloaded."""
        key: object = (address, caller)
        if is_session and key in self._channels and self._channels[key].sessions:
            key = object()
        if key not in self._channels:
            share = Share(self._gate.scheduler, caller.name or host_of(address))
            self._channels[key] = _Channel(self._gate.connections.open("grpc", address, caller), share)
        return key, self._channels[key]

    async def _authenticate(self, context: CallContext, origin: Origin, needs: Needs | None) -> Caller:
        if needs is None:
            raise PermissionDenied("no right allows this call; nothing was done")
        header = next((value for key, value in context.invocation_metadata() or () if key == "authorization"), "")
        caller = await self._gate.authenticate(
            parse_authorization(str(header), origin.certificate_name), origin.address
        )
        if needs is Needs.CLUSTER_ADMIN and self._gate.authenticator.access is not None:
            caller.require(Right.ADMIN)
        return caller
