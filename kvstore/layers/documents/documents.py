"""AsyncDocuments: typed JSON values with secondary indexes, for asyncio. `docs/guides/documents.md` has the rules.

This layer maintains documents and their indexes (`layout.py`) with transactions. The nodes only know its claim.
Without a leader, the calls lead to `causal.py` instead.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.transaction import AsyncTransaction, AsyncTransactionSpace
from kvstore.client.arguments.expiry_changes import ExpiryCondition, expire_of
from kvstore.client.arguments.kept_expiry import keeps_expiry
from kvstore.client.arguments.keys import Key, check_replace, encode_key, list_of_keys
from kvstore.client.arguments.options import ConflictResolution
from kvstore.client.arguments.times import Ttl, ttl_ms_of
from kvstore.client.basics.argument_checks import check_limit
from kvstore.client.basics.callers import independent
from kvstore.client.basics.failed_keys import error_of_some
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.transactions import all_or_nothing, as_layer, keyspace_of, undivided
from kvstore.client.values import codecs
from kvstore.client.values.records import Record, Sibling
from kvstore.core.errors import CodecError, InvalidRequest, KeyTooLarge, PreconditionFailed, WrongMode
from kvstore.core.text_format import quoted
from kvstore.data_model.commands import StoredValue
from kvstore.data_model.edits import Expire
from kvstore.indexing.index_format import ID_BYTES, Index, name_of
from kvstore.layers.documents import document_format as form
from kvstore.layers.documents import indexes as document_indexes
from kvstore.layers.documents.batches import run_in_batches
from kvstore.layers.documents.causal import CausalCollection, for_replacement
from kvstore.layers.documents.checks import check_time_zones, check_undeclared_text
from kvstore.layers.documents.claiming import before_write
from kvstore.layers.documents.clearing import clear_in_steps
from kvstore.layers.documents.entries import IndexCatalog, read_catalog, read_documents, update_entries
from kvstore.layers.documents.layout import DocumentKey, key_bytes_below, sorted_bytes_below
from kvstore.layers.documents.pages import Conflicts, Page, cursor_of, position_of
from kvstore.layers.documents.query import Query, sources_for
from kvstore.layers.documents.schema import Schema
from kvstore.layers.documents.search import Match, Rows, TransactionRows, Tx, search

_ANY = object()


class AsyncDocuments[V]:
    """Documents of one type. With a leader, each call is a transaction, or part of one.

    Without a leader, each call has the guarantees of the plain reads and writes there, and so sees no single instant.
    A query matches a document by any of its siblings, applies no resolver, and marks it in `conflicts`. Unique indexes,
    transactions and keyspaces of CRDTs raise WrongMode.

    Prefix and key have at most 426 bytes together. A document has at most 4,000 index entries; above 2,000 it may have
    to be deleted before other values can replace all of them. Whole objects and nested lists are not indexed, so `find`
    and a unique index refuse them. The type cannot be a union, and its annotations must be defined when the program
    runs. Sessions and `as_of` are refused. Every write reads the catalog of indexes, so transactions that are both
    `pessimistic` and `snapshot` write one at a time.
    """

    def __init__(self, space: AsyncDataSpace[bytes] | Tx, kind: type[V]) -> None:
        """`space` has the keys of the collection: in the application's transaction, or outside of any."""
        self._unmarked = Foundation.of(space)
        space = as_layer(space)
        self._base = Foundation.of(space)
        if self._base.reads_the_past:
            raise InvalidRequest("documents cannot be used with as_of: use a view without it")

        self._space = space
        self._codec = codecs.typed_json(kind)
        self._schema = Schema(kind)
        self._kind = kind

    async def get(self, key: Key) -> V | None:
        """Return a document, or None if it does not exist. Siblings raise ConflictError, unless there is a resolver."""
        if causal := await self._causal():
            return await causal.documents.get(encode_key(key))

        data = await self._read(lambda tx: tx.get(DocumentKey(encode_key(key)).encode()))
        return None if data is None else self._decode(encode_key(key), data)

    async def read(self, key: Key) -> Record[V]:
        """Return the record of a document, with its version, its expiry and all its siblings."""
        name = encode_key(key)
        if causal := await self._causal():
            return await causal.documents.read(name)

        record = await self._read(lambda tx: tx.read(DocumentKey(name).encode()))
        return record.decoded(partial(self._decode, name), name)

    async def get_many[K: (str, bytes)](self, keys: Iterable[K]) -> dict[K, V]:
        """Return the documents that exist, in the given order. With a leader they are of one instant."""
        names = {key: encode_key(key) for key in list_of_keys(keys)}
        if causal := await self._causal():
            documents = await causal.documents.get_many(names.values())
            return {key: documents[name] for key, name in names.items() if name in documents}

        stored = {name: DocumentKey(name).encode() for name in names.values()}
        found = await self._read(lambda tx: tx.get_many(stored.values()))
        return {key: self._decode(name, found[stored[name]]) for key, name in names.items() if stored[name] in found}

    async def put(
        self, key: Key, document: V, *, replace: bool = False, if_absent: bool = False, ttl: Ttl | None = None
    ) -> None:
        """Write a document and its index entries. Stored fields that the type lacks are kept. Raises DuplicateValue.

        A stored value or sibling that does not fit the type raises CodecError, even with `replace`: delete it first.

        With `if_absent=True` it raises PreconditionFailed if the key has a document, which is in `error.current`. That
        error does not fail a transaction.

        Without a leader, it raises ConflictError if the document has siblings that differ, even with a resolver. They
        are in `error.record`, for `resolve`. `replace=True` overwrites them unseen. `if_absent` needs a leaderless
        keyspace with `transactions=True` there.
        """
        if replace:
            check_replace(if_absent)
        if causal := await self._causal():
            self._check_key(encode_key(key))
            await causal.put(encode_key(key), document, ttl, replace=replace, if_absent=if_absent)
            return

        await self._put(encode_key(key), document, ttl, None if if_absent else _ANY)

    async def put_many[K: (str, bytes)](
        self, items: Mapping[K, V] | Iterable[tuple[K, V]], *, replace: bool = False, ttl: Ttl | None = None
    ) -> None:
        """Write any number of documents as `put` does, with many in each transaction.

        All keys and documents are validated before anything is sent. The writes are independent of each other: if some
        fail, one error is raised, and its `.failed` maps each failed key to its own error. To write all or none, call
        this in a transaction.
        """
        documents = dict(items)
        given = {encode_key(key): key for key in documents}
        encoded = {name: self._encode(name, documents[key]) for name, key in given.items()}
        ttl_ms_of(ttl)

        if isinstance(self._space, AsyncTransactionSpace):
            await self._write(encoded, ttl, _ANY)
            return

        def work(tx: Tx, names: Sequence[bytes]) -> Awaitable[int]:
            return self._replace(tx, {name: encoded[name] for name in names}, ttl, _ANY, False)

        if causal := await self._causal():
            by_name = {name: documents[key] for name, key in given.items()}
            failed = await causal.put_many(by_name, ttl, replace=replace)
        else:
            failed = await run_in_batches(self._space, work, list(encoded), stops_early=False)
        if failed:
            errors = {given[name]: error for name, error in failed.items()}
            raise error_of_some(errors, len(encoded), has_written=len(failed) < len(encoded))

    async def update(
        self,
        key: Key,
        change: Callable[[V | None], V],
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool | None = None,
        resolver: ConflictResolution | None = None,
    ) -> V:
        """Read a document, change it, and `put` the result, in one transaction. Returns the new document.

            await tickets.update("17", lambda ticket: replace(ticket, status="closed"))

        `change` gets None if the key has no document. It may be called several times, so it should have no side
        effects; its exceptions are passed on. If the document expires, the call needs `ttl` or `keep_ttl`, as the
        `update` of a key does.

        Without a leader it is that `update`: siblings need a `resolver`, here or in the space, and the result replaces
        them. Concurrent updates become siblings.
        """
        name = encode_key(key)
        if await self._causal():
            self._check_key(name)
            new: V = await self._for_replacement().update(name, change, ttl=ttl, keep_ttl=keep_ttl, resolver=resolver)
            return new

        async def work(tx: AsyncTransaction[bytes]) -> V:
            with independent():  # as for a plain `update`, `change` may use the client
                return await tx.documents(b"", self._kind).update(name, change, ttl=ttl, keep_ttl=keep_ttl)

        if not isinstance(self._space, AsyncTransactionSpace):
            return await self._plain_space().run_transaction(work)

        while True:  # it repeats only if another task of this transaction has written the document meanwhile
            old, is_kept = await self._read_for_update(name, ttl, keep_ttl)
            document = change(None if old is None else self._decode(name, old))
            with suppress(PreconditionFailed):
                await self._put(name, document, ttl, old, keep_ttl=is_kept)
                return document

    async def resolve(
        self, record: Record[V], document: V | Sibling[V], *, ttl: Ttl | None = None, keep_ttl: bool | None = None
    ) -> None:
        """Replace the siblings of a record by one document, or by one of them, as the `resolve` of a key does.

            found = await orders.find(status="open")
            for record in found.conflicts.values():
                await orders.resolve(record, record.siblings[-1])

        Siblings that were written after the record was read remain. Stored fields that the type lacks come from the
        sibling that equals the document, or else from the newest that has them. Raises WrongMode with a leader.
        """
        if not isinstance(record, Record):
            raise InvalidRequest("resolve takes a record of `read` or of `conflicts`; with a key, use put")
        if not await self._causal():
            raise WrongMode("documents have siblings only without a leader, and outside of transactions: use put")

        documents = self._for_replacement()
        await documents.read(record.key)
        await documents.resolve(record, document, ttl=ttl, keep_ttl=keep_ttl)

    async def delete(self, key: Key) -> bool:
        """Delete a document and its index entries. Returns whether it existed."""
        if causal := await self._causal():
            return await causal.documents.delete(encode_key(key))
        return await self._write({encode_key(key): None}, None, _ANY) > 0

    async def clear(self) -> int:
        """Delete all documents and their index entries, and return the number of documents. The indexes remain.

        It takes many transactions, so readers may see a part of the documents deleted, and one that is created
        meanwhile may remain. An error after the first deletion is OutcomeUnknown (`.facts["deleted"]` documents at
        least are deleted): call it again. In a transaction it deletes all or none, within the limits of that.
        """
        if causal := await self._causal():
            return await causal.clear()
        await self._read(read_catalog)  # a session, or a transaction without a leader, is refused also if it is empty

        def delete(tx: Tx, keys: Sequence[bytes]) -> Awaitable[int]:
            return self._replace(tx, dict.fromkeys(keys), None, _ANY, False)

        if not isinstance(self._space, AsyncTransactionSpace):
            return await clear_in_steps(self._space, delete)

        scan = self._space.scan(DocumentKey.PREFIX, keys_only=True)
        return await self._write({DocumentKey.decode(stored).key: None async for stored in scan}, None, _ANY)

    async def expire(
        self,
        key: Key,
        ttl: Ttl | None = None,
        *,
        at: datetime | float | str | None = None,
        only: ExpiryCondition | None = None,
    ) -> bool:
        """Let a document expire after `ttl`, or `at` a time. Returns False if it does not exist or `only` is not met.

            await sessions.expire("17", "30m")

        The arguments are those of the `expire` of a key, so a time in the past deletes the document.
        """
        return await self._change_expiry(encode_key(key), expire_of(ttl, at, only))

    async def persist(self, key: Key) -> bool:
        """Remove the expiry of a document and of its index entries. Returns whether it had one."""
        return await self._change_expiry(encode_key(key), Expire())

    async def find(self, /, **fields: Any) -> Page[V]:
        """Return the documents that have all these values, by key. With a leader they are of one instant.

        One of the fields needs an index that begins with it. Of several indexes it uses the most selective one. A value
        is that of the field, and passes through its validators and its serializer. One that the field's type
        cannot have raises InvalidRequest.
        """
        self._schema.check_keywords(fields)
        return await self._find(fields)

    async def page(
        self,
        where: dict[str, Any] | None = None,
        *,
        order_by: str | Sequence[str] | None = None,
        start: Any = None,
        end: Any = None,
        after: Key | None = None,
        limit: int = 100,
    ) -> Page[V]:
        """Return the first `limit` documents of a query. With a leader they are of one instant.

            page = await photos.page({"owner": "ann"}, order_by="-taken", limit=20)
            more = await photos.page({"owner": "ann"}, order_by="-taken", limit=20, after=page.cursor)

        `where` has fields and values as for `find`; without it, all documents count. `order_by` is a field or a tuple
        of fields, each with a `-` if it descends. Documents with equal values are in the order of their keys. The first
        of these fields must be at least `start` and less than `end`, also if it descends.

        `after` is the `cursor` of the page before, as text or bytes; without `order_by` it may be a key, too. The
        cursor of another `where` or `order_by` raises InvalidRequest. Only the last page has fewer than `limit`
        documents, and it may have none.

        The query needs an index of one or more fields of `where`, followed by those of `order_by`. Otherwise it raises
        InvalidRequest, which has the call of `create_index`. If the index has all fields, the cost does not grow with
        the collection.
        """
        query = self._schema.query(where, order_by, start, end)
        check_limit(limit, may_be_zero=True)
        low = b"" if after is None else position_of(after, query, self._base.prefix) + b"\0"

        matches, following = await self._search(query, low, limit, needs_order=True)
        page = self._page_of(matches)
        if following is not None:
            page.cursor = cursor_of(matches[-1].position, following, query, self._base.prefix)
        return page

    async def count(
        self,
        where: dict[str, Any] | None = None,
        *,
        order_by: str | Sequence[str] | None = None,
        start: Any = None,
        end: Any = None,
    ) -> int:
        """Return the number of documents on all pages of a query. With a leader it is that of one instant.

            await photos.count({"owner": "ann"}, order_by="-taken", start=monday)

        It reads these documents, so its cost grows with the result. Without `order_by`, any index of `find` serves.
        """
        matches, _ = await self._search(self._schema.query(where, order_by, start, end), keeps_data=False)
        return len(matches)

    async def create_index(self, field: str | Sequence[str], *, unique: bool = False, rebuild: bool = False) -> None:
        """Index a field or a tuple of fields, also in existing documents, while writers continue.

            await photos.create_index(("owner", "-taken"))

        A `-` in front of a name makes that field descend. A path such as `user.email` names a field of a nested object,
        or of each object in a list. Fields below one list take their values from the same element. With `unique`, no
        two documents may have the same values in all the fields.

        A finished index is left as it is, unless `rebuild` is set, or a release before 1.0 has created it. After an
        error, such as DuplicateValue, call this again or drop the index. If a document would get too many entries, the
        call raises TransactionTooLarge with its key, and removes the new index.

        Without a leader, each replica builds the index in its memory, at this call or at the first query that it gets.
        """
        random_id = self._base.rng.getrandbits(4 * ID_BYTES)
        columns, is_paired = self._schema.index(field)
        new = Index.of(columns, bool(unique), is_paired, random_id, sorted_bytes_below(self._base.prefix))
        if causal := await self._causal():
            await causal.create_index(new)
        else:
            await document_indexes.create_index(self._plain_space(), new, rebuild)

    async def drop_index(self, field: str | Sequence[str]) -> None:
        """Remove the index that `create_index` makes of this argument, if it exists, and then its entries.

        If that is interrupted, the next `create_index` or `drop_index` on this prefix deletes the other entries.
        """
        name = name_of(self._schema.columns(field))
        if causal := await self._causal():
            await causal.drop_index(name)
        else:
            await document_indexes.drop_index(self._plain_space(), name)

    async def _causal(self) -> CausalCollection[V] | None:
        """Return the collection if its keyspace has no leader, and this is no transaction."""
        if isinstance(self._space, AsyncTransactionSpace) or not (info := await self._base.info()).is_leaderless:
            return None
        # Its writes have no mark, so a claim refuses them if a keyspace with a leader has just taken the name.
        return CausalCollection(self._unmarked, info, self._codec)

    def _for_replacement(self) -> AsyncDataSpace[V]:
        return for_replacement(self._unmarked, self._codec)

    def _check_key(self, key: bytes) -> None:
        if len(key) > (limit := key_bytes_below(self._base.prefix)):
            raise KeyTooLarge(f"the key of a document has at most {limit} bytes here, not {len(key)}", key=key)

    def _encode(self, key: bytes, document: V) -> bytes:
        self._check_key(key)
        return self._codec.encode(document)

    def _decode(self, key: bytes, data: bytes) -> V:
        try:
            return self._codec.decode(data)
        except CodecError as error:
            raise codecs.unreadable_value(key, error) from None

    async def _find(self, fields: Mapping[str, Any]) -> Page[V]:
        if not fields:
            raise InvalidRequest("find needs a field that has an index (create_index): to list all documents, use page")

        matches, _ = await self._search(self._schema.query(fields, None, None, None))
        return self._page_of(sorted(matches, key=lambda match: match.key))

    def _page_of(self, matches: list[Match]) -> Page[V]:
        page = Page({key: self._decode(key, data) for _, key, data, _ in matches})
        if conflicts := {key: record for _, key, _, record in matches if record is not None}:
            page.conflicts = Conflicts(conflicts, self._decode)
        return page

    async def _search(
        self,
        query: Query,
        low: bytes = b"",
        limit: int | None = None,
        *,
        needs_order: bool = False,
        keeps_data: bool = True,
    ) -> tuple[list[Match], bytes | None]:
        async def search_in(rows: Rows, catalog: IndexCatalog) -> tuple[list[Match], bytes | None]:
            sources = sources_for(catalog.values(), query, needs_order)
            if limit == 0:
                return [], None

            is_first_page = not low
            if is_first_page:
                await check_undeclared_text(rows, sources[0], query, needs_order)
            matches, following = await search(rows, sources, query, low, limit, keeps_data)
            if is_first_page and not matches:
                await check_time_zones(rows, sources[0], query)
            return matches, following

        async def work(tx: Tx) -> tuple[list[Match], bytes | None]:
            async with undivided(tx):  # it must not see a document without its entries
                return await search_in(TransactionRows(tx), await read_catalog(tx))

        if causal := await self._causal():
            return await search_in(causal, await causal.catalog() if query.wanted or query.order else {})
        return await self._read(work)

    async def _read_for_update(self, key: bytes, ttl: Ttl | None, keep_ttl: bool | None) -> tuple[bytes | None, bool]:
        """Return a stored document, and whether its replacement keeps its expiry."""
        assert isinstance(self._space, AsyncTransactionSpace), "only a transaction keeps what it has read"
        await read_catalog(self._space, for_write=True)  # all writers lock the catalog before their document

        stored = DocumentKey(key).encode()
        row = await self._space.read_stored(stored, for_update=True)
        is_kept = row is not None and keeps_expiry(await keyspace_of(self._space), key, row.expires > 0, ttl, keep_ttl)
        return await self._space.get_for_update(stored), is_kept

    async def _read[T](self, work: Callable[[Tx], Awaitable[T]]) -> T:
        if isinstance(self._space, AsyncTransactionSpace):
            return await work(self._space)
        return await self._space.run_transaction(work, strategy="optimistic", level="snapshot")

    async def _put(self, key: bytes, document: V, ttl: Ttl | None, expected: object, keep_ttl: bool = False) -> None:
        await self._write({key: self._encode(key, document)}, ttl, expected, keep_ttl)

    async def _write(
        self, documents: Mapping[bytes, bytes | None], ttl: Ttl | None, expected: object, keep_ttl: bool = False
    ) -> int:
        if not isinstance(self._space, AsyncTransactionSpace):
            return await self._space.run_transaction(self._replace, documents, ttl, expected, keep_ttl)

        async with all_or_nothing(self._space, "the write of a document", refusal=PreconditionFailed):
            return await self._replace(self._space, documents, ttl, expected, keep_ttl)

    async def _replace(
        self, tx: Tx, documents: Mapping[bytes, bytes | None], ttl: Ttl | None, expected: object, keep_ttl: bool
    ) -> int:
        """Write documents, or delete those whose data is None, with their index entries. Return how many existed.

        Raises PreconditionFailed unless the stored data is `expected`, which may be None or `_ANY`.
        """
        catalog = await read_catalog(tx, for_write=True)
        if any(data is not None for data in documents.values()):
            await before_write(self._base, tx, catalog)

        before = await read_documents(tx, documents)
        for key in documents if expected is not _ANY else ():
            if (before[key].value if key in before else None) != expected:
                current = (await tx.read(DocumentKey(key).encode())).decoded(partial(self._decode, key), key)
                raise PreconditionFailed(
                    f"the document {quoted(key)} exists; nothing was written", key=key, current=current
                )

        if ttl is None:  # the entries follow the default that this client knows, so the document must do so, too
            ttl = (await keyspace_of(tx)).ttl_ms / 1000 or None

        after = {}
        for key, data in documents.items():
            if data is None:
                await tx.delete(DocumentKey(key).encode())
            else:
                if (old := before.get(key)) is not None:
                    data = form.replacement(old.value, self._decode(key, old.value), data, self._codec)
                after[key] = await _put_document(tx, key, data, ttl, keep_ttl)

        await update_entries(tx, catalog.values(), before, after)
        return len(before)

    async def _change_expiry(self, key: bytes, edit: Expire) -> bool:
        if causal := await self._causal():
            return (await causal.documents.edit(key, edit)).changed
        if not isinstance(self._space, AsyncTransactionSpace):
            return await self._space.run_transaction(_edit_expiry, key, edit)

        async with all_or_nothing(self._space, "the change of a document's expiry", refusal=PreconditionFailed):
            return await _edit_expiry(self._space, key, edit)

    def _plain_space(self) -> AsyncDataSpace[bytes]:
        """Return the space for a call that runs its own transactions. Only calls on indexes have no other way."""
        if isinstance(self._space, AsyncTransactionSpace):
            raise InvalidRequest("indexes cannot be created or dropped in a transaction: do it outside")
        return self._space


async def _edit_expiry(tx: Tx, key: bytes, edit: Expire) -> bool:
    """Change the expiry of a document and of its entries. Return whether it has changed."""
    catalog = await read_catalog(tx, for_write=True)
    before = await read_documents(tx, [key])

    result = await tx.edit(DocumentKey(key).encode(), edit)
    if result.changed:
        await update_entries(tx, catalog.values(), before, await read_documents(tx, [key]))
    return result.changed


async def _put_document(tx: Tx, key: bytes, data: bytes, ttl: Ttl | None, keep_ttl: bool) -> StoredValue:
    """Write a document, and return it with the time at which it will expire."""
    stored = DocumentKey(key).encode()
    if keep_ttl:
        await tx.update(stored, lambda _: data, ttl=ttl, keep_ttl=True)
    else:
        await tx.put(stored, data, ttl=ttl)

    row = await tx.read_stored(stored)
    assert row is not None, "the transaction has just written it"
    return row
