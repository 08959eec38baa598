"""The service Queues. A worker takes a job with a long poll, and then sends its token to any node."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.core.errors import InvalidRequest
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.locks import WAIT_SHARE
from kvstore.gateway.grpc_services.sessions import write_once
from kvstore.gateway.takers import WAIT_S_MAX, Source, Takers
from kvstore.layers.queues.dead_letters import page_of_letters
from kvstore.layers.queues.keyed_put import put_once
from kvstore.layers.queues.queue import AsyncQueue, store_of
from kvstore.layers.queues.token_job import TokenJob, token_of
from kvstore.node.metadata.state import DEFAULT_KEYSPACE
from kvstore.v1 import queues_pb2 as pb

LETTERS_DEFAULT: Final = 100
LETTERS_MAX: Final = 1_000
PAGE_BYTES: Final = 1 << 20

type _OfQueue = pb.PutJobRequest | pb.JobCountsRequest | pb.ListDeadLettersRequest | pb.DeadLetterRequest
type _OfJob = pb.JobTokenRequest | pb.RetryJobRequest | pb.RejectJobRequest


def functions(takers: Takers) -> dict[str, Callable[[Call, Any], Awaitable[Message]]]:
    """Return the function of each method."""
    return {
        "Put": put,
        "Take": partial(take, takers),
        "Extend": extend,
        "Finish": finish,
        "Retry": retry,
        "Reject": reject,
        "Counts": counts,
        "ListDeadLetters": list_dead_letters,
        "Requeue": requeue,
        "Discard": discard,
    }


async def put(call: Call, request: pb.PutJobRequest) -> pb.PutJobReply:
    queue, delay_s = _queue(call, request), request.delay_ms / 1_000
    if request.HasField("idempotency_key"):
        return pb.PutJobReply(id=await put_once(queue, request.value, delay_s, request.idempotency_key.encode()))
    return pb.PutJobReply(id=await write_once(queue.put(request.value, delay=delay_s)))


async def take(takers: Takers, call: Call, request: pb.TakeJobRequest) -> pb.TakeJobReply:
    """gRPC cancels this call if its caller leaves, which returns a job that it was taking."""
    if request.wait_ms > WAIT_S_MAX * 1_000:
        raise InvalidRequest(f"wait_ms is at most {WAIT_S_MAX * 1_000:.0f}: repeat the call to wait longer")
    wait_s = min(request.wait_ms / 1_000, WAIT_SHARE * call.timeout_s)
    source = Source(
        call.client,
        request.keyspace or DEFAULT_KEYSPACE,
        _name(request),
        visibility=request.visibility_ms / 1_000 or None,
        attempts=request.attempts or None,
        backoff=request.backoff_ms / 1_000 if request.HasField("backoff_ms") else None,
    )

    job = await takers.take(call.caller.name, source, wait_s)
    if job is None:
        return pb.TakeJobReply()
    return pb.TakeJobReply(job=pb.Job(id=job.id, value=job.value, attempt=job.attempt, token=token_of(job)))


async def extend(call: Call, request: pb.JobTokenRequest) -> pb.ExtendJobReply:
    return pb.ExtendJobReply(token=await _job(call, request).extend())


async def finish(call: Call, request: pb.JobTokenRequest) -> pb.EndJobReply:
    return pb.EndJobReply(was_held=await _job(call, request).finish())


async def retry(call: Call, request: pb.RetryJobRequest) -> pb.EndJobReply:
    delay_s = request.delay_ms / 1_000 if request.HasField("delay_ms") else None
    return pb.EndJobReply(was_held=await _job(call, request).retry(delay_s, request.error))


async def reject(call: Call, request: pb.RejectJobRequest) -> pb.EndJobReply:
    return pb.EndJobReply(was_held=await _job(call, request).reject(request.error))


async def counts(call: Call, request: pb.JobCountsRequest) -> pb.JobCountsReply:
    return pb.JobCountsReply(**asdict(await _queue(call, request).counts()))


async def list_dead_letters(call: Call, request: pb.ListDeadLettersRequest) -> pb.ListDeadLettersReply:
    if request.limit > LETTERS_MAX:
        raise InvalidRequest(f"limit is at most {LETTERS_MAX}, got {request.limit}: continue with `next`")
    store = store_of(_queue(call, request))
    letters, after = await page_of_letters(store, request.after, request.limit or LETTERS_DEFAULT, PAGE_BYTES)

    reply = pb.ListDeadLettersReply(next=after)
    for each in letters:
        failed_ms = round(each.failed_at.timestamp() * 1_000)
        reply.letters.add(id=each.id, value=each.value, failed_ms=failed_ms, attempts=each.attempts, error=each.error)
    return reply


async def requeue(call: Call, request: pb.DeadLetterRequest) -> pb.DeadLetterReply:
    return pb.DeadLetterReply(found=await _queue(call, request).requeue(request.id))


async def discard(call: Call, request: pb.DeadLetterRequest) -> pb.DeadLetterReply:
    return pb.DeadLetterReply(found=await _queue(call, request).discard(request.id))


def _queue(call: Call, request: _OfQueue | _OfJob) -> AsyncQueue[bytes]:
    return call.keyspace(request.keyspace).queue(_name(request))


def _job(call: Call, request: _OfJob) -> TokenJob:
    return TokenJob(_queue(call, request), request.token)


def _name(request: _OfQueue | _OfJob | pb.TakeJobRequest) -> bytes:
    if not request.queue:
        raise InvalidRequest("queue is empty: set it to the name of a queue")
    return request.queue.encode()
