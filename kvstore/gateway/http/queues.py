"""Job queues. A worker takes a job with a long poll, and then sends its token to any node."""

import asyncio
from collections.abc import Coroutine
from dataclasses import asdict
from datetime import datetime
from http import HTTPStatus
from typing import Annotated, Any, Final

from msgspec import Meta

from kvstore.client.arguments.options import TIMEOUT_DEFAULT_S
from kvstore.client.basics.deadlines import timeout
from kvstore.core.errors import InvalidRequest
from kvstore.gateway.http.routing import Call, Route
from kvstore.gateway.http.schema import (
    KEYSPACE_PATH,
    PAGE_BYTES,
    Data,
    Duration,
    Input,
    Integer,
    KeyspaceName,
    Limit,
    Output,
    Timed,
    Token,
    Ttl,
    bytes_of,
    data_of,
    space_of,
)
from kvstore.gateway.takers import WAIT_S_MAX, Source
from kvstore.layers.queues.dead_letters import page_of_letters
from kvstore.layers.queues.job_store import TIMESTAMPS_PER_S, delay_of
from kvstore.layers.queues.keyed_put import put_once
from kvstore.layers.queues.layout import ATTEMPTS_MAX, JOB_ID
from kvstore.layers.queues.queue import AsyncQueue, store_of
from kvstore.layers.queues.token_job import TokenJob, token_of
from kvstore.server.http.messages import HttpError

QUEUE_PATH: Final = KEYSPACE_PATH + "/queues/{name}"

QueueName = Annotated[str, Meta(min_length=1, description="Percent-encoded, also its slashes.", examples=["mails"])]
JobId = Annotated[str, Meta(pattern=f"^{JOB_ID.pattern}$", description="The id of a job.")]
IdempotencyKey = Annotated[
    str,
    Meta(
        pattern="^[!-~]{1,255}$",
        description="It takes up to 255 characters of ASCII without spaces, such as a UUID. For an hour, a request "
        "with the same key gets the same id and adds no job. With another value or delay it is refused.",
    ),
]
Delay = Duration | Annotated[float, Meta(ge=0)]


class NewJob(Input):
    """A job that is due after `delay`."""

    value: Data
    delay: Delay = 0


class TakeOptions(Input):
    """How long to wait, at most 60 seconds, and the settings of the worker. Give all workers the same settings.

    The job is hidden from other workers for `visibility` (30 seconds). A retry makes it wait for `backoff` (1 second),
    which doubles each time. When it has used up its `attempts` (5), it becomes a dead letter.
    """

    wait: Delay = 0
    visibility: Ttl | None = None
    attempts: Annotated[Integer, Meta(ge=1, le=ATTEMPTS_MAX)] | None = None
    backoff: Delay | None = None


class HeldToken(Input):
    """The token of a job that the caller has taken."""

    token: Token


class JobFailure(HeldToken):
    """A dead letter keeps the first 1,000 bytes of `error`."""

    error: str = ""


class JobRetry(JobFailure):
    """Without a `delay`, the job waits for the backoff of its take."""

    delay: Delay | None = None


class LettersQuery(Timed):
    after: JobId | None = None
    limit: Limit = 100


class AddedJob(Output):
    """The id stays the same in all attempts."""

    id: JobId


class Job(Output):
    """A job that is hidden from other workers. `attempt` counts from 1."""

    id: JobId
    value: Data
    attempt: int
    token: Token


class Taken(Output):
    """It has no `job` if none became due."""

    job: Job | None = None


class Extended(Output):
    """The token for the next calls. Earlier ones stay valid while the job is hidden."""

    token: Token


class Ended(Output):
    """If `was_held` is false, an earlier call has ended the attempt, and this one has changed nothing."""

    was_held: bool


class JobCounts(Output):
    """The number of jobs in each state."""

    ready: int
    delayed: int
    running: int
    dead: int


class DeadLetter(Output):
    """A job that was rejected, or has used up its attempts. A keyspace at its quota stores no attempts and error."""

    id: JobId
    value: Data
    failed_at: datetime
    attempts: int | None = None
    error: str | None = None


class DeadLetters(Output):
    """Dead letters in the order of their ids. If there is a `next`, pass it as `after` to continue."""

    letters: list[DeadLetter]
    next: JobId | None = None


class FoundLetter(Output):
    """If `found` is false, there is no such letter. An earlier call may have removed it."""

    found: bool


def _queue(call: Call, keyspace: str, name: str, query: Timed) -> AsyncQueue[bytes]:
    return space_of(call, keyspace, query).queue(bytes_of(name))


def _job(call: Call, keyspace: str, name: str, query: Timed, body: HeldToken) -> TokenJob:
    return TokenJob(_queue(call, keyspace, name, query), body.token)


# ── jobs ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


async def put_job(call: Call, keyspace: KeyspaceName, name: QueueName, query: Timed, body: NewJob) -> AddedJob:
    """Add a job.

    Send an `Idempotency-Key`, so that you can repeat the request after any failure. Without one, a repeated request
    adds another job.
    """
    queue, value = _queue(call, keyspace, name, query), bytes_of(body.value)
    if (key := call.request.headers.get("idempotency-key")) is None:
        return AddedJob(id=await queue.put(value, delay=body.delay))
    with timeout(query.timeout or TIMEOUT_DEFAULT_S):  # that of the space applies to each attempt
        return AddedJob(id=await put_once(queue, value, body.delay, key.encode()))


