"""The backup schedule of a cluster and the results of its runs, as one immutable value (pure).

It is stored as JSON under one key of an ordinary keyspace.
Administrators (`schedule.py`) and nodes (`kvstore/gateway/backups`) change it by compare-and-set. Times are
milliseconds since 1970.
"""

from typing import Final

import msgspec

from kvstore.core.errors import BackupError

KEY: Final = b"schedule"
RETRY_MS_FIRST: Final = 5_000
RETRY_MS_MAX: Final = 10 * 60_000
OVERDUE_MARGIN_MS: Final = 60_000


class Settings(msgspec.Struct, frozen=True):
    target: str
    every_ms: int
    keep_ms: int
    full_every_ms: int
    bytes_per_s: int = 0


class Lease(msgspec.Struct, frozen=True):
    """The claim of the node that takes a backup now."""

    node: str
    began_ms: int
    renewed_ms: int


class Success(msgspec.Struct, frozen=True):
    node: str
    began_ms: int
    ended_ms: int
    backup: str
    warnings: tuple[str, ...] = ()


class Failure(msgspec.Struct, frozen=True):
    node: str
    ended_ms: int
    code: str
    message: str
    count: int = 1
    """The number of runs in a row that have failed."""


class ScheduleState(msgspec.Struct, frozen=True):
    settings: Settings
    origin: int
    """Identifies the cluster. Another one ignores the value, if an import brings it."""
    set_ms: int
    addresses: tuple[str, ...] = ()
    """Of the nodes. A cluster that runs on copies of the data directories has the same origin, but none of these."""
    lease: Lease | None = None
    success: Success | None = None
    failure: Failure | None = None
    """None if the last run has succeeded."""

    def due_ms(self, now_ms: int) -> int:
        """Return when the next run should begin. A time that a wrong clock has put in the future does not delay it."""
        every_ms = self.settings.every_ms
        if self.failure is not None:
            last_ms = self.failure.ended_ms
            pause_ms = min(every_ms, RETRY_MS_MAX, RETRY_MS_FIRST << min(self.failure.count - 1, 16))
            if self.success is not None and self.success.ended_ms == last_ms:  # only the prune has failed
                pause_ms = every_ms
        elif self.success is not None:
            last_ms = self.success.ended_ms
            pause_ms = max(0, self.success.began_ms + every_ms - last_ms)
        else:
            last_ms = self.set_ms
            pause_ms = 0
        return 0 if last_ms > now_ms + OVERDUE_MARGIN_MS else last_ms + pause_ms

    def is_overdue(self, now_ms: int) -> bool:
        """Return whether no backup was completed in two intervals."""
        since_ms = self.set_ms if self.success is None else self.success.ended_ms
        return now_ms - since_ms > 2 * self.settings.every_ms + OVERDUE_MARGIN_MS


def decode_state(data: bytes | None, origin: int) -> ScheduleState | None:
    """Return None without a schedule. Raises BackupError unless it is one of the cluster with this origin."""
    if data is None:
        return None
    try:
        state = msgspec.json.decode(data, type=ScheduleState)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BackupError(f"the backup schedule cannot be read ({error}): set it again") from error
    if state.origin != origin:
        raise BackupError("the backup schedule was copied from another cluster, and is ignored: set one, or remove it")
    return state
