"""JsonDocuments: a collection for callers that have JSON text and no type, such as the gateways and the commands.

It runs the code of `AsyncDocuments`. A document is stored byte for byte as it was given, and replaces all fields.
"""

from collections.abc import Awaitable, Callable, Mapping
from copy import copy
from dataclasses import replace
from typing import Any, Final, NamedTuple

from msgspec import Struct

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.arguments.kept_expiry import keeps_expiry
from kvstore.client.arguments.keys import Key, check_replace, encode_key
from kvstore.client.arguments.times import Ttl, ttl_ms_of
from kvstore.client.basics.omitted import OMITTED
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.transactions import keyspace_of
from kvstore.client.values.records import Record
from kvstore.clocks.versions import Version
from kvstore.core.errors import CodecError, InvalidRequest, PreconditionFailed
from kvstore.core.text_format import quoted
from kvstore.indexing.index_format import Index, name_of
from kvstore.indexing.index_terms import Reading
from kvstore.layers.documents.causal import CausalCollection, check_replaceable
from kvstore.layers.documents.documents import _ANY, AsyncDocuments
from kvstore.layers.documents.entries import IndexCatalog, read_catalog, read_documents
from kvstore.layers.documents.json_schema import JsonSchema
from kvstore.layers.documents.json_values import JsonText, check_kinds
from kvstore.layers.documents.layout import DocumentKey
from kvstore.layers.documents.pages import Page
from kvstore.layers.documents.schema import Fields
from kvstore.layers.documents.search import Tx, held_bytes_max

HELD_BYTES_MAX: Final = 64 << 20
"""The documents that a query may have in memory, which is that of a node."""
Where = dict[str, Any]
"""Fields and their JSON values. `exact_json` decodes them without rounding."""
Kinds = Mapping[str, str]
"""The kind of some fields (`json_values.KINDS`), where the catalog does not have it."""
Expected = Version | str | None
"""The version that a document must have. None: it must not exist."""


class IndexInfo(Struct):
    """An index. `kinds` has every field, and `defaults` the value of each that a document may lack."""

    name: str
    fields: list[str]
    kinds: dict[str, Reading]
    defaults: dict[str, Any]
    unique: bool
    ready: bool

    @classmethod
    def of(cls, index: Index) -> "IndexInfo":
        kinds = {column.path: column.reading for column in index.columns}
        defaults = {column.path: column.default for column in index.columns if column.default != []}
        return cls(index.field, [column.name for column in index.columns], kinds, defaults, index.unique, index.ready)


class JsonDocuments:
    """The documents below the prefix of a space or a transaction, as JSON text. The calls are those of `Documents`."""

    def __init__(self, space: AsyncDataSpace[bytes] | Tx, *, checks_kinds: bool = True) -> None:
        """Without `checks_kinds` it takes any value in an indexed field, which a copy of stored documents needs."""
        self._texts = _Texts(space, checks_kinds=checks_kinds)

    async def read(self, key: Key) -> Record[bytes]:
        """Return a document with its version and its expiry."""
        return await self._texts.read(encode_key(key))

    async def put(
        self,
        key: Key,
        document: bytes,
        *,
        replace: bool = False,
        if_absent: bool = False,
        if_version: Expected = OMITTED,
        ttl: Ttl | None = None,
        keep_ttl: bool | None = None,
    ) -> None:
        """Write a document and its index entries. Raises InvalidRequest, DuplicateValue or PreconditionFailed.

        With `if_version`, a document that expires needs `ttl` or `keep_ttl`, as for `update`. Siblings that differ
        raise ConflictError, unless the call has `replace` or their version.
        """
        if replace:
            check_replace(if_absent, if_version is not OMITTED)
        if if_absent and if_version is not OMITTED:
            raise InvalidRequest("a write takes one condition: that the document is absent, or that it has a version")
        ttl_ms_of(ttl)
        condition = _Condition(None if if_absent else if_version, keep_ttl, replace)
        await self._texts.write(encode_key(key), document, ttl, condition)

    async def put_many[K: (str, bytes)](self, documents: Mapping[K, bytes], *, ttl: Ttl | None = None) -> None:
        await self._texts.put_many(documents, ttl=ttl)

    async def delete(self, key: Key, *, if_version: Expected = OMITTED) -> bool:
        return await self._texts.write(encode_key(key), None, None, _Condition(if_version, keep_ttl=False))

    async def find(self, where: Where, *, kinds: Kinds | None = None) -> Page[bytes]:
        return await self._ask(kinds, lambda texts: texts.find_where(where))

    async def page(self, where: Where | None = None, *, kinds: Kinds | None = None, **options: Any) -> Page[bytes]:
        """The options are `order_by`, `start`, `end`, `after` and `limit`."""
        return await self._ask(kinds, lambda texts: texts.page(where, **options))

    async def count(self, where: Where | None = None, *, kinds: Kinds | None = None, **options: Any) -> int:
        """The options are `order_by`, `start` and `end`."""
        return await self._ask(kinds, lambda texts: texts.count(where, **options))

    async def indexes(self) -> list[IndexInfo]:
        """Return the indexes in the order of their names."""
        catalog = await self._texts.catalog()
        return sorted(map(IndexInfo.of, catalog.values()), key=lambda index: index.name)

    async def create_index(
        self,
        fields: Fields,
        *,
        kinds: Kinds | None = None,
        defaults: Where | None = None,
        unique: bool = False,
        rebuild: bool = False,
    ) -> None:
        """Create the index that Python makes for a type whose fields have these kinds and defaults."""
        catalog = await self._texts.catalog()
        texts = self._texts.with_schema(JsonSchema(catalog.values(), kinds, defaults))
        await texts.create_index(fields, unique=unique, rebuild=rebuild)

    async def drop_index(self, fields: Fields) -> bool:
        """Remove the indexes of these fields, or with this `name`. Returns whether there was one."""
        name = name_of(JsonSchema((), None).columns(fields))  # a whole name comes out as it went in
        existed = any(index.name == name for index in await self.indexes())
        await self._texts.drop_index(name)
        return existed

    async def _ask[T](self, kinds: Kinds | None, query: Callable[["_Texts"], Awaitable[T]]) -> T:
        async def work(tx: Tx) -> T:
            schema = JsonSchema((await read_catalog(tx)).values(), kinds)
            return await query(_Texts(tx, schema))

        with held_bytes_max.set(HELD_BYTES_MAX):
            if await self._texts.lacks_leader():
                return await query(self._texts.with_schema(JsonSchema((await self._texts.catalog()).values(), kinds)))
            return await self._texts.in_snapshot(work)


