"""A collection in a keyspace without a leader: plain keys, and indexes that each replica derives from its own rows.

A write is that of one key, so it needs no transaction and no catalog. The catalog only tells queries which indexes they
may ask for. Each index has its own key there, so that no rule for conflicts can lose one beside another.
"""

import re
from asyncio import gather
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from itertools import batched
from typing import Any, Final

from msgspec import structs

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.arguments.times import Ttl
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.values import codecs
from kvstore.client.values.codecs import Codec
from kvstore.client.values.records import KeyspaceInfo, Record
from kvstore.core.errors import CodecError, ConflictError, InvalidRequest, KvError, WrongMode
from kvstore.core.text_format import quoted
from kvstore.indexing.entry_pages import INDEXES, EntryRange
from kvstore.indexing.index_format import ID_BYTES, Index
from kvstore.layers.documents import document_format as form
from kvstore.layers.documents.batches import BATCH_KEYS, depends_on_documents
from kvstore.layers.documents.entries import IndexCatalog
from kvstore.layers.documents.layout import DocumentKey, IndexEntry
from kvstore.layers.documents.search import Entries, Stored

BUILD_S_MAX: Final = 600.0
"""How long `create_index` waits for the replicas."""
CATALOG_ROW: Final = re.compile(INDEXES + rb"[0-9a-f]{%d}\Z" % ID_BYTES)
"""The end of a key that may hold an index."""
_INDEX_CODEC: Final = codecs.typed_json(Index)


class _KeepingCodec[V]:
    """The codec of one call that reads a document and replaces it. It keeps the stored fields that the type lacks."""

    def __init__(self, codec: Codec[V]) -> None:
        self.name = codec.name
        self._codec = codec
        self._read: list[bytes] = []

    def decode(self, data: bytes) -> V:
        document = self._codec.decode(data)
        self._read.append(data)
        return document

    def encode(self, document: V) -> bytes:
        data = self._codec.encode(document)
        siblings = {stored: self._codec.decode(stored) for stored in reversed(self._read)}
        self._read = []

        # A sibling that was chosen keeps its own fields. Otherwise the newest one that has a field decides on it.
        chosen = [stored for stored, old in siblings.items() if old == document] if len(siblings) > 1 else []
        for stored in chosen[:1] or siblings:
            data = form.replacement(stored, siblings[stored], data, self._codec)
        return data


def for_replacement[V](base: Foundation[Any], codec: Codec[V]) -> AsyncDataSpace[V]:
    """Return the documents for one write, which keeps the unknown fields of what is read there before it."""
    return base.decoded(DocumentKey.PREFIX, _KeepingCodec(codec))


def check_replaceable(record: Record[Any], *, replace: bool) -> None:
    """Raise ConflictError if a put would discard a conflict that its caller may never have seen."""
    if record.has_conflict and not replace:
        raise ConflictError(
            f"the document {quoted(record.key)} has {len(record.concurrent)} siblings (concurrent values); nothing was "
            "written: read and resolve them, or put it with the option replace, which overwrites all",
            key=record.key,
            record=record,
        )


def index_in(key: bytes, value: bytes) -> Index | None:
    """Return the index in a row of a catalog, below any prefix; None for other rows."""
    with suppress(CodecError):
        if INDEXES in key and key.endswith(INDEXES + (index := _INDEX_CODEC.decode(value)).id.encode()):
            return index
    return None


