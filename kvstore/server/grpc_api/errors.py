"""Errors and deadlines of gRPC calls.

An error has a status for generic clients, and the whole error in the trailing metadata. The metadata contains it
twice: as `kvstore-failure-bin` (Failure of kv.proto), and as `grpc-status-details-bin`, the standard form that gRPC
libraries of other languages decode. Both have a bounded size for any request (`Failure.of`), because many clients
refuse metadata of more than 8 KiB.

UNAVAILABLE from a node means that the same call may be sent again, to this or another node; retry policies and proxies
do so by themselves. So a write that may have happened, and that a retry would repeat, ends with UNKNOWN.

A malformed request gets a typed error. By itself gRPC answers bytes that cannot be parsed with the status UNKNOWN,
which says neither that the client is at fault nor that nothing was done. Streams of requests are not wrapped: they come
from this project's clients, and their speed matters.
"""

import asyncio
import logging
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

import grpc
from google.protobuf.message import DecodeError

from kvstore.core import errors
from kvstore.core.errors import MalformedFrame
from kvstore.core.text_format import printable, shortened
from kvstore.node.step.requests import Failure
from kvstore.v1 import details_pb2
from kvstore.wire.client_messages import encode_failure

CallContext = grpc.aio.ServicerContext[Any, Any]
type Handler = grpc.RpcMethodHandler[Any, Any]

log = logging.getLogger("kvstore.server")

FIRST_MESSAGE_S_MAX: Final = 0.5
METADATA_KEY = "kvstore-failure-bin"
DETAILS_KEY = "grpc-status-details-bin"
UNAVAILABLE: Final = grpc.StatusCode.UNAVAILABLE
_DOMAIN: Final = "kvstore"
_FACT_TEXT_MAX: Final = 200
_TYPES: Final = "type.googleapis.com/google.rpc."

_STATUS: tuple[tuple[type[errors.KvError], grpc.StatusCode], ...] = (  # the first match counts
    (errors.NotFound, grpc.StatusCode.NOT_FOUND),
    (errors.HistoryGone, grpc.StatusCode.OUT_OF_RANGE),
    (errors.UnknownKeyspace, grpc.StatusCode.NOT_FOUND),
    (errors.KeyspaceExists, grpc.StatusCode.ALREADY_EXISTS),
    (errors.DuplicateValue, grpc.StatusCode.ALREADY_EXISTS),
    (errors.CodecError, grpc.StatusCode.FAILED_PRECONDITION),  # a stored document is no JSON object
    (errors.NotYetAvailable, grpc.StatusCode.UNIMPLEMENTED),
    (errors.InvalidRequest, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.PreconditionFailed, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.ConflictError, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.SiblingsExceeded, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.LockHeld, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.LockLost, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.DeadlineExceeded, grpc.StatusCode.DEADLINE_EXCEEDED),
    (errors.Unauthenticated, grpc.StatusCode.UNAUTHENTICATED),
    (errors.PermissionDenied, grpc.StatusCode.PERMISSION_DENIED),
    (errors.Overloaded, grpc.StatusCode.RESOURCE_EXHAUSTED),
    (errors.StorageFull, grpc.StatusCode.RESOURCE_EXHAUSTED),
    (errors.Corruption, grpc.StatusCode.DATA_LOSS),
    (errors.TlsError, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.Unavailable, UNAVAILABLE),
    (errors.NotLeader, UNAVAILABLE),
    (errors.WrongPartition, UNAVAILABLE),
    (errors.ClockTooFarAhead, UNAVAILABLE),
    (errors.OutcomeUnknown, UNAVAILABLE),
    (errors.SplitCancelled, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.ChangeIncomplete, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.UnknownError, grpc.StatusCode.UNKNOWN),
    (errors.TransactionTooLarge, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.TransactionError, grpc.StatusCode.ABORTED),
)


class MaybeApplied(Exception):
    """A write may have happened, and sending it again might repeat it."""

    def __init__(self, error: errors.KvError) -> None:
        super().__init__(str(error))
        self.error = error


def write_error(failure: Failure, *, repeatable: bool) -> Exception:
    """Return the exception for a failed write. `repeatable`: sending the same call again does no harm."""
    return failure.error() if failure.definite or repeatable else MaybeApplied(failure.error())


def status_of(error: errors.KvError) -> grpc.StatusCode:
    return next((status for kind, status in _STATUS if isinstance(error, kind)), grpc.StatusCode.INTERNAL)


def metadata_of(error: errors.KvError, status: grpc.StatusCode) -> tuple[tuple[str, bytes], ...]:
    """Return the trailing metadata of a call that fails with this error."""
    failure = Failure.of(error)
    details = details_pb2.Status(code=status.value[0], message=failure.message)
    info = details_pb2.ErrorInfo(reason=_reason_of(error.code), domain=_DOMAIN)
    info.metadata.update({"definite": str(failure.definite).lower(), "retryable": str(failure.retryable).lower()})
    for name, fact in failure.error().facts.items():
        if fact is not None:
            info.metadata[name] = _text(fact)
    details.details.add(type_url=f"{_TYPES}ErrorInfo", value=info.SerializeToString())
    if isinstance(error, errors.Overloaded):
        wait = details_pb2.RetryInfo()
        wait.retry_delay.FromMilliseconds(error.retry_after_ms)
        details.details.add(type_url=f"{_TYPES}RetryInfo", value=wait.SerializeToString())
    return (
        (METADATA_KEY, encode_failure(failure).SerializeToString()),
        (DETAILS_KEY, details.SerializeToString()),
    )


