"""OwnedKey: an expiring key that belongs to the client that wrote its latest version. Locks and leases build on it.

Each renewal and the deletion are conditional on that version, so they never touch the key of a successor, even if it
has the same value. After a write of unknown outcome, `outcome` shows whether a newer version is the client's own.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.basics.deadlines import Duration
from kvstore.client.basics.omitted import or_omitted
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.transactions import as_layer
from kvstore.client.values.records import Record
from kvstore.clocks.versions import Version
from kvstore.core.errors import (
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    LockLost,
    PreconditionFailed,
    UnknownKeyspace,
)
from kvstore.data_model.typed_values import is_lock

Timeout = Duration | None

log = logging.getLogger("kvstore.client")


def lost_error(name: bytes) -> LockLost:
    return LockLost(
        f"{name!r} expired before it was renewed or released; another holder may have had it since", key=name
    )


def for_release(keys: AsyncDataSpace[bytes], stored: bytes | None) -> AsyncDataSpace[bytes]:
    """Return the keys in which a conditional delete removes this value. That of a lock needs the mark of a layer."""
    return as_layer(keys) if is_lock(stored) else keys


class OwnedKey:
    """Its calls may overlap or be cancelled. `is_unique` means that no other holder ever writes the same value."""

    def __init__(
        self, base: Foundation[Any], name: bytes, value: bytes, ttl_s: float, *, is_unique: bool = False
    ) -> None:
        self._base = base
        self._keys = base.keys
        self._release_keys = for_release(base.keys, value)
        self._name = name
        self._ttl_s = ttl_s
        self._unique_value = value if is_unique else None

        self._writes: set[asyncio.Task[Version]] = set()
        self._unconfirmed: list[KvError] = []
        """The errors of the writes that may have replaced `version`."""
        self._was_restored = False
        """Whether the keyspace was replaced since the latest write. The backup may have had this key."""
        self.value = value
        """What the next renewal writes."""
        self.version: Version | None = None
        """The version that this client has written last; None once that is known to be gone."""
        self.requested_at = -inf
        """The time of the client's clock before the latest confirmed write."""

    async def create(self, timeout: Timeout, *, if_absent: bool = True) -> Version:
        """Write the key for the first time. Raises the errors of `put`."""
        return await self._put(None, timeout, if_absent)

    async def create_again(self, timeout: Timeout) -> None:
        """Write the key after it was lost. Raises LockLost while it is another writer's, and the errors of `put`."""
        try:
            await self.create(timeout)
        except PreconditionFailed as refused:
            is_own_copy = self._was_restored and refused.current.value == self.value
            self._was_restored = False
            if is_own_copy:
                # Waiting for its expiry would leave the key absent for a moment.
                self.version = refused.current.version
            else:
                # An earlier call may have created it, without a response.
                await self._recover_version(None, refused.current, timeout)
            await self.renew(timeout)

    async def renew(self, timeout: Timeout) -> None:
        """Let the ttl start again. Raises LockLost, and the errors of `put`."""
        await self._change(lambda seen: self._put(seen, timeout), timeout)

    async def delete(self, timeout: Timeout) -> None:
        """Raises LockLost, and the errors of `delete`."""
        keys = self._release_keys
        with self._base.renewing():
            await self._change(lambda seen: keys.delete(self._name, if_version=seen, timeout=timeout), timeout)
        self.version = None

    async def clean_up(self) -> None:
        """Delete the key if it is or may be this client's. An outage is awaited for as long as the key may live."""
        timeout = max(self._ttl_s, self._base.timeout_s)
        if self._writes:
            await asyncio.wait(self._writes)

        try:
            if self.version is None and self._unconfirmed:
                await self._recover_version(None, await self._keys.read(self._name, timeout=timeout), timeout)
            await self.delete(timeout)
        except LockLost:
            return
        except KvError as error:
            log.debug("%r was not released and remains until it expires: %s", self._name, error)

    async def _put(self, seen: Version | None, timeout: Timeout, if_absent: bool = False) -> Version:
        """Write in a task, which records the result even if the caller is cancelled."""
        write = asyncio.create_task(self._write(seen, timeout, if_absent))
        self._writes.add(write)
        write.add_done_callback(self._writes.discard)
        self._base.tasks.await_on_close(write)
        return await asyncio.shield(write)

    async def _write(self, seen: Version | None, timeout: Timeout, if_absent: bool) -> Version:
        await self._base.prepare_clean_up(self._release_keys, timeout)

        requested_at = self._base.clock()
        try:
            version = await self._keys.put(
                self._name,
                self.value,
                if_absent=if_absent,
                if_version=or_omitted(seen),
                ttl=self._ttl_s,
                timeout=timeout,
            )
        except KvError as error:
            if error.maybe_applied and "operation" in error.facts:
                self._unconfirmed.append(error)
            raise

        if self.version == seen:  # otherwise this response is late
            self.version = version
            self._unconfirmed = []
            self._was_restored = False
        self.requested_at = max(self.requested_at, requested_at)
        return version

    async def _change(self, change: Callable[[Version], Awaitable[object]], timeout: Timeout) -> None:
        """Run a write that is conditional on `version`, and repeat it if a newer version is this client's, too."""
        while (seen := self.version) is not None:
            try:
                await change(seen)
                return
            except PreconditionFailed as refused:
                await self._recover_version(seen, refused.current, timeout)
            except InvalidRequest as error:
                if not isinstance(error, UnknownKeyspace) and self._base.is_of_present_keyspace(self._name, seen):
                    raise
                self.version = None
                self._was_restored = True
                raise LockLost(f"the keyspace of {self._name!r} was dropped or restored", key=self._name) from error
        raise lost_error(self._name)

    async def _recover_version(self, seen: Version | None, current: Record[bytes], timeout: Timeout) -> None:
        """Replace the outdated version `seen`, unless a concurrent write does so."""
        is_own = await self._has_written(current, timeout)
        if self.version == seen:
            self.version = current.version if is_own else None

    async def _has_written(self, current: Record[bytes], timeout: Timeout) -> bool:
        """Return whether the current record is from a write of this client whose response was lost."""
        if not current.exists or current.version is None:
            return False
        if self._unique_value is not None and current.value == self._unique_value:
            return True

        if self._writes:
            left_s = self._base.deadline(timeout) - self._base.clock()
            _, pending = await asyncio.wait(self._writes, timeout=left_s)
            if pending:
                raise DeadlineExceeded(f"an earlier renewal of {self._name!r} has no response yet")

        for error in self._unconfirmed:
            written = (await self._keys.outcome(error, key=self._name, timeout=timeout)).version
            if written is not None and written.stamp == current.version.stamp:
                return True
        return False
