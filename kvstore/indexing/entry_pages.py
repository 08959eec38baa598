"""The request for entries that a replica derives from its own rows.

The request has the index itself, so nodes need no catalog. A page has pairs of an entry and the key of its document,
and says up to which entry it is complete. A replica that is still building the index says `BUILDING` there.
"""

from typing import Final

import msgspec

from kvstore.core.errors import InvalidRequest
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.indexing.index_format import Index

INDEXES: Final = b"indexes/"
"""Below the prefix of a collection, the catalog has each index under this name and its id."""
BUILDING: Final = b"\0"
"""It precedes all entries, because no term begins with this byte."""
UNLISTED: Final = b""
"""Stands for the entries of a document that are unknown: a replica could not derive them, or a quorum may merge
others. Every page has these documents.
"""
RANGE_BYTES_MAX: Final = 16 << 10
COLUMNS_MAX: Final = 64
"""The work for one entry grows with the columns, and a replica derives all entries of a document at once."""


class EntryRange(msgspec.Struct, array_like=True):
    """The entries of an index from `start` to before `end` (empty: no end)."""

    index: Index
    start: bytes
    end: bytes

    @classmethod
    def of_creation(cls, index: Index) -> "EntryRange":
        """Return a range without entries, by which `create_index` lets the replicas build an index."""
        return cls(index, b"", BUILDING)

    @property
    def is_creation(self) -> bool:
        return self.end == BUILDING

    def encode(self) -> bytes:
        return msgspec.msgpack.encode((msgspec.json.encode(self.index), self.start, self.end))

    @classmethod
    def decode(cls, data: bytes) -> "EntryRange":
        """Raises InvalidRequest."""
        if len(data) > RANGE_BYTES_MAX:
            raise InvalidRequest(f"an index has at most {RANGE_BYTES_MAX:,} bytes: give its fields shorter defaults")
        try:
            text, start, end = msgspec.msgpack.decode(data, type=tuple[bytes, bytes, bytes])
            index = msgspec.json.decode(text, type=Index)
        except (ValueError, RecursionError) as error:
            raise InvalidRequest(f"this is no range of an index: {error}") from None

        if index.is_hashed or index.unique or not 0 < index.sorted_bytes <= KEY_BYTES_MAX:
            raise InvalidRequest("a replica derives only an index that has columns, sorts them, and is not unique")
        if len(index.columns) > COLUMNS_MAX:
            raise InvalidRequest(f"an index without a leader has at most {COLUMNS_MAX} fields: index fewer of them")
        return cls(index, start, end)
