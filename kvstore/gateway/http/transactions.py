"""Transactions in one request: conditions, and operations for each of their two results."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from itertools import groupby
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from kvstore.client.aio.causal_transaction import CausalSpace
from kvstore.client.aio.leaderless_conditions import has_version_in
from kvstore.client.aio.transaction import AsyncTransaction, AsyncTransactionSpace
from kvstore.client.aio.view import view_of
from kvstore.client.values import records
from kvstore.clocks.versions import CausalVersion, Version
from kvstore.core.errors import InvalidRequest
from kvstore.gateway.http.routing import Call, Route
from kvstore.gateway.http.schema import (
    INTEGER_MAX,
    ITEMS_MAX,
    KEYSPACE_PATH,
    Data,
    Input,
    Integer,
    KeyspaceName,
    Output,
    Record,
    Timed,
    Token,
    Ttl,
    bytes_of,
    check_result_size,
    size_of,
    space_of,
    token_of,
)

CONCURRENT_READS: Final = 16


class _OfKey(Input):
    key: Data
    keyspace: KeyspaceName | None = None


class Condition(_OfKey):
    """Holds if the key has all the given properties, at least one. The default keyspace is that of the path."""

    exists: bool | None = None
    version: Token | None = None
    value: Data | None = None


class Get(_OfKey, tag_field="op", tag="get"):
    """Reads a key, with the earlier writes of the transaction. These have no version yet."""


class Put(_OfKey, tag_field="op", tag="put", kw_only=True):
    """Writes a key."""

    value: Data
    ttl: Ttl | None = None


class Delete(_OfKey, tag_field="op", tag="delete"):
    """Deletes a key if it exists."""


class Add(_OfKey, tag_field="op", tag="add"):
    """Adds to a counter."""

    amount: Annotated[Integer, Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)] = 1


Operation = Get | Put | Delete | Add
Operations = Annotated[tuple[Operation, ...], Meta(max_length=ITEMS_MAX)]


class Transaction(Input):
    """If all conditions hold, the operations of `then` are executed, otherwise those of `else`."""

    conditions: Annotated[tuple[Condition, ...], Meta(max_length=ITEMS_MAX)] = msgspec.field(default=(), name="if")
    then: Operations = ()
    otherwise: Operations = msgspec.field(default=(), name="else")


class TransactionQuery(Timed):
    level: Literal["serializable", "causal"] = "serializable"


class TransactionResult(Output):
    """Whether all conditions held, and a record for each `get` that was executed."""

    succeeded: bool
    records: list[Record]


async def run_transaction(
    call: Call, keyspace: KeyspaceName, query: TransactionQuery, body: Transaction
) -> TransactionResult:
    """Test conditions and execute operations in one serializable step.

    The keys may be in any keyspaces with transactions. The node repeats the transaction after conflicts.
    A multileader keyspace needs `level=causal` and keys of one partition or hash tag. The step is then serializable
    only at one leader.
    """
    for each in body.conditions:
        if (each.exists, each.version, each.value) == (None, None, None):
            raise InvalidRequest(f"the condition of {bytes_of(each.key)!r} needs exists, version or value")
        if each.version is not None:
            Version.parse(each.version)
    space = space_of(call, keyspace, query)
    with view_of(space).time_limit():
        await space.info()  # an empty transaction would not notice an unknown keyspace
        return await space.run_transaction(_execute, call, body, level=query.level)


async def _execute(tx: AsyncTransaction[bytes], call: Call, body: Transaction) -> TransactionResult:
    if isinstance(tx, CausalSpace):
        await tx.prefetch(bytes_of(each.key) for each in body.conditions if each.keyspace is None)
    succeeded = all([await _holds(tx, each, record) async for each, record in _read_all(tx, body.conditions)])

    found = []
    size = 0
    # Consecutive reads are made together. Writes keep their places, because a read sees those before it.
    for is_read, run in groupby(body.then if succeeded else body.otherwise, lambda each: isinstance(each, Get)):
        if not is_read:
            for operation in run:
                await _write(_space_in(tx, operation), operation)
            continue

        async for _, record in _read_all(tx, list(run)):
            size += size_of(record)
            check_result_size(size)  # before the commit, so that the refusal is definite
            found.append(Record.of(record))
            call.request.reserve(len(msgspec.json.encode(found[-1])))
    return TransactionResult(succeeded=succeeded, records=found)


async def _read_all[K: "_OfKey"](
    tx: AsyncTransaction[bytes], items: Sequence[K]
) -> AsyncIterator[tuple[K, records.Record[bytes]]]:
    """Read the keys of the items, several at once so that they share requests."""
    for first in range(0, len(items), CONCURRENT_READS):
        some = items[first : first + CONCURRENT_READS]
        reads = (_space_in(tx, item).read(bytes_of(item.key)) for item in some)
        for item, record in zip(some, await asyncio.gather(*reads, return_exceptions=True), strict=True):
            if isinstance(record, BaseException):
                raise record
            yield item, record


async def _holds(tx: AsyncTransaction[bytes], condition: Condition, record: records.Record[bytes]) -> bool:
    if condition.exists not in (None, record.exists):
        return False
    if condition.value is not None and {each.value for each in record.siblings} != {bytes_of(condition.value)}:
        return False
    if condition.version is not None and isinstance(space := _space_in(tx, condition), CausalSpace):
        return await space.has_version(record.key, condition.version)
    if condition.version is not None and isinstance(record.version, CausalVersion):
        return await has_version_in(_space_in(tx, condition), record.key, condition.version)
    return condition.version in (None, token_of(record.version))


async def _write(space: AsyncTransactionSpace[bytes], operation: Operation) -> None:
    key = bytes_of(operation.key)
    match operation:
        case Put():
            await space.put(key, bytes_of(operation.value), ttl=operation.ttl)
        case Delete():
            await space.delete(key)
        case Add():
            await space.counter(key).add(int(operation.amount))


def _space_in(tx: AsyncTransaction[bytes], item: _OfKey) -> AsyncTransactionSpace[bytes]:
    return tx if item.keyspace is None else tx.keyspace(item.keyspace)


ROUTES: Final = (Route("POST", KEYSPACE_PATH + "/transaction", run_transaction),)
