"""The keys of a collection of documents, below its prefix (pure). `docs/internals/formats.md` describes them.

    DocumentKey  doc/ KEY                a document, as JSON (`document_format.py`)
    IndexEntry   index/ ID TERMS [KEY]   an entry of an index, with the document's key as its value
    CATALOG      indexes                 a JSON object whose values are the indexes (`index_format.py`)
    DROPPED      dropped                 a JSON list of the ids that have left the catalog, while they have entries
    INDEXES      indexes/ ID             without a leader: one index, in place of the three kinds of keys above

TERMS has one term (`index_terms.py`) for each column of the index.
"""

from typing import ClassVar, Final

from msgspec import Struct

from kvstore.core import claims
from kvstore.core.errors import KeyTooLarge
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.indexing.index_format import HASH_BYTES, ID_BYTES, Index
from kvstore.indexing.paths import Terms

CATALOG: Final = claims.CATALOG
DROPPED: Final = claims.DROPPED


class DocumentKey(Struct, frozen=True):
    PREFIX: ClassVar[bytes] = claims.DOCUMENTS

    key: bytes
    """The key by which the application knows the document."""

    def encode(self) -> bytes:
        return self.PREFIX + self.key

    @classmethod
    def decode(cls, stored: bytes) -> "DocumentKey":
        return cls(stored.removeprefix(cls.PREFIX))


class IndexEntry(Struct, frozen=True):
    PREFIX: ClassVar[bytes] = claims.ENTRIES

    index: Index
    terms: Terms
    key: bytes = b""
    """The key of the document. A unique entry has none, so that all documents with these terms meet in it."""

    def encode(self) -> bytes:
        return self.prefix_of(self.index.id) + self.index.entry_name(self.terms, self.key)

    @classmethod
    def prefix_of(cls, index_id: str) -> bytes:
        """Return what all entries of one index begin with."""
        return cls.PREFIX + index_id.encode()


def sorted_bytes_below(prefix: bytes) -> int:
    """Return the `sorted_bytes` of a new index in a collection: with them, an entry that is cut just fits a key."""
    return KEY_BYTES_MAX - len(prefix) - len(IndexEntry.PREFIX) - ID_BYTES - HASH_BYTES


def key_bytes_below(prefix: bytes) -> int:
    """Return the size of the longest key of a document in a collection. Raises KeyTooLarge for too long a prefix."""
    # The entries of a document in a hashed index are never cut.
    both = KEY_BYTES_MAX - len(IndexEntry.PREFIX) - ID_BYTES - 2 * HASH_BYTES
    if len(prefix) > both:
        raise KeyTooLarge(
            f"the prefix of a collection and the key of a document have at most {both} bytes together, but this prefix "
            f"has {len(prefix)}; nothing was written: choose a shorter one"
        )
    return both - len(prefix)