def _text(fact: str | bytes | int) -> str:
    return shortened(printable(fact) if isinstance(fact, bytes) else str(fact), _FACT_TEXT_MAX)


def _reason_of(code: str) -> str:
    """Convert an error code to the standard's form: `NoLeader` to NO_LEADER."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", code).upper()


@asynccontextmanager
async def handle_errors(context: CallContext) -> AsyncIterator[None]:
    """End the call with the status of a raised KvError. Details of unexpected errors are logged, and not sent."""
    try:
        yield
    except errors.KvError as error:
        await _abort(context, error, status_of(error))
    except MaybeApplied as doubtful:
        status = status_of(doubtful.error)
        await _abort(context, doubtful.error, grpc.StatusCode.UNKNOWN if status is UNAVAILABLE else status)
    except Exception:
        log.exception("a call failed")
        await abort(context, grpc.StatusCode.INTERNAL, "internal error: see the node's log")


@asynccontextmanager
async def handle_refusals(context: CallContext, *, is_stream: bool) -> AsyncIterator[None]:
    """Like `handle_errors`, before a call reaches its service. A stream of requests ends after its first message:
    grpc.aio replaces the status by INTERNAL if a write of the client finds the call ended.
    """
    async with handle_errors(context):
        try:
            yield
        except errors.KvError:
            if is_stream:
                with suppress(TimeoutError, DecodeError):
                    async with asyncio.timeout(FIRST_MESSAGE_S_MAX):
                        await context.read()
            raise


async def _abort(context: CallContext, error: errors.KvError, status: grpc.StatusCode) -> None:
    await abort(context, status, Failure.of(error).message, metadata_of(error, status))


async def abort(
    context: CallContext, status: grpc.StatusCode, message: str, metadata: tuple[tuple[str, bytes], ...] = ()
) -> None:
    """Like `context.abort`, but without keeping the request in memory until a garbage collection.

    The exception of `context.abort` forms a cycle: the context refers to it, and its frames refer to the context.
    """
    try:
        await context.abort(status, message, metadata)
    except grpc.aio.AbortError as aborted:
        task = asyncio.current_task()
        assert task is not None, "gRPC runs each call in a task"
        task.add_done_callback(partial(_drop_frames, aborted))
        raise


def _drop_frames(error: Exception, _: object) -> None:
    error.__traceback__ = error.__context__ = None


# ── malformed requests ────────────────────────────────────────────────────────────────────────────────────────────────

_MALFORMED = object()


class MalformedRequestInterceptor(grpc.aio.ServerInterceptor):
    """Interceptor in front of every service of a server."""

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["Handler | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
        handler = await continuation(handler_call_details)
        return handler if handler is None or handler.request_streaming else _wrap(handler)


def _wrap(handler: Any) -> Handler:
    """Wrap a handler so that it also receives requests that cannot be parsed."""
    changed: dict[str, Any] = {"request_deserializer": _tolerant_parser(handler.request_deserializer)}
    if handler.unary_unary is not None:
        changed["unary_unary"] = _wrap_unary(handler.unary_unary)
    if handler.unary_stream is not None:
        changed["unary_stream"] = _wrap_stream(handler.unary_stream)
    wrapped: Handler = handler._replace(**changed)
    return wrapped


def _tolerant_parser(parse: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    """Return a parser that returns `_MALFORMED` instead of raising, so that the handler can choose the status."""

    def parsed(data: bytes) -> Any:
        try:
            return parse(data)
        except DecodeError:
            return _MALFORMED

    return parsed


def _malformed_request() -> MalformedFrame:
    return MalformedFrame("the request is not a valid message for this call; nothing was done")


def _wrap_unary(serve: Callable[[Any, CallContext], Awaitable[Any]]) -> Callable[[Any, CallContext], Awaitable[Any]]:
    async def checked(request: Any, context: CallContext) -> Any:
        if request is not _MALFORMED:
            return await serve(request, context)
        async with handle_errors(context):
            raise _malformed_request()

    return checked


def _wrap_stream(serve: Callable[[Any, CallContext], Any]) -> Callable[[Any, CallContext], Any]:
    async def checked(request: Any, context: CallContext) -> Any:
        if request is _MALFORMED:
            async with handle_errors(context):
                raise _malformed_request()
        async for reply in serve(request, context):
            yield reply

    return checked


# ── deadlines ─────────────────────────────────────────────────────────────────────────────────────────────────────────


DEADLINE_MS_DEFAULT = 10_000
"""Deadline of a unary call that sets none. In a stream without a deadline it applies to each request to the node."""
_DEADLINE_MS_MAX = 600_000
_CALL_STARTED: Final[ContextVar[float]] = ContextVar("_CALL_STARTED")
"""Start time of the unary call that the current task serves."""


def begin_call() -> None:
    """Record the start of a unary call, so that all its requests share one deadline."""
    _CALL_STARTED.set(time.monotonic())


def remaining_ms(context: CallContext, ms_max: int = _DEADLINE_MS_MAX) -> int:
    """Return the milliseconds until the caller's deadline, or until DEADLINE_MS_DEFAULT if it set none."""
    left_s = context.time_remaining()
    if left_s is not None:
        return int(min(left_s * 1000, ms_max))
    now = time.monotonic()
    return max(0, DEADLINE_MS_DEFAULT - int((now - _CALL_STARTED.get(now)) * 1000))
