"""DeadNotes: the attempts and the last error of each dead letter of a queue.

A note has a key of its own, because the value of a dead letter is that of its job, which applications read with their
codec. It is written in the transaction that writes its letter.

A plain delete of a letter's key leaves its note. So a worker that adds a note also examines a few others, and deletes
those that have no letter. The place at which this sweep continues is stored, because a worker may run for only one job.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from traceback import format_exception_only
from typing import Final

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.foundation.transactions import never_wait
from kvstore.core.errors import InvalidRequest, KvError, StorageFull
from kvstore.core.text_format import shortened
from kvstore.layers.queues.layout import DEAD, NOTES, SWEPT_TO, Note

ERROR_BYTES_MAX: Final = 1_000
SWEPT_NOTES: Final = 8


def error_text(error: BaseException | str) -> str:
    """Return what a dead letter keeps of an error. Raises InvalidRequest.

    >>> error_text(KeyError("to"))
    "KeyError: 'to'"
    """
    if isinstance(error, BaseException):
        error = "".join(format_exception_only(error, show_group=True)).rstrip()  # also if its `__str__` fails
    if not isinstance(error, str):
        raise InvalidRequest(f"error must be text or an exception, got {type(error).__name__}; nothing was written")
    return shortened(error.encode(errors="backslashreplace").decode(), ERROR_BYTES_MAX)


def parse_note(note: bytes | None) -> tuple[int, str] | tuple[None, None]:
    """Return the attempts and the error."""
    try:
        parsed = msgspec.json.decode(note or b"", type=Note)
    except msgspec.DecodeError:
        return None, None
    return parsed.attempts, parsed.error


def _encode_note(attempts: int, error: str, bytes_max: int) -> bytes | None:
    """Return a note with as much of the error as fits into a value; None if none fits."""
    note = msgspec.json.encode(Note(attempts, error))
    if (excess := len(note) - bytes_max) <= 0:
        return note
    room = len(error.encode()) - excess
    return msgspec.json.encode(Note(attempts, shortened(error, room))) if room >= len("…".encode()) else None


class DeadNotes:
    """Writes and removes the notes below the name of one queue."""

    def __init__(self, keys: AsyncDataSpace[bytes]) -> None:
        self._keys = keys

    async def write(self, attempts: int, error: str, move_job: Callable[[bytes | None], Awaitable[None]]) -> None:
        """Let `move_job` commit a dead letter with its note, or without one (None) if there is no room for that."""
        note = _encode_note(attempts, error, (await self._keys.info()).value_bytes_max)
        try:
            await move_job(note)
        except StorageFull:
            # A keyspace at its quota accepts the letter alone. The job would otherwise block the queue.
            await move_job(None)

        with suppress(KvError):  # the next dead letter sweeps again
            await self._sweep()

    async def _sweep(self) -> None:
        """Delete those of the next notes whose letters are gone."""
        async with self._keys.transaction(strategy="optimistic", level="snapshot") as tx:
            never_wait(tx)
            notes = tx.space(NOTES)
            swept_to = await tx.get(SWEPT_TO)
            start = (swept_to or b"").strip(b'"') + b"\0"
            ids = [each async for each in notes.scan(start=start, limit=SWEPT_NOTES, keys_only=True)]
            if len(ids) == SWEPT_NOTES:
                await tx.put(SWEPT_TO, b'"%s"' % ids[-1])
            elif swept_to is not None:
                await tx.delete(SWEPT_TO)

            letters = await tx.space(DEAD).get_many(ids)
            for job_id in ids:
                if job_id not in letters:
                    await notes.delete(job_id)
