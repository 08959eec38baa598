"""The attempts of `update` that are transactions: in a leaderless keyspace with transactions, and with a leader after
several conflicts. Then they lock the key, so that faster writers cannot starve them.
"""

from asyncio import sleep
from dataclasses import replace
from typing import Final

from kvstore.client.aio.transaction import LOCKS_AFTER_CONFLICTS, AsyncTransaction, begin_attempt, retry_delay_s
from kvstore.client.aio.view import KeyspaceView
from kvstore.client.arguments.keys import Key
from kvstore.client.arguments.options import Acks, AcksLevel, TransactionStrategy
from kvstore.client.arguments.times import Ttl
from kvstore.client.routes.routing import Route
from kvstore.client.transactions.attempt import FIRST_ATTEMPT, Attempt
from kvstore.core.errors import InvalidRequest, TransactionConflict, TransactionExpired

LOCK_AFTER_CONFLICTS: Final = 4
LEASE_S: Final = 1.0
"""It is not renewed, so that a slow client delays others only briefly. Without the lock, the commit still validates."""


class LockedUpdate[V]:
    """Reads and writes one key in transactions, each of which keeps the age of the first."""

    def __init__(self, view: KeyspaceView[V], key: Key, acks: AcksLevel | None, lock_after_conflicts: int = 0) -> None:
        self._lock_after_conflicts = lock_after_conflicts
        self._view = view.with_options(view.options.changed(acks=acks))
        self._key = key
        self._attempt: Attempt | None = None
        self._conflicts = 0

    async def read(self) -> V | None:
        """Begin an attempt: lock the key if it is contested, and return its value."""
        view = self._view
        while True:
            earlier = FIRST_ATTEMPT if self._attempt is None else self._attempt.precedence
            strategy: TransactionStrategy = (
                "optimistic" if self._conflicts < self._lock_after_conflicts else "pessimistic"
            )
            attempt = begin_attempt(view, strategy, "serializable", None, earlier, kind=Attempt, lease_s=LEASE_S)
            attempt.waits_for_majority = view.options.acks in (Acks.MAJORITY, Acks.LEADER)  # as a put would
            self._attempt = attempt

            try:
                return await AsyncTransaction(view, attempt).get_for_update(self._key)
            except TransactionConflict, TransactionExpired:
                await self._pause()

    async def write(self, value: V, ttl: Ttl | None, keep_ttl: bool | None) -> bool:
        """End the attempt. Return whether the value was written; if not, the key has to be read again."""
        assert self._attempt is not None, "the key was read"
        if not self._attempt.is_open:
            # Computing the value took longer than a transaction may last. It stays valid if the key has not changed.
            versions = _versions_read(self._attempt)
            await self.read()
            if _versions_read(self._attempt) != versions:
                self.close()
                return False

        tx = AsyncTransaction(self._view, self._attempt)
        try:
            await tx.update(self._key, lambda _: value, ttl=ttl, keep_ttl=keep_ttl)
            await tx.commit()
        except TransactionConflict, TransactionExpired:
            await self._pause()
            return False
        return True

    async def _pause(self) -> None:
        self._conflicts += 1
        await sleep(retry_delay_s(self._conflicts, self._view.runtime.rng))

    def close(self) -> None:
        """Release the lock, if it is still held."""
        if self._attempt is not None:
            self._attempt.roll_back()


def _versions_read(attempt: Attempt) -> object:
    """The check of a leaderless key is only that of its intent, which may have come and gone."""
    return attempt.read_write_set.checks, [each.versions for each in attempt.leaderless_reads.values()]


def leaderless_update[V](view: KeyspaceView[V], route: Route, key: Key) -> LockedUpdate[V]:
    """Return the attempts of an update in a leaderless keyspace with transactions. Raises InvalidRequest."""
    if view.options.session is not None:
        raise InvalidRequest(
            f"keyspace {route.info.name!r} has transactions, so update is one, and a session has none; nothing was "
            "written: call update outside the session"
        )
    replace(view.options, acks=None).write_mode(route.info)  # refuses a wrong number of replicas before the commit
    return LockedUpdate(view, key, None, LOCKS_AFTER_CONFLICTS)
