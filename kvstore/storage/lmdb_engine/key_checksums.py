"""Key checksums: what format level 7 adds to the data file, because LMDB has no checksums of its own.

    row      key -> key checksum:4  value
    summary  00  -> checksum:4  total:12  end

A value begins with a checksum of its own, which its reader verifies. The key checksum is the CRC-32 of the key and of
that beginning, seeded with the value's length. So a damaged value, which another replica can replace, is told from a
damaged key, after which nobody knows which rows the file should have.

The summary is the first row. The rows before the key `end` have key checksums, and `total` is their sum. A file of an
earlier level has no summary, and gets its checksums from the first row to the last.
"""

from typing import Final, NamedTuple, Self

from zlib_ng.zlib_ng import crc32

from kvstore.storage.checksummed import CHECKSUM_BYTES, verified_body, with_checksum
from kvstore.storage.keys import HISTORY

KEY_CHECKSUM_BYTES: Final = 4
SUMMARY_KEY: Final = b"\0"
AFTER_SUMMARY: Final = SUMMARY_KEY + b"\0"

_TOTAL_BYTES: Final = 12
_HISTORY_TABLE: Final = HISTORY[0]
_HISTORY_HEAD_BYTES: Final = 3


class Summary(NamedTuple):
    total: int = 0
    end: bytes = b""

    def encode(self) -> bytes:
        return with_checksum(self.total.to_bytes(_TOTAL_BYTES, signed=True) + self.end)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Raises Corruption."""
        body = verified_body(row, "the summary of the data file")
        return cls(int.from_bytes(body[:_TOTAL_BYTES], signed=True), body[_TOTAL_BYTES:])


def key_checksum(key: bytes, value: bytes) -> int:
    if key and key[0] == _HISTORY_TABLE and len(value) >= _HISTORY_HEAD_BYTES:
        # A superseded version has flags and its own key before its checksum (`node/leader/rows/row_format.py`).
        checksum_at = _HISTORY_HEAD_BYTES + (value[1] << 8 | value[2])
        return crc32(key + value[: checksum_at + CHECKSUM_BYTES], len(value))
    return crc32(key + value[:CHECKSUM_BYTES], len(value))


def has_key_checksum(key: bytes, row: bytes) -> bool:
    """Return whether a stored row begins with the right key checksum."""
    return row.startswith(key_checksum(key, row[KEY_CHECKSUM_BYTES:]).to_bytes(KEY_CHECKSUM_BYTES))
