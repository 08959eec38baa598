"""Many reads or writes of one keyspace in one request."""

from http import HTTPStatus
from typing import Annotated, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType

from kvstore.client.aio.batch import AsyncBatch
from kvstore.client.aio.view import view_of
from kvstore.client.basics.omitted import OMITTED
from kvstore.core.errors import InvalidRequest, KvError
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.gateway.http.routing import Call, Content, Route
from kvstore.gateway.http.schema import (
    ITEMS_MAX,
    KEYSPACE_PATH,
    ApiProblem,
    Data,
    Input,
    KeyspaceName,
    Output,
    ReadOptions,
    Record,
    Token,
    Ttl,
    WriteOptions,
    bytes_of,
    check_result_size,
    data_of,
    size_of,
    space_of,
    token_of,
)
from kvstore.server.http.messages import JSON, Response, problem_response

READ_BYTES_MAX: Final = 4 * REQUEST_BYTES_MAX
"""Keys are read in steps that stay within this size, even if each value is as large as the keyspace allows."""


class Keys(Input):
    """Keys to be read."""

    keys: Annotated[list[Data], Meta(max_length=ITEMS_MAX)]


class Records(Output):
    """A record for each key, in the order of the request."""

    records: list[Record]


class BatchDelete(Input, tag_field="op", tag="delete"):
    """A delete. `if_version` and `context` are as in a put."""

    key: Data
    if_version: Token | UnsetType | None = UNSET
    context: Token | None = None


class BatchPut(Input, tag_field="op", tag="put"):
    """A put. `replace` overwrites in every mode.

    `if_absent` and `if_version` need a leader, `context` a keyspace without one. An `if_version` of null requires that
    the key does not exist.
    """

    key: Data
    value: Data
    ttl: Ttl | None = None
    replace: bool = False
    if_absent: bool = False
    if_version: Token | UnsetType | None = UNSET
    context: Token | None = None


class Batch(Input):
    """Writes of different keys. With `atomic` they must be in one partition, and succeed or fail together."""

    writes: Annotated[list[BatchPut | BatchDelete], Meta(max_length=ITEMS_MAX)]
    atomic: bool = False


class WriteResult(Output):
    """The new version of a key, or the error of its write. A delete that found nothing has neither."""

    key: Data
    version: Token | None = None
    problem: ApiProblem | None = None


class BatchResult(Output):
    """A result for each write, in the order of the request."""

    results: list[WriteResult]


class BatchProblem(ApiProblem, kw_only=True):
    """The worst error of a batch. `results` is missing if the batch was refused as a whole."""

    results: list[WriteResult] | None = None


async def read_keys(call: Call, keyspace: KeyspaceName, query: ReadOptions, body: Keys) -> Records:
    """Read many keys.

    They are read at one instant only with `as_of`.
    """
    space = space_of(call, keyspace, query)
    keys = [bytes_of(key) for key in body.keys]
    found = []
    size = 0
    with view_of(space).time_limit():
        step = READ_BYTES_MAX // (await space.info()).value_bytes_max
        for first in range(0, len(keys), step):
            some = keys[first : first + step]
            by_key = await space.read_many(some)
            size += sum(size_of(by_key[key]) for key in some)
            check_result_size(size)
            found += [Record.of(by_key[key]) for key in some]
    return Records(records=found)


async def write_batch(call: Call, keyspace: KeyspaceName, query: WriteOptions, body: Batch) -> Response:
    """Write many keys.

    The writes are independent of each other, unless the batch is atomic.
    """
    batch = space_of(call, keyspace, query).batch(atomic=body.atomic)
    for count, write in enumerate(body.writes, 1):
        _add(batch, write)
        if len(batch) < count:
            raise InvalidRequest(f"{bytes_of(write.key)!r} is in this batch twice; nothing was written")
    try:
        await batch.send()
    except KvError:
        if body.atomic or not batch.failed:
            raise
    results = [_result_of(batch, bytes_of(write.key)) for write in body.writes]
    problems = [each.problem for each in results if each.problem is not None]
    failures = [each for each in problems if each.status != HTTPStatus.PRECONDITION_FAILED]
    if failures:
        return problem_response(_problem_of_batch(failures, results))

    status = HTTPStatus.MULTI_STATUS if problems else HTTPStatus.OK
    return Response(msgspec.json.encode(BatchResult(results=results)), status, JSON)


def _problem_of_batch(failures: list[ApiProblem], results: list[WriteResult]) -> BatchProblem:
    """Describe the worst failure. What the answer says about a retry must hold for the whole request."""
    worst = max(failures, key=lambda each: (each.maybe_applied, not each.retryable, each.status))
    succeeded = sum(each.problem is None for each in results)
    maybe_applied = worst.maybe_applied or succeeded > 0
    may_be_repeated = worst.retryable and not maybe_applied

    # The text of one error may say "nothing was written", which holds only for its own key.
    summary = f"{len(results) - succeeded:,} of {len(results):,} writes have failed and {succeeded:,} succeeded"
    return BatchProblem(
        title=worst.title,
        status=worst.status,
        code=worst.code,
        detail=f"{summary}. The worst error is {worst.code}; `results` has the outcome of each write",
        maybe_applied=maybe_applied,
        retryable=may_be_repeated,
        retry_after_ms=worst.retry_after_ms if may_be_repeated else None,
        results=results,
    )


def _add(batch: AsyncBatch[bytes], write: BatchPut | BatchDelete) -> None:
    key = bytes_of(write.key)
    version = OMITTED if write.if_version is UNSET else write.if_version
    context = write.context
    if isinstance(write, BatchDelete):
        batch.delete(key, if_version=version, context=context)
    else:
        value = bytes_of(write.value)
        batch.put(
            key,
            value,
            replace=write.replace,
            if_absent=write.if_absent,
            if_version=version,
            context=context,
            ttl=write.ttl,
        )


def _result_of(batch: AsyncBatch[bytes], key: bytes) -> WriteResult:
    if key in batch.failed:
        return WriteResult(key=data_of(key), problem=ApiProblem.of(batch.failed[key], writes=True))
    return WriteResult(key=data_of(key), version=token_of(batch.versions[key]))


ROUTES: Final = (
    Route("POST", KEYSPACE_PATH + "/read", read_keys, only_reads=True),
    Route(
        "POST",
        KEYSPACE_PATH + "/batch",
        write_batch,
        returns={
            HTTPStatus.OK: Content("All writes have succeeded.", {JSON: BatchResult}),
            HTTPStatus.MULTI_STATUS: Content(
                "Some conditions do not hold. All other writes have succeeded.", {JSON: BatchResult}
            ),
        },
        problem=BatchProblem,
    ),
)
