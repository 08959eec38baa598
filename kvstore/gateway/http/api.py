"""All routes of the gateway, and the way of a request through them."""

from functools import cache
from http import HTTPStatus
from typing import Final

import msgspec

from kvstore.core.errors import KvError, NotReady
from kvstore.gateway.clients import LocalClients
from kvstore.gateway.console.routes import ROUTES as PAGE_ROUTES
from kvstore.gateway.http import (
    batches,
    conflicts,
    documents,
    edits,
    keys,
    keyspaces,
    queues,
    ranges,
    splits,
    transactions,
    watch,
)
from kvstore.gateway.http.openapi import openapi_document
from kvstore.gateway.http.routing import Call, Route, find_route
from kvstore.gateway.http.schema import ApiProblem
from kvstore.gateway.takers import Takers
from kvstore.server.access.audit import client_address
from kvstore.server.http.messages import JSON, HttpError, Request, Response, problem_response
from kvstore.server.http.server import HttpServer
from kvstore.server.runtime import NodeRuntime

API_ROUTES: Final = tuple(
    route
    for module in (keys, edits, ranges, batches, transactions, documents, queues, watch, conflicts, keyspaces, splits)
    for route in module.ROUTES
)
_UNSUPPORTED_HEADERS: Final = {
    "idempotency-key": "a repeated request would be executed again; use a condition, or look up the outcome",
    "content-encoding": "send the body without compression",
    "content-range": "a value is written as a whole",
    "if-unmodified-since": "use If-Match",
    "if-match": "only single keys have versions",
    "if-none-match": "only single keys have versions",
}
"""Headers that would change the meaning of a write, so that ignoring them could cost data."""


@cache
def _document() -> bytes:
    return msgspec.json.encode(openapi_document(API_ROUTES))


async def get_document(call: Call) -> Response:
    return Response(_document(), content_type=JSON)


ROUTES: Final = (
    *API_ROUTES,
    Route("GET", "/v1/openapi.json", get_document, public=True),
    *PAGE_ROUTES,
)


class HttpApi:
    """Answers the requests that the HTTP server passes to the gateway."""

    def __init__(self, runtime: NodeRuntime, server: HttpServer, clients: LocalClients, takers: Takers) -> None:
        self._runtime = runtime
        self._server = server
        self._clients = clients
        self._takers = takers

    async def respond(self, request: Request) -> Response:
        """Raises HttpError or KvError if the request is refused before its route runs."""
        route, parts = find_route(ROUTES, request)
        call = await self._admit(route, request)
        client_address.set(request.address)
        self._runtime.sample.on_gateway_call(call.caller.name, request.address)
        if route.writes:
            _check_headers(route, request)
        arguments = await route.arguments(request, parts)

        try:
            result = await route.handler(call, **arguments)
        except KvError as error:
            return problem_response(ApiProblem.of(error, writes=route.writes))

        if not isinstance(result, Response):
            result = Response(b"" if result is None else msgspec.json.encode(result), route.status, JSON)
        if not route.writes and isinstance(result.body, bytes):
            request.reserve(len(result.body))
        return result

    async def _admit(self, route: Route, request: Request) -> Call:
        if route.public:
            return Call(request, self._runtime, self._runtime.gate.anonymous, self._takers, None)
        caller = await self._server.authenticate(request)
        caller.check()
        request.count_for(caller)
        if self._runtime.draining:
            raise NotReady
        return Call(request, self._runtime, caller, self._takers, await self._clients.of(caller))


def _check_headers(route: Route, request: Request) -> None:
    for name, advice in _UNSUPPORTED_HEADERS.items():
        if name in request.headers and name.title() not in route.headers:
            raise HttpError(HTTPStatus.BAD_REQUEST, f"{name.title()} is not supported here: {advice}")
