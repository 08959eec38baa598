"""Deletes a range of keys with scans and ordinary deletes.

So no log entry takes longer than a batch, and locks, rights, watches, histories and backups need no rules of their own.
"""

from typing import TYPE_CHECKING, Final

from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.rpc.scan import Range
from kvstore.core.errors import KvError, WrongMode

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace

STEP_KEYS: Final = 1_000


async def delete_in_steps(space: "AsyncSpace[bytes]", what: Range) -> int:
    """Delete the keys that a scan finds, and return the number of those that still existed. `space` has no prefix."""
    info = await space.info()
    if info.is_leaderless:
        raise WrongMode(
            f"keyspace {info.name!r} is {info.mode}, where a scan may miss keys; nothing was deleted: scan and delete "
            "the keys yourself, or drop the keyspace"
        )
    deleted, keys = 0, []
    try:
        async for key in space.scan(start=what.start, end=what.end, keys_only=True, consistency="linearizable"):
            keys.append(key)
            if len(keys) == STEP_KEYS:
                deleted, keys = deleted + await _delete(space, keys), []
        return deleted + await _delete(space, keys)
    except KvError as error:
        error.facts["deleted"] = deleted
        error.add_note(f"at least {deleted} keys of the range were deleted before this error: delete the range again")
        raise


async def _delete(space: "AsyncSpace[bytes]", keys: list[bytes]) -> int:
    async with space.batch() as batch:
        for key in keys:
            batch.delete(key)
    return sum(version is not None for version in batch.versions.values())


async def delete_atomically(space: "AsyncSpace[bytes]", what: Range) -> int:
    """Delete all keys of the range in one transaction, and return their number. `space` has no prefix."""

    async def delete(tx: AsyncTransaction[bytes]) -> int:
        async for key in tx.scan(start=what.start, end=what.end, keys_only=True):
            await tx.delete(key)
        return tx.writes

    return await space.run_transaction(delete)
