"""The rule for errors in all calls of layers that wait: workers, candidates, observers, and locks without a timeout.

They begin again after an outage, and after a restore has replaced their keyspace. An error that needs a change of the
program or of its rights is raised, and so is that of a keyspace that was dropped for good.

A running job is renewed and finished through a restore by the same rule, because the backup may have its key.

Mirrors and leases that register again have no caller to raise an error to. They repeat after all of them.
"""

import asyncio
import logging
from math import inf
from typing import Any, Final

from kvstore.client.basics.deadlines import block_deadline
from kvstore.client.foundation.foundation import Foundation
from kvstore.core.errors import HistoryGone, KvError, LockLost, OperationExpired, TransactionExpired, UnknownKeyspace

RETRY_S: Final = 0.5
RESTORE_GAP_S: Final = 30.0
"""Seconds for which a keyspace may be missing. `restore --drop-first` drops it before it creates the hidden one."""
_OUTDATED: Final = (HistoryGone, LockLost, OperationExpired, TransactionExpired)
"""An attempt has taken too long, because of an outage or a pause of the process. A new one does not depend on it."""

log = logging.getLogger("kvstore.client")


class MissingKeyspace:
    """Decides whether UnknownKeyspace is an outage: a restore may replace the keyspace by one of the same name."""

    def __init__(self, base: Foundation[Any]) -> None:
        self._base = base
        self._missing_since = inf
        """When the keyspace was first found missing, without a restore that fills it."""

    def on_found(self) -> None:
        self._missing_since = inf

    def may_be_restored(self) -> bool:
        if self._base.is_being_replaced:
            self._missing_since = inf
            return True

        now = self._base.clock()
        self._missing_since = min(self._missing_since, now)
        return self._base.has_found_keyspace and now < self._missing_since + RESTORE_GAP_S


class Retries:
    """Decides whether a wait continues after an error. `waiter` names it in the log."""

    def __init__(self, base: Foundation[Any], waiter: str) -> None:
        self._keyspace = MissingKeyspace(base)
        self._clock = base.clock
        self._waiter = waiter
        self.error: KvError | None = None
        """The latest error since the last success."""

    def on_success(self) -> None:
        self.error = None
        self._keyspace.on_found()

    async def pause_after(self, error: KvError, deadline: float = inf) -> None:
        """Sleep until the next attempt, at most until the deadline. Raises the error if no attempt is to follow."""
        now = self._clock()
        if not self._may_pass(error) or now + RETRY_S >= block_deadline.get():
            raise error

        if self.error is None:
            log.warning("%s keeps trying after an error: %s", self._waiter, error)
        self.error = error
        await asyncio.sleep(min(RETRY_S, max(deadline - now, 0)))

    def _may_pass(self, error: KvError) -> bool:
        if isinstance(error, UnknownKeyspace):
            return self._keyspace.may_be_restored()
        return error.retryable or isinstance(error, _OUTDATED)
