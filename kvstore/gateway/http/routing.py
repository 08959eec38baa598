"""Routes: match a request to a function, and convert the request to the arguments of that function."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from http import HTTPStatus
from typing import Any, Final, NamedTuple, get_args, get_type_hints
from urllib.parse import parse_qsl, unquote

import msgspec

from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import RequestTooLarge
from kvstore.gateway.takers import Takers
from kvstore.server.access.caller import Caller
from kvstore.server.http.messages import HttpError, Request
from kvstore.server.runtime import NodeRuntime

QUOTES_MAX: Final = 200_000
"""More than a valid body has. msgspec checks the length of a list after decoding it, which would block the node."""


@dataclass(frozen=True, slots=True)
class Call:
    """A request with its caller."""

    request: Request
    runtime: NodeRuntime
    caller: Caller
    takers: Takers
    _client: AsyncClient | None

    @property
    def client(self) -> AsyncClient:
        """The only way to data. It has the rights of the caller."""
        assert self._client is not None, "public routes reach no data"
        return self._client


class Content(NamedTuple):
    """A body for the OpenAPI document, where the annotations of a route do not describe it."""

    description: str
    types: Mapping[str, Any] = {}
    """The type for each media type."""


@dataclass(frozen=True)
class Route:
    """A method and a path, and the function that serves them.

    The function gets a `Call`, then by name: the parts of the path in braces, and `query` and `body` if it has these
    parameters. `{key}` takes the rest of the path. It returns a `Response`, or a value that is sent as JSON. The first
    paragraph of its docstring is the summary in the OpenAPI document.
    """

    method: str
    path: str
    handler: Callable[..., Awaitable[Any]]
    status: HTTPStatus = HTTPStatus.OK
    public: bool = False
    """Whether it is served without authentication, and so without a client."""
    only_reads: bool = False
    """Whether it changes nothing although its method is not GET."""
    headers: Mapping[str, Any] = field(default_factory=dict)
    """The types of the request headers that it reads."""
    takes: Content | None = None
    returns: Mapping[HTTPStatus, Content] = field(default_factory=dict)
    problem: type | None = None
    """The type of its errors, if they have more fields than those of other routes."""

    @property
    def writes(self) -> bool:
        return self.method != "GET" and not self.only_reads

    @cached_property
    def types(self) -> Mapping[str, Any]:
        """The annotations of the function."""
        return get_type_hints(self.handler, include_extras=True)

    @cached_property
    def pattern(self) -> re.Pattern[str]:
        escaped = re.escape(self.path).replace(r"\{key\}", "(?P<key>.+)")
        return re.compile(re.sub(r"\\\{(\w+)\\\}", r"(?P<\1>[^/]+)", escaped))

    async def arguments(self, request: Request, parts: Mapping[str, str]) -> dict[str, Any]:
        """Return the arguments of the function. Raises HttpError, and the errors of `Request.read_body`."""
        for name, kind in self.headers.items():
            if name.lower() in request.headers:
                _check_header(name, request.headers[name.lower()], kind)
        found = {
            name: _convert(unquote(text, errors="surrogateescape"), self.types[name], f"{name} in the path")
            for name, text in parts.items()
        }
        if "query" in self.types:
            found["query"] = _parse_query(request.query, self.types["query"])
        elif request.query and not self.public:
            raise HttpError(HTTPStatus.BAD_REQUEST, "this route takes no query parameters")
        if "body" in self.types:
            found["body"] = decode_json(await request.read_body(), self.types["body"])
        elif self.takes is None and not self.public:
            await _refuse_body(request)
        return found


def find_route(routes: Sequence[Route], request: Request) -> tuple[Route, Mapping[str, str]]:
    """Return the route of a request, and the parts of its path. Raises HttpError."""
    found = {route.method: (route, match) for route in routes if (match := route.pattern.fullmatch(request.path))}
    if not found:
        raise HttpError(
            HTTPStatus.NOT_FOUND, "there is no such route: /v1/openapi.json lists them", code="UnknownRoute"
        )
    if "GET" in found:
        found["HEAD"] = found["GET"]
    if request.method not in found:
        allowed = ", ".join(sorted(found))
        raise HttpError(HTTPStatus.METHOD_NOT_ALLOWED, f"this route takes {allowed}", {"Allow": allowed})
    route, match = found[request.method]
    return route, match.groupdict()


def decode_json(body: bytes, kind: Any) -> Any:
    """Decode and validate a body; an empty one is an empty object. Raises HttpError or RequestTooLarge."""
    if body.count(b'"') - body.count(b'\\"') > QUOTES_MAX:
        raise RequestTooLarge("the body has too many keys or operations: send fewer at once")
    try:
        return msgspec.json.decode(body or b"{}", type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise HttpError(HTTPStatus.BAD_REQUEST, f"the body is not valid: {error}") from None


async def _refuse_body(request: Request) -> None:
    """A condition or a range in the body would be ignored, so the request would do more than was meant."""
    if (await request.read_body()).strip() not in (b"", b"{}", b"null"):
        message = "this route takes no body: give parameters in the query of the URL, and a version in If-Match"
        raise HttpError(HTTPStatus.BAD_REQUEST, message)


def _check_header(name: str, text: str, kind: Any) -> None:
    try:
        msgspec.convert(text, kind)
    except msgspec.ValidationError:
        raise HttpError(HTTPStatus.BAD_REQUEST, f"{name} is not valid. {get_args(kind)[1].description}") from None


def _parse_query(query: str, kind: Any) -> Any:
    """Convert a query. Bytes that are not UTF-8 become surrogates, from which `schema.bytes_of` restores them."""
    found: dict[str, str] = {}
    for name, text in parse_qsl(query, keep_blank_values=True, errors="surrogateescape"):
        if name in found:
            raise HttpError(HTTPStatus.BAD_REQUEST, f"the query has the parameter {name!r} more than once")
        found[name] = text
    parsed = _convert(found, kind, "the query")
    for name in found:
        if getattr(parsed, name) is None:  # msgspec reads the text "null" so
            raise HttpError(HTTPStatus.BAD_REQUEST, f"the parameter {name} cannot be null: leave it out")
    return parsed


def _convert(value: object, kind: Any, where: str) -> Any:
    try:
        return msgspec.convert(value, kind, strict=False)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise HttpError(HTTPStatus.BAD_REQUEST, f"{where} is not valid: {error}") from None
