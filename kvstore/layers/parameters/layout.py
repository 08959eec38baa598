"""The keys of an array of parameters, below `NAME/` (pure). N is a decimal number.

SETTINGS   layout      the settings (`blocks.py`)
Block      block/N     a range of the array, with the last push of each worker that it includes
LastPush   worker/N    the number of a worker's last push, with its edits; writing this key commits the push
COMMITTED  committed   for each worker, its last committed push; only with delay 0
ADDED      added       for each worker, its last push that all blocks have
"""

from typing import Final

from msgspec import Struct

SETTINGS: Final = b"layout"
COMMITTED: Final = b"committed"
ADDED: Final = b"added"


class Block(Struct, frozen=True):
    number: int

    def encode(self) -> bytes:
        return b"block/%d" % self.number


class LastPush(Struct, frozen=True):
    worker: int

    def encode(self) -> bytes:
        return b"worker/%d" % self.worker
