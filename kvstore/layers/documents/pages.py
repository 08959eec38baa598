"""A page of documents, and the text of its cursor (pure).

A cursor is the position (`query.py`) of a page's last document, with a checksum that also covers the order. It
names no index and no version, so it stays valid whatever happens to these.

A *seal* behind the position has a checksum of the collection and the conditions. It leaves out the range, whose bounds
may move with the clock. Cursors of 1.0 have no seal. A client of 1.0 takes it for the end of a key, and so continues at
the right document.
"""

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import unquote_to_bytes
from zlib import crc32

from msgspec import msgpack

from kvstore.client.arguments.keys import Key, encode_key_part
from kvstore.client.values.codecs import V
from kvstore.client.values.records import Record
from kvstore.core.errors import InvalidRequest
from kvstore.indexing.index_format import Column
from kvstore.layers.documents.query import Query

_MARK: Final = "~c1."
"""Begins a cursor, which tells it from a key."""
_CURSOR: Final = re.compile(rb"(~|%7[Ee])c1\.")
"""Finds a cursor, also one that a URL has escaped, or that has got quotes."""
_CHECKSUM_BYTES: Final = 4
_SEAL_MARK: Final = b"\0\0\xffquery"


class Page(dict[bytes, V]):
    """The result of `Documents.page`: a `dict` of documents by key, in the order of the query.

    `cursor` is the `after` of the next page, as text that a URL can have unchanged. It is None on the last page.

    Without a leader, `conflicts` has the record of each of these documents whose siblings differ, for `resolve`. The
    page itself has the sibling that matches first.
    """

    cursor: str | None = None
    conflicts: Mapping[bytes, Record[V]] = frozendict()


class Conflicts(Mapping[bytes, Record[V]]):
    """Decodes a record when it is used, so that a sibling which does not fit the type does not fail its page."""

    def __init__(self, records: Mapping[bytes, Record[bytes]], decode: Callable[[bytes, bytes], V]) -> None:
        self._records = records
        self._decode = decode

    def __getitem__(self, key: bytes) -> Record[V]:
        return self._records[key].decoded(partial(self._decode, key), key)

    def __contains__(self, key: object) -> bool:
        return key in self._records

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._records)

    def __len__(self) -> int:
        return len(self._records)

    def __repr__(self) -> str:
        return repr(self._records)


def cursor_of(position: bytes, following: bytes, query: Query, prefix: bytes) -> str:
    """Return the cursor behind a position. No further document of the query has a position before `following`."""
    sealed = position + _seal_of(query, prefix)
    # Only a key that continues the last one with zero bytes precedes the seal. A client of 1.0 would skip it.
    return _text_of(sealed if sealed < following else position, query.order)


def position_of(after: Key, query: Query, prefix: bytes) -> bytes:
    """Return the position of a cursor. In the order of the keys, a key is one, too. Raises InvalidRequest."""
    given = encode_key_part(after)
    if not query.order and not _CURSOR.search(given):
        return given

    position = _position_in(unquote_to_bytes(given), query.order)
    if position is None:
        raise InvalidRequest("after is no cursor of this order: pass the `cursor` of a page with the same order_by")

    seal = _seal_of(query, prefix)
    if not position[:-_CHECKSUM_BYTES].endswith(_SEAL_MARK):
        return position
    if not position.endswith(seal):
        raise InvalidRequest(
            "after is the cursor of another query: pass that of a page with the same prefix and where, or None to begin"
        )
    return position.removesuffix(seal)


def _text_of(position: bytes, order: tuple[Column, ...]) -> str:
    names = ",".join(f"{column.name}:{column.reading}" for column in order)
    checksum = crc32(position, crc32(names.encode())).to_bytes(_CHECKSUM_BYTES)
    return _MARK + urlsafe_b64encode(checksum + position).decode().rstrip("=")


def _position_in(text: bytes, order: tuple[Column, ...]) -> bytes | None:
    with suppress(ValueError):
        position = urlsafe_b64decode(text[len(_MARK) :] + b"==")[_CHECKSUM_BYTES:]
        if _text_of(position, order).encode() == text:
            return position
    return None


def _seal_of(query: Query, prefix: bytes) -> bytes:
    conditions = sorted((each.column.path, each.terms) for each in query.wanted)
    return _SEAL_MARK + crc32(msgpack.encode((prefix, conditions))).to_bytes(_CHECKSUM_BYTES)
