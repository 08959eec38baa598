"""What a layer needs of a transaction beyond its public methods."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, cast

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.transaction import AsyncTransactionSpace, attempt_of
from kvstore.client.aio.view import view_of
from kvstore.client.values.records import KeyspaceInfo
from kvstore.core.errors import TransactionError
from kvstore.data_model.commands import Command, Kind

# ── settings ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def is_serializable(tx: AsyncTransactionSpace[Any]) -> bool:
    """Return whether the commit validates every read. Otherwise it validates only those for an update."""
    return attempt_of(tx).is_serializable


def takes_locks(tx: AsyncTransactionSpace[Any]) -> bool:
    """Return whether a write may wait for a lock. If the keyspace chooses the strategy, ask after the first read."""
    return not attempt_of(tx).reads_snapshot


async def keyspace_of(tx: AsyncTransactionSpace[Any]) -> KeyspaceInfo:
    """Return the settings of the keyspace. It usually needs no request."""
    view = view_of(tx)
    route = await view.route(view.deadline(None))
    return route.info


async def is_in_keyspace(tx: AsyncTransactionSpace[Any], keyspace_id: int) -> bool:
    """Return whether the keyspace is the one that has had this id. A split keeps a keyspace; a restore replaces it."""
    view = view_of(tx)
    route = await view.route(view.deadline(None))
    return route.has_had_id(keyspace_id)


def snapshot_time(tx: AsyncTransactionSpace[Any]) -> int:
    """Return the cluster's time at the snapshot that the first read has begun, as a timestamp of its hybrid clock."""
    return attempt_of(tx).as_of


# ── writes ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def as_layer[S: AsyncDataSpace[bytes] | AsyncTransactionSpace[bytes]](keys: S) -> S:
    """Return the same keys of a space or a transaction, for writes that may change claimed keys."""
    view = view_of(keys).of_layer()
    if view is view_of(keys):
        return keys
    if isinstance(keys, AsyncTransactionSpace):
        return cast(S, AsyncTransactionSpace(view, attempt_of(keys)))
    return cast(S, AsyncDataSpace(view))


def never_wait(tx: AsyncTransactionSpace[Any]) -> None:
    """Let the commit raise TransactionConflict if another transaction has locked one of its keys."""
    attempt_of(tx).never_waits = True


async def put_until[V](tx: AsyncTransactionSpace[V], key: bytes, value: V, expires: int) -> None:
    """Write a value that expires at a time in milliseconds since 1970 (0: never), in a keyspace with a leader.

    The default ttl of the keyspace does not apply, not even one that this client does not know yet.
    """
    view = view_of(tx)
    deadline = view.deadline(None)
    route = await view.route(deadline)

    stored = view.stored_key(key)
    data = view.encode_checked(value, stored, route)
    await attempt_of(tx).write(route, view.marked(Command(0, Kind.PUT_UNTIL, stored, data, ttl_ms=expires)), deadline)


# ── calls that belong together ───────────────────────────────────────────────────────────────────────────────────────


def undivided(tx: AsyncTransactionSpace[Any]) -> AbstractAsyncContextManager[None]:
    """Return a block for calls that belong together, in a transaction that the application's tasks may share.

    Such blocks run one at a time, and the commit waits for them. So they cannot be nested.
    """
    return attempt_of(tx).block_lock()


@asynccontextmanager
async def all_or_nothing(tx: AsyncTransactionSpace[Any], what: str, refusal: type[Exception]) -> AsyncIterator[None]:
    """Run an `undivided` block that writes. An exception in it fails the transaction, with an error that names `what`.

    The transaction continues only after a `refusal`, which the block must raise before its first write.
    """
    attempt = attempt_of(tx)
    async with undivided(tx):
        try:
            yield
        except refusal:
            raise
        except BaseException:  # the application may catch this, but must not commit a part of the writes
            if attempt.is_open:
                attempt.fail(TransactionError(f"{what} failed, and with it the transaction"))
            raise