class CausalCollection[V]:
    """The documents below the prefix of a space. It has the `Rows` of a search."""

    def __init__(self, base: Foundation[Any], info: KeyspaceInfo, codec: Codec[V]) -> None:
        """Raises InvalidRequest or WrongMode if this space cannot have documents."""
        base.check_plain_call()
        if info.merges:
            raise WrongMode(f"keyspace {info.name!r} holds CRDTs: documents need siblings, lww or a merge function")
        if base.has_session:
            raise InvalidRequest("documents cannot be used in a session: use the client itself")

        self._base = base
        self._info = info
        self._codec = codec
        self.prefix = base.prefix
        self.documents = base.decoded(DocumentKey.PREFIX, codec)

    # ── writes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    async def put(self, key: bytes, document: V, ttl: Ttl | None, *, replace: bool, if_absent: bool = False) -> None:
        """Replace the value of a document, or with `replace` also its siblings that differ. Raises ConflictError."""
        documents = for_replacement(self._base, self._codec)
        if if_absent:
            await documents.put(key, document, if_absent=True, ttl=ttl)
        else:
            await Foundation.overwrite(documents, key, document, ttl, partial(check_replaceable, replace=replace))

    async def put_many(self, documents: Mapping[bytes, V], ttl: Ttl | None, *, replace: bool) -> dict[bytes, KvError]:
        """Return the error of each key whose put has failed or has not begun."""
        failed: dict[bytes, KvError] = {}
        fatal = None
        for keys in batched(documents, BATCH_KEYS, strict=False):  # concurrent calls share their requests
            if fatal is not None:
                failed |= dict.fromkeys(keys, fatal)
                continue

            puts = (self.put(key, documents[key], ttl, replace=replace) for key in keys)
            ended = await gather(*puts, return_exceptions=True)
            for key, error in zip(keys, ended, strict=True):
                if isinstance(error, KvError):
                    failed[key] = error
                    fatal = fatal if depends_on_documents(error) else error
                elif error is not None:
                    raise error
        return failed

    async def clear(self) -> int:
        return await self._base.keys.delete_range(DocumentKey.PREFIX)

    # ── the catalog ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def catalog(self) -> IndexCatalog:
        """Return the indexes. A value that is no index is left out, so that `create_index` replaces it."""
        catalog = {}
        async for record in self._base.keys.scan_records(INDEXES):
            found = index_in(record.key, record.siblings[-1].value)  # equal keys have equal indexes
            if found is not None and record.key == INDEXES + found.id.encode():
                catalog[found.id] = found
        return catalog

    async def create_index(self, new: Index) -> None:
        """Let the replicas that answer build an index, and add it to the catalog unless that has one like it."""
        if new.unique:
            raise WrongMode(
                f"keyspace {self._info.name!r} is {self._info.mode}, where two replicas could each accept the same "
                "value: make the unique value the key of the document, or use a keyspace with a leader"
            )

        same = [index for index in (await self.catalog()).values() if index.has_columns(new.columns)]
        index = max(same, key=lambda each: each.is_paired) if same else _named_by_content(new)
        await self._base.entries(DocumentKey.PREFIX, EntryRange.of_creation(index), 1, BUILD_S_MAX)
        if not same:
            await self._base.put_lasting(INDEXES + index.id.encode(), _INDEX_CODEC.encode(index))

    async def drop_index(self, field: str) -> None:
        for index in (await self.catalog()).values():
            if index.field == field:
                await self._base.keys.delete(INDEXES + index.id.encode())

    # ── the rows of a search ─────────────────────────────────────────────────────────────────────────────────────────

    async def scan(self, start: bytes, end: bytes, limit: int) -> AsyncIterator[tuple[bytes, Stored]]:
        async for record in self._base.keys.scan_records(start=start, end=end, limit=limit):
            yield record.key, _stored(record)

    async def get_many(self, keys: Iterable[bytes]) -> Mapping[bytes, Stored]:
        records = await self._base.keys.read_many(keys)
        return {key: _stored(record) for key, record in records.items() if record.exists}

    async def entries(self, index: Index, start: bytes, end: bytes, limit: int) -> tuple[Entries, Iterable[bytes]]:
        base = IndexEntry.prefix_of(index.id)
        wanted = EntryRange(index, start.removeprefix(base), end.removeprefix(base) if end.startswith(base) else b"")
        listed, unlisted = await self._base.entries(DocumentKey.PREFIX, wanted, limit, self._base.timeout_s)
        return [(base + entry, key) for entry, key in listed], sorted(unlisted)

    async def holders(self, entries: Iterable[bytes]) -> Iterable[bytes]:
        raise WrongMode("a keyspace without a leader has no unique index: drop it")

    async def peek(self, index: Index, start: bytes, end: bytes, limit: int) -> list[bytes]:
        listed, _ = await self.entries(index, start, end, limit)
        return [entry for entry, _ in listed]


def _named_by_content(index: Index) -> Index:
    """Return a finished index with the id that every client gives to it, so that concurrent calls create one."""
    digest = blake2b(codecs.json_form(structs.replace(index, id="")), digest_size=ID_BYTES // 2)
    return structs.replace(index, id=digest.hexdigest(), ready=True)


def _stored(record: Record[bytes]) -> Stored:
    return record if record.has_conflict else record.siblings[-1].value