async def take_job(call: Call, keyspace: KeyspaceName, name: QueueName, body: TakeOptions) -> Taken:
    """Wait for a due job, and hide it from other workers.

    Closing the connection, or only its sending side, ends the wait.
    """
    wait_s = delay_of(body.wait, "wait") / TIMESTAMPS_PER_S
    if wait_s > WAIT_S_MAX:
        raise InvalidRequest(f"wait is at most {WAIT_S_MAX:.0f}s, got {body.wait}: repeat the request to wait longer")
    attempts = None if body.attempts is None else int(body.attempts)
    source = Source(call.client, keyspace, bytes_of(name), body.visibility, attempts, body.backoff)

    job = await _while_connected(call, call.takers.take(call.caller.name, source, wait_s))
    if job is None:
        return Taken()
    return Taken(job=Job(id=job.id, value=data_of(job.value), attempt=job.attempt, token=token_of(job)))


async def _while_connected[T](call: Call, take: Coroutine[Any, Any, T]) -> T:
    """Cancel the take if its caller leaves. The next job would otherwise be hidden, and lose an attempt."""

    async def interrupt() -> None:
        await call.request.input_ended.wait()
        limit.reschedule(asyncio.get_running_loop().time())

    try:
        async with asyncio.timeout(None) as limit:
            interruption = asyncio.create_task(interrupt())
            try:
                return await take
            finally:
                interruption.cancel()
    except TimeoutError:
        if not limit.expired():
            raise
        raise HttpError(HTTPStatus.BAD_REQUEST, "no job was taken: keep both sides of the connection open") from None


async def extend_job(call: Call, keyspace: KeyspaceName, name: QueueName, query: Timed, body: HeldToken) -> Extended:
    """Start the visibility timeout of a job again."""
    return Extended(token=await _job(call, keyspace, name, query, body).extend())


async def finish_job(call: Call, keyspace: KeyspaceName, name: QueueName, query: Timed, body: HeldToken) -> Ended:
    """Remove a job from its queue."""
    return Ended(was_held=await _job(call, keyspace, name, query, body).finish())


async def retry_job(call: Call, keyspace: KeyspaceName, name: QueueName, query: Timed, body: JobRetry) -> Ended:
    """Return a job to its queue.

    After its last attempt it becomes a dead letter with the `error`.
    """
    return Ended(was_held=await _job(call, keyspace, name, query, body).retry(body.delay, body.error))


async def reject_job(call: Call, keyspace: KeyspaceName, name: QueueName, query: Timed, body: JobFailure) -> Ended:
    """Make a job a dead letter, without further attempts."""
    return Ended(was_held=await _job(call, keyspace, name, query, body).reject(body.error))


async def count_jobs(call: Call, keyspace: KeyspaceName, name: QueueName, query: Timed) -> JobCounts:
    """Count the jobs of a queue.

    It reads the key of every job, within `timeout`. A job that changes meanwhile may be missed or counted twice.
    """
    queue = _queue(call, keyspace, name, query)
    with timeout(query.timeout or TIMEOUT_DEFAULT_S):  # that of the space applies to each page
        return JobCounts(**asdict(await queue.counts()))


# ── dead letters ─────────────────────────────────────────────────────────────────────────────────────────────────────


async def list_dead_letters(call: Call, keyspace: KeyspaceName, name: QueueName, query: LettersQuery) -> DeadLetters:
    """List a page of dead letters."""
    store = store_of(_queue(call, keyspace, name, query))
    page, after = await page_of_letters(store, query.after or "", query.limit, PAGE_BYTES)
    letters = [
        DeadLetter(
            id=each.id, value=data_of(each.value), failed_at=each.failed_at, attempts=each.attempts, error=each.error
        )
        for each in page
    ]
    return DeadLetters(letters=letters, next=after)


async def requeue_dead_letter(
    call: Call, keyspace: KeyspaceName, name: QueueName, id: JobId, query: Timed
) -> FoundLetter:
    """Turn a dead letter into a job again.

    The job keeps its id, is due at once, and has all its attempts again.
    """
    return FoundLetter(found=await _queue(call, keyspace, name, query).requeue(id))


async def discard_dead_letter(
    call: Call, keyspace: KeyspaceName, name: QueueName, id: JobId, query: Timed
) -> FoundLetter:
    """Delete a dead letter and its error."""
    return FoundLetter(found=await _queue(call, keyspace, name, query).discard(id))


ROUTES: Final = (
    Route("POST", QUEUE_PATH + "/jobs", put_job, HTTPStatus.CREATED, headers={"Idempotency-Key": IdempotencyKey}),
    Route("POST", QUEUE_PATH + "/take", take_job),
    Route("POST", QUEUE_PATH + "/extend", extend_job),
    Route("POST", QUEUE_PATH + "/finish", finish_job),
    Route("POST", QUEUE_PATH + "/retry", retry_job),
    Route("POST", QUEUE_PATH + "/reject", reject_job),
    Route("GET", QUEUE_PATH + "/counts", count_jobs),
    Route("GET", QUEUE_PATH + "/dead-letters", list_dead_letters),
    Route("POST", QUEUE_PATH + "/dead-letters/{id}/requeue", requeue_dead_letter),
    Route("DELETE", QUEUE_PATH + "/dead-letters/{id}", discard_dead_letter),
)
