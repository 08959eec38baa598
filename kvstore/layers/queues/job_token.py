"""JobToken: all that a node must know of a taken job, as a text that the worker keeps.

The key of a job contains the time at which it is due again, so an extension renames it. A worker whose answer was lost
still has the earlier token. So a job is extended only by whole *steps*, and each of its tokens leads to the few keys
that it may have. That needs no further key, which a keyspace at its quota would refuse.

A token is no credential. Its checksum only detects a damaged one, and that of another queue.
"""

import struct
import zlib
from base64 import b64decode, urlsafe_b64encode
from contextlib import suppress
from typing import Final, NamedTuple, Self

from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.core.errors import InvalidRequest
from kvstore.core.text_format import quoted
from kvstore.layers.queues.layout import JOB_ID, JobEntry

STEPS: Final = 8
"""The steps in one visibility timeout. An extension lasts up to one step longer than that timeout."""
_SKEW: Final = 40_503
"""Makes a step no whole number of milliseconds. Steps then miss the key of a job that was requeued and taken again."""
_NUMBERS: Final = struct.Struct(">QIQIQ")
_CHECKSUM_BYTES: Final = 4


class JobToken(NamedTuple):
    """A running job, and the settings of the worker that has taken it. Durations are differences of timestamps."""

    entry: JobEntry
    visibility: int
    attempts: int
    backoff: int

    def text(self, queue: bytes) -> str:
        """Return the token for the queue with this full name."""
        numbers = _NUMBERS.pack(self.entry.due, self.entry.attempts, self.visibility, self.attempts, self.backoff)
        content = numbers + self.entry.id.encode()
        return urlsafe_b64encode(_checksum(queue, content) + content).decode().rstrip("=")

    @classmethod
    def parse(cls, text: str, queue: bytes) -> Self:
        """Raises InvalidRequest."""
        with suppress(ValueError, struct.error):
            data = b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
            checksum, content = data[:_CHECKSUM_BYTES], data[_CHECKSUM_BYTES:]
            due, attempt, visibility, attempts, backoff = _NUMBERS.unpack_from(content)
            job_id = content[_NUMBERS.size :].decode()
            if checksum == _checksum(queue, content) and JOB_ID.fullmatch(job_id) and due + visibility < TIMESTAMP_MAX:
                return cls(JobEntry(due, job_id, attempt, is_running=True), visibility, attempts, backoff)

        raise InvalidRequest(
            f"{quoted(text)} is not the token of a job of this queue; nothing was written: "
            "send the token that came with the job, to the same keyspace and queue"
        )

    def extended_at(self, now: int) -> JobEntry:
        """Return the entry of the job after an extension at this time."""
        missing = max(0, now + self.visibility - self.entry.due)
        steps = -(-missing // self._step)
        return self.entry._replace(due=self.entry.due + steps * self._step)

    def later_entries(self, now: int) -> list[JobEntry]:
        """Return the entries that extensions may have written until now, without those that have long been due."""
        after = max(self.entry.due, now - self.visibility)
        return [self.entry._replace(due=due) for due in range(self.extended_at(now).due, after, -self._step)]

    @property
    def _step(self) -> int:
        return self.visibility // STEPS + _SKEW


def _checksum(queue: bytes, content: bytes) -> bytes:
    return zlib.crc32(queue + content).to_bytes(_CHECKSUM_BYTES)