class _Condition(NamedTuple):
    version: Expected
    keep_ttl: bool | None
    replace: bool = False

    def check(self, current: Record[bytes]) -> None:
        if self.version is None and current.exists:
            problem = "exists"
        elif isinstance(self.version, Version | str) and not current.exists:
            problem = "does not exist"
        elif isinstance(self.version, Version | str) and str(self.version) != str(current.version):
            problem = "has another version"
        else:
            return
        message = f"the document {quoted(current.key)} {problem}; nothing was written"
        raise PreconditionFailed(message, key=current.key, current=current)


class _Texts(AsyncDocuments[bytes]):
    """Documents whose type is JSON text. A write tests its condition and the kinds in its own transaction."""

    def __init__(
        self, space: AsyncDataSpace[bytes] | Tx, schema: JsonSchema | None = None, *, checks_kinds: bool = True
    ) -> None:
        super().__init__(space, dict)  # type: ignore[arg-type]  # the codec and the schema replace that type
        self._codec = JsonText()
        self._schema = schema or self._schema
        self._checks_kinds = checks_kinds

    def with_schema(self, schema: JsonSchema) -> "_Texts":
        texts = copy(self)
        texts._schema = schema  # noqa: SLF001 - it is of this class
        return texts

    async def lacks_leader(self) -> bool:
        return await self._causal() is not None

    async def catalog(self) -> IndexCatalog:
        causal = await self._causal()
        return await (causal.catalog() if causal else self._read(read_catalog))

    async def in_snapshot[T](self, work: Callable[[Tx], Awaitable[T]]) -> T:
        return await self._read(work)

    async def write(self, key: bytes, document: bytes | None, ttl: Ttl | None, condition: _Condition) -> bool:
        data = None if document is None else self._encode(key, document)
        if causal := await self._causal():
            return await self._write_without_leader(causal, key, data, ttl, condition)
        return bool(await self._write({key: data}, ttl, condition))

    async def _write_without_leader(
        self, causal: CausalCollection[bytes], key: bytes, data: bytes | None, ttl: Ttl | None, condition: _Condition
    ) -> bool:
        """A condition needs what a plain write needs for it: a leaderless keyspace with transactions."""
        documents = causal.documents
        if data is None:
            return await documents.delete(key, if_version=condition.version)

        catalog = await causal.catalog() if self._checks_kinds else {}

        def check(current: Record[bytes]) -> None:
            check_kinds(key, data, current.content, [column for each in catalog.values() for column in each.columns])
            check_replaceable(current, replace=condition.replace or condition.version is not OMITTED)

        if condition.version is OMITTED and not condition.keep_ttl:
            return (await Foundation.overwrite(documents, key, data, ttl, check)).exists

        check(current := await documents.read(key))
        if condition.version is not OMITTED:
            if current.expires is not None and ttl is None and condition.keep_ttl is not False:
                raise InvalidRequest(
                    f"{quoted(key)} expires: a conditional write needs ttl or keep_ttl=false here", key=key
                )
            await documents.put(key, data, if_version=condition.version, ttl=ttl)
        else:
            await documents.resolve(current, data, ttl=ttl, keep_ttl=True)
        return current.exists

    async def find_where(self, where: Where) -> Page[bytes]:
        return await self._find(where)

    def _encode(self, key: bytes, document: bytes) -> bytes:
        try:
            return super()._encode(key, document)
        except CodecError as error:
            raise InvalidRequest(
                f"the document {quoted(key)} is not valid; nothing was written: {error}", key=key
            ) from None

    async def _replace(
        self, tx: Tx, documents: Mapping[bytes, bytes | None], ttl: Ttl | None, expected: object, keep_ttl: bool
    ) -> Any:
        catalog = await read_catalog(tx, for_write=True)
        before = await read_documents(tx, documents)

        if isinstance(expected, _Condition):
            (key,) = documents
            current = replace(await tx.read(DocumentKey(key).encode()), key=key)
            expected.check(current)

            has_read = expected.version is not OMITTED
            if current.exists and (has_read or expected.keep_ttl):
                keep_ttl = keeps_expiry(await keyspace_of(tx), key, current.expires is not None, ttl, expected.keep_ttl)

        columns = [column for index in catalog.values() for column in index.columns]
        for key, data in documents.items():
            if data is not None and self._checks_kinds:
                check_kinds(key, data, before[key].value if key in before else None, columns)
        return await super()._replace(tx, documents, ttl, _ANY, keep_ttl)
