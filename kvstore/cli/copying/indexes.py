"""Carries the indexes of documents between a keyspace with a leader and one without.

The two store an index in different rows (`layers/documents/layout.py`), so these rows are not copied. The target
creates its own indexes before it gets the documents. With a leader, it gets these through their collection, which
writes the entries.
"""

import re
from collections.abc import Iterable
from itertools import batched
from typing import Final

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.pairs import Pair
from kvstore.cli.layer_rows import put_documents
from kvstore.client.sync.space import Space
from kvstore.client.values import codecs
from kvstore.client.values.records import Record
from kvstore.core.claims import Claims
from kvstore.core.errors import InvalidRequest
from kvstore.core.text_format import quoted
from kvstore.indexing.index_format import Index
from kvstore.layers.documents import stored_rows
from kvstore.layers.documents.causal import CATALOG_ROW, index_in
from kvstore.layers.documents.layout import CATALOG, DocumentKey

READ_KEYS: Final = 32
"""The keys that are read together because they look like a catalog. Their values may be of any size."""
_DOCUMENT: Final = re.compile(DocumentKey.PREFIX)
_ROW_WITH_LEADER: Final = re.compile(rb"index/|indexes\Z|dropped\Z")
_CATALOG_WITH_LEADER: Final = re.compile(CATALOG + rb"\Z")


class CopiedIndexes:
    """The collections of the source that have indexes. Exactly one of the two keyspaces has a leader."""

    def __init__(self, source: Space[bytes]) -> None:
        """Search the keys of the source. Raises KvError, or CommandRefused if the target cannot have an index."""
        self._source = source
        self._is_to_leader = source.info().is_leaderless
        self._source_row, self._target_row, self._catalog = (
            (CATALOG_ROW, _ROW_WITH_LEADER, CATALOG_ROW)
            if self._is_to_leader
            else (_ROW_WITH_LEADER, CATALOG_ROW, _CATALOG_WITH_LEADER)
        )
        self._wanted: dict[bytes, list[Index]] = {}
        """The indexes of each collection, by its prefix."""
        self._outdated: dict[bytes, None] = {}
        """The collections whose indexes the target may lack."""

        for keys in batched(filter(self._catalog.search, source.scan(keys_only=True)), READ_KEYS, strict=False):
            self.notice(source.read_many(keys).values())

    # ── the indexes ──────────────────────────────────────────────────────────────────────────────────────────────────

    def notice(self, records: Iterable[Record[bytes]]) -> None:
        """Find the catalogs that have changed among records of the source. Raises KvError or CommandRefused."""
        for record in records:
            if (found := self._catalog.search(record.key)) is None:
                continue
            prefix = record.key[: found.start()]
            if prefix in self._wanted or self._indexes_in(record):
                self._read(prefix)

    def _read(self, prefix: bytes) -> None:
        rows = self._source.scan_records(prefix + CATALOG)
        records = (each for each in rows if self._catalog.match(each.key, len(prefix)))
        indexes = [index for record in records for index in self._indexes_in(record) if index.ready or index.was_ready]

        if unique := next((index for index in indexes if index.unique), None):
            raise CommandRefused(
                f"the unique index {unique.field!r} of the collection {quoted(prefix)} needs a keyspace with a leader",
                "choose such a TARGET, or replace that index in SOURCE by one that is not unique, with drop_index and "
                "create_index",
            )
        if indexes != self._wanted.get(prefix):
            self._wanted[prefix] = indexes
            self._outdated[prefix] = None

    def _indexes_in(self, record: Record[bytes]) -> list[Index]:
        if not record.exists:
            return []
        value = record.siblings[-1].value
        if self._is_to_leader:
            return list(filter(None, [index_in(record.key, value)]))
        return list((stored_rows.catalog_in(value) or {}).values())

    def update(self, target: Space[bytes], *, checks_all: bool = False) -> None:
        """Create and drop indexes of the target. `checks_all` also shows whether they still fit. Raises KvError."""
        for prefix in list(self._wanted if checks_all else self._outdated):
            space = target.space(prefix, codec=codecs.raw)
            space._thread.run(stored_rows.set_indexes(space._inner, self._wanted[prefix]))  # noqa: SLF001
            self._outdated.pop(prefix, None)

    def claims_for(self, target: Space[bytes], of_source: Claims) -> Claims:
        """Return the claims that the target must have. A collection has one only with a leader, and makes it itself."""
        own = [each for each in target.claims() if each.layer == "documents" and each.prefix in self._wanted]
        return (*own, *(each for each in of_source if each.layer != "documents"))

    # ── the keys ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def is_of_source(self, key: bytes) -> bool:
        """Return whether the source stores an index under this key, which is of no use in the target."""
        return self._collection_of(key, self._source_row) is not None

    def is_of_target(self, record: Record[bytes]) -> bool:
        """Return whether the target stores an index under the key of a record. Raises CommandRefused if that exists."""
        prefix = self._collection_of(record.key, self._target_row)
        if prefix is not None and record.exists:
            raise CommandRefused(
                f"the collection {quoted(prefix)} needs the key {quoted(record.key)} for its indexes in the new mode",
                "delete or rename that key in SOURCE",
            )
        return prefix is not None

    def _collection_of(self, key: bytes, part: re.Pattern[bytes]) -> bytes | None:
        prefixes = (key[: found.start()] for found in part.finditer(key)) if self._wanted else ()
        return next((prefix for prefix in prefixes if prefix in self._wanted), None)

    # ── the documents ────────────────────────────────────────────────────────────────────────────────────────────────

    def put_documents(self, target: Space[bytes], pairs: list[Pair]) -> list[Pair]:
        """Write the pairs that need entries, and return the others. Raises KvError or CommandRefused."""
        by_key = {pair.key: pair for pair in pairs}
        for prefix, keys in self._documents_among(by_key).items():
            documents = [by_key.pop(key) for key in keys]
            for pair in documents:
                _check_document(prefix, pair)
            put_documents(target, prefix, documents, (), checks_kinds=False)
        return list(by_key.values())

    def delete_documents(self, target: Space[bytes], keys: list[bytes]) -> list[bytes]:
        """Delete the keys that may have entries, and return the others. Raises KvError."""
        deleted: set[bytes] = set()
        for prefix, stored in self._documents_among(keys).items():
            space = target.space(prefix, codec=codecs.raw)
            names = [key.removeprefix(prefix + DocumentKey.PREFIX) for key in stored]
            space._thread.run(stored_rows.delete_in_batches(space._inner, names))  # noqa: SLF001
            deleted.update(stored)
        return [key for key in keys if key not in deleted]

    def _documents_among(self, keys: Iterable[bytes]) -> dict[bytes, list[bytes]]:
        found: dict[bytes, list[bytes]] = {}
        for key in keys if self._is_to_leader else ():
            if (prefix := self._collection_of(key, _DOCUMENT)) is not None:
                found.setdefault(prefix, []).append(key)
        return found


def _check_document(prefix: bytes, pair: Pair) -> None:
    try:
        stored_rows.check_document(prefix, pair.key.removeprefix(prefix + DocumentKey.PREFIX), pair.value)
    except InvalidRequest as error:
        raise CommandRefused(str(error), f"correct or delete the key {quoted(pair.key)} in SOURCE") from None
