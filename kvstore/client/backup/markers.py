"""Markers: a running backup keeps a small file in its target, so that a prune spares it and its parent.

NAME.running := Marker, as JSON
"""

from asyncio import Event, create_task, timeout, to_thread
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import msgspec

from kvstore.client.backup.targets import Target
from kvstore.core.errors import BackupError, MissingFile

SUFFIX: Final = ".running"
RENEWAL_S: Final = 60.0
VALID_MS: Final = 15 * 60_000
"""Far longer than the time between renewals, because another machine reads the marker with its own clock."""


class Marker(msgspec.Struct, frozen=True):
    parent: str
    expires_ms: int
    """Since 1970. From then on the backup counts as interrupted."""


def read_marker(target: Target, name: str) -> Marker | None:
    """Return None if the backup has ended since the target was listed. Raises BackupError."""
    try:
        return msgspec.json.decode(target.read(name + SUFFIX), type=Marker)
    except MissingFile:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BackupError(f"{target.describe(name + SUFFIX)} is truncated or damaged: {error}") from error


@asynccontextmanager
async def marked_as_running(target: Target, name: str, parent: str, now_ms: Callable[[], int]) -> AsyncIterator[None]:
    """Keep a marker during the block. Raises BackupError if the first one cannot be written."""
    has_ended = Event()
    is_complete = False

    def write(expires_ms: int) -> None:
        target.write(name + SUFFIX, msgspec.json.encode(Marker(parent, expires_ms)))

    async def renew() -> None:
        while not has_ended.is_set():
            try:
                async with timeout(RENEWAL_S):
                    await has_ended.wait()
            except TimeoutError:
                with suppress(BackupError):
                    await to_thread(write, now_ms() + VALID_MS)

    def end() -> None:
        if is_complete or name not in target.names():
            target.remove(name + SUFFIX)
        else:
            write(expires_ms=0)  # the next prune removes the files

    await to_thread(write, now_ms() + VALID_MS)
    renewing = create_task(renew())
    try:
        yield
        is_complete = True
    finally:
        has_ended.set()
        await renewing
        with suppress(BackupError):  # the marker expires by itself
            await to_thread(end)
