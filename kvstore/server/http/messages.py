"""Requests and responses of the HTTP port, and its errors as problem documents (RFC 9457)."""

import asyncio
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from math import ceil
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta

from kvstore.core import errors
from kvstore.server.access.caller import Caller

JSON: Final = "application/json"
PROBLEM_JSON: Final = "application/problem+json"
DETAIL_CHARACTERS_MAX: Final = 1_000
"""Messages may quote the request, which can be large."""
_REFUSED_TYPE: Final = re.compile(r";\s*[qQ]=0(\.0*)?\s*(;|$)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The head of a request. Its body stays in the socket until a route reads it."""

    method: str
    path: str
    """Still percent-encoded, like `query`."""
    query: str
    headers: Mapping[str, str] = field(repr=False)
    """By their names in lower case. Repeated headers are joined with commas."""
    address: str
    """The address of the client."""
    certificate_name: str
    """The name in a client certificate that TLS has verified."""
    read_body: Callable[[], Awaitable[bytes]]
    """Raises HttpError, RequestTooLarge or Overloaded."""
    reserve: Callable[[int], None]
    """Counts bytes of memory until the response is sent. Raises Overloaded if all requests together have too many."""
    count_for: Callable[[Caller], None]
    """Counts the connection as one of this caller. Raises Overloaded if the user or the node has too many."""
    input_ended: asyncio.Event
    """Set when the client has disconnected, or has closed its own side. The node cannot tell the two apart."""

    def accepts(self, media_type: str) -> bool:
        """Return whether the header `Accept` names this type. Wildcards and types with `q=0` do not count."""
        entries = self.headers.get("accept", "").split(",")
        return any(_media_type(each) == media_type and not _REFUSED_TYPE.search(each) for each in entries)

    @property
    def content_type(self) -> str:
        return _media_type(self.headers.get("content-type", ""))


def _media_type(text: str) -> str:
    return text.partition(";")[0].strip().lower()


class Response(NamedTuple):
    """What a route returns."""

    body: bytes | AsyncGenerator[bytes]
    """A generator is sent chunk by chunk, and is closed when the client disconnects."""
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = "text/plain; charset=utf-8"
    headers: Mapping[str, str] = {}

    def with_headers(self, headers: Mapping[str, str]) -> "Response":
        return self._replace(headers={**self.headers, **headers})


Handler = Callable[[Request], Awaitable[Response]]


class HttpError(Exception):
    """A request is refused for a reason of HTTP itself, before anything was done."""

    def __init__(self, status: HTTPStatus, detail: str, headers: Mapping[str, str] = {}, code: str = "") -> None:
        super().__init__(detail)
        self.status = status
        self.headers = headers
        self.code = code or status.phrase.replace(" ", "")


class Problem(msgspec.Struct, kw_only=True, omit_defaults=True):
    """An error."""

    title: str
    status: int
    code: Annotated[str, Meta(description="The name of the error, as in `kvstore.errors`. It never changes.")]
    detail: str
    maybe_applied: Annotated[bool, Meta(description="Whether the write may have happened, or may still happen.")]
    retryable: Annotated[bool, Meta(description="Whether the same request may succeed later or on another node.")]
    retry_after_ms: int | None = None
    operation: Annotated[str | None, Meta(description="The id of the write, to look up its outcome.")] = None


_STATUS: Final[Mapping[type, HTTPStatus]] = {  # the nearest base class counts
    errors.Unauthenticated: HTTPStatus.UNAUTHORIZED,
    errors.PermissionDenied: HTTPStatus.FORBIDDEN,
    errors.NotFound: HTTPStatus.NOT_FOUND,
    errors.UnknownKeyspace: HTTPStatus.NOT_FOUND,
    errors.ConflictError: HTTPStatus.CONFLICT,
    errors.SiblingsExceeded: HTTPStatus.CONFLICT,
    errors.DuplicateValue: HTTPStatus.CONFLICT,
    errors.CodecError: HTTPStatus.CONFLICT,  # a stored document is no JSON object
    errors.TransactionError: HTTPStatus.CONFLICT,
    errors.KeyspaceExists: HTTPStatus.CONFLICT,
    errors.SplitCancelled: HTTPStatus.CONFLICT,
    errors.WrongType: HTTPStatus.CONFLICT,
    errors.KeyClaimed: HTTPStatus.CONFLICT,
    errors.LockLost: HTTPStatus.CONFLICT,
    errors.HistoryGone: HTTPStatus.GONE,
    errors.OperationExpired: HTTPStatus.GONE,
    errors.PreconditionFailed: HTTPStatus.PRECONDITION_FAILED,
    errors.ValueTooLarge: HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    errors.RequestTooLarge: HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    errors.TransactionTooLarge: HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    errors.InvalidRequest: HTTPStatus.UNPROCESSABLE_ENTITY,
    errors.Overloaded: HTTPStatus.TOO_MANY_REQUESTS,
    errors.Unavailable: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.NotLeader: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.WrongPartition: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.ClockTooFarAhead: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.ClientClosed: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.QuorumNotMet: HTTPStatus.GATEWAY_TIMEOUT,
    errors.DeadlineExceeded: HTTPStatus.GATEWAY_TIMEOUT,
    errors.OutcomeUnknown: HTTPStatus.GATEWAY_TIMEOUT,
    errors.ChangeIncomplete: HTTPStatus.GATEWAY_TIMEOUT,
    errors.StorageFull: HTTPStatus.INSUFFICIENT_STORAGE,
    errors.KvError: HTTPStatus.INTERNAL_SERVER_ERROR,
}
RETRY_AFTER_MS: Final = 1_000
"""For errors that name no time. An election takes about as long."""


def problem_of(error: errors.KvError | HttpError, *, writes: bool = False) -> Problem:
    """Describe an error. `writes`: whether the request could change anything."""
    detail = str(error)[:DETAIL_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
    if isinstance(error, HttpError):
        status = error.status
        is_late = error.status == HTTPStatus.REQUEST_TIMEOUT
        return Problem(
            title=status.phrase, status=status, code=error.code, detail=detail, maybe_applied=False, retryable=is_late
        )
    status = next(_STATUS[kind] for kind in type(error).__mro__ if kind in _STATUS)
    if isinstance(error, errors.DeadlineExceeded) and error.definite:  # an overload has kept the call from being sent
        status = HTTPStatus.TOO_MANY_REQUESTS
    maybe_applied = writes and error.maybe_applied
    return Problem(
        title=status.phrase,
        status=status,
        code=error.code,
        detail=detail,
        maybe_applied=maybe_applied,
        retryable=error.retryable,
        retry_after_ms=error.facts.get("retry_after_ms", RETRY_AFTER_MS) if error.retryable else None,
        operation=error.facts.get("operation") if maybe_applied else None,
    )


def problem_response(problem: Problem) -> Response:
    wait_ms = problem.retry_after_ms
    headers = {} if wait_ms is None else {"Retry-After": str(ceil(wait_ms / 1000))}
    return Response(msgspec.json.encode(problem), HTTPStatus(problem.status), PROBLEM_JSON, headers)


def error_response(error: errors.KvError | HttpError) -> Response:
    """Return the response to a request that was refused before it could change anything."""
    return problem_response(problem_of(error)).with_headers(error.headers if isinstance(error, HttpError) else {})
