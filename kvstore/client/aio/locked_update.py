"""The attempts of `update` after several conflicts: they lock the key, so that faster writers cannot starve them."""

from asyncio import sleep
from typing import Final, Generic, TypeVar

from kvstore.client.aio.transaction import AsyncTransaction, begin_attempt, retry_delay_s
from kvstore.client.aio.view import KeyspaceView
from kvstore.client.keys import Key
from kvstore.client.options import Acks, Ttl
from kvstore.client.transactions.attempt import FIRST_ATTEMPT, Attempt
from kvstore.core.commands import command_for
from kvstore.core.errors import TransactionConflict, TransactionExpired

V = TypeVar("V")
LOCK_AFTER_CONFLICTS: Final = 4


class _BriefAttempt(Attempt):
    """A client that is slow or was killed delays others only briefly. Without the lock, the commit still validates."""

    lease_s = 1.0


async def _put_until(tx: AsyncTransaction[V], key: Key, value: V, expires: int) -> None:
    stored = tx._stored_key(key)
    deadline = tx._deadline(None)
    route = await tx._route(deadline)
    await tx._write(route, command_for(stored, tx._encode_checked(value, stored, route), expires), deadline)


class LockedUpdate(Generic[V]):
    """Reads and writes one key in pessimistic transactions, each of which keeps the age of the first."""

    def __init__(self, view: KeyspaceView[V], key: Key) -> None:
        self._view = view
        self._key = key
        self._tx: AsyncTransaction[V] | None = None
        self._conflicts = 0

    async def read(self) -> V | None:
        """Begin an attempt: lock the key and return its value."""
        view = self._view
        while True:
            earlier = FIRST_ATTEMPT if self._tx is None else self._tx.precedence
            attempt = begin_attempt(view, "pessimistic", "serializable", None, earlier, _BriefAttempt)
            attempt.waits_for_majority = view._options.acks in (Acks.MAJORITY, Acks.LEADER)  # as a put would
            self._tx = AsyncTransaction(view, view._keyspace, view._prefix, view._codec, attempt)
            try:
                return await self._tx.get_for_update(self._key)
            except (TransactionConflict, TransactionExpired):
                await self._pause()

    async def write(self, value: V, ttl: Ttl | None, keep_ttl: bool) -> bool:
        """End the attempt. Return whether the value was written; if not, the key has to be read again."""
        assert self._tx is not None, "the key was read"
        if not self._tx._attempt.is_open:  # computing the value took longer than a transaction may last
            versions = self._tx._attempt.read_write_set.checks
            await self.read()
            if self._tx._attempt.read_write_set.checks != versions:
                self.close()
                return False
        try:
            row = await self._tx.read_stored(self._key, for_update=True) if keep_ttl else None
            if row is None:
                await self._tx.put(self._key, value, ttl=ttl)
            else:
                await _put_until(self._tx, self._key, value, row.expires)
            await self._tx.commit()
        except (TransactionConflict, TransactionExpired):
            await self._pause()
            return False
        return True

    async def _pause(self) -> None:
        self._conflicts += 1
        await sleep(retry_delay_s(self._conflicts, self._view._runtime.rng))

    def close(self) -> None:
        """Release the lock, if it is still held."""
        if self._tx is not None:
            self._tx._attempt.roll_back()
