"""Changes of a key that need no value from the caller: its expiry, and additions to a number."""

from typing import Annotated, Final

from msgspec import Meta

from kvstore.client.arguments.expiry_changes import ExpiryCondition
from kvstore.gateway.http.routing import Call, Route
from kvstore.gateway.http.schema import (
    INTEGER_MAX,
    KEYSPACE_PATH,
    Duration,
    KeyInUrl,
    KeyspaceName,
    Output,
    WriteOptions,
    bytes_of,
    space_of,
)


class ExpiryQuery(WriteOptions):
    ttl: Duration | None = None
    at: Annotated[str, Meta(title="In place of ttl: a time in RFC 3339, or seconds since 1970")] | None = None
    only: Annotated[ExpiryCondition, Meta(title="A condition on the present expiry")] | None = None


class IncrementQuery(WriteOptions):
    amount: Annotated[int, Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)] = 1
    ttl: Annotated[Duration, Meta(title="Applies if the request creates the key")] | None = None


class Changed(Output):
    """Whether the expiry was changed. It is not if the key is missing, or a condition does not hold."""

    changed: bool


class Sum(Output):
    """The number after an addition."""

    sum: int


async def set_expiry(call: Call, keyspace: KeyspaceName, key: KeyInUrl, query: ExpiryQuery) -> Changed:
    """Let a value expire after `ttl`, or `at` a time.

    A time in the past deletes the key. In a leaderless or multileader keyspace a concurrent delete or put wins.
    """
    space = space_of(call, keyspace, query)
    return Changed(changed=await space.expire(bytes_of(key), query.ttl, at=query.at, only=query.only))


async def remove_expiry(call: Call, keyspace: KeyspaceName, key: KeyInUrl, query: WriteOptions) -> Changed:
    """Remove the expiry of a value."""
    return Changed(changed=await space_of(call, keyspace, query).persist(bytes_of(key)))


async def increment(call: Call, keyspace: KeyspaceName, key: KeyInUrl, query: IncrementQuery) -> Sum:
    """Add to a number.

    A missing key counts as 0. With a leader the value is decimal text. The other modes need `conflicts=crdt`; there it
    is a counter, and concurrent requests at different nodes may return the same sum.
    """
    return Sum(sum=await space_of(call, keyspace, query).increment(bytes_of(key), query.amount, ttl=query.ttl))


ROUTES: Final = (
    Route("PUT", KEYSPACE_PATH + "/expiry/{key}", set_expiry),
    Route("DELETE", KEYSPACE_PATH + "/expiry/{key}", remove_expiry),
    Route("POST", KEYSPACE_PATH + "/increment/{key}", increment),
)
