"""The keys of a queue, below its name. The value of a job or a dead letter is that of the application.

due/TIME/ID/ATTEMPTS/STATE    JobEntry: a job that a worker may take from TIME on
dead/ID                       DeadEntry: a job that was rejected, or has used up its attempts
dead-notes/ID                 the `Note` of that letter
dead-notes/                   how far the workers have searched for the notes of deleted letters
receipts/HASH                 the job that an idempotency key has added, for an hour (`keyed_put.py`)
due/\\xffturn, due/\\xffgate    never written: idle workers wait for their locks (`idle_line.py`)
"""

import re
from typing import Final, NamedTuple, Self

import msgspec

from kvstore.core.claims import JOBS
from kvstore.core.errors import WrongType
from kvstore.core.text_format import quoted

DUE: Final = JOBS.decode()
DEAD: Final = "dead/"
NOTES: Final = "dead-notes/"
RECEIPTS: Final = "receipts/"
SWEPT_TO: Final = NOTES
"""The key that holds the last id that was examined, as JSON. Without it, a sweep begins at the first note."""
TURN: Final = JOBS + b"\xffturn"
GATE: Final = JOBS + b"\xffgate"

ATTEMPTS_MAX: Final = 999_999
JOB_ID: Final = re.compile("[0-9a-f]+")
_JOB_KEY: Final = re.compile(JOBS + rb"([0-9a-f]{16})/([0-9a-f]+)/(\d{6})/(waiting|running)")
KEY_END: Final = re.compile(rb"(?<=./)(?:%s|(?:dead|dead-notes)/[0-9a-f]+)\Z" % _JOB_KEY.pattern, re.DOTALL)
"""Finds what follows the queue's prefix in the stored key of a job, a dead letter or a note."""


class JobEntry(NamedTuple):
    """What the key of a job says. All keys have the same length, and sort by `due`, a timestamp of the cluster."""

    due: int
    id: str
    attempts: int = 0
    is_running: bool = False

    @property
    def key(self) -> str:
        return f"{DUE}{self.due:016x}/{self.id}/{self.attempts:06}/{'running' if self.is_running else 'waiting'}"

    @classmethod
    def parse(cls, key: bytes) -> Self | None:
        """Return None for a stray key, which a program may have written before the queue had claimed its prefix."""
        parts = _JOB_KEY.fullmatch(key)
        if parts is None:
            return None
        return cls(int(parts[1], 16), parts[2].decode(), int(parts[3]), parts[4] == b"running")


class DeadEntry(NamedTuple):
    """The keys of a dead letter."""

    id: str

    @property
    def key(self) -> str:
        return DEAD + self.id

    @property
    def note_key(self) -> str:
        return NOTES + self.id

    @classmethod
    def parse(cls, key: bytes) -> Self:
        """Raises WrongType for another key, which as a job no worker would take."""
        job_id = key[len(DEAD) :].decode(errors="replace")
        if not JOB_ID.fullmatch(job_id):
            raise WrongType(f"the key {quoted(key)} below the queue's name is not a dead letter: delete it")
        return cls(job_id)


class Note(msgspec.Struct):
    """The attempts and the last error of a dead letter. It is JSON, so that a scan with that codec can read it."""

    attempts: int
    error: str
