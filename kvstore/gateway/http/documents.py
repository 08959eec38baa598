"""Documents, their queries and their indexes. It translates requests; the layer runs in the caller's client."""

from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from itertools import chain
from typing import Annotated, Any, Final

from msgspec import Meta, Raw, field

from kvstore.client.aio.view import view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.basics.omitted import OMITTED
from kvstore.core.errors import InvalidRequest, NotFound
from kvstore.gateway.http.keys import ANY, Conditions, Deleted, Tags, record_headers
from kvstore.gateway.http.routing import Call, Content, Route
from kvstore.gateway.http.schema import (
    ITEMS_MAX,
    KEYSPACE_PATH,
    BytesInUrl,
    Data,
    Duration,
    Input,
    Integer,
    KeyInUrl,
    KeyspaceName,
    Output,
    Timed,
    bytes_of,
    check_result_size,
    data_of,
    space_of,
)
from kvstore.indexing.index_terms import Reading
from kvstore.layers.documents.json_documents import Expected, IndexInfo, JsonDocuments, Where
from kvstore.layers.documents.json_values import exact_json
from kvstore.layers.documents.listing import collections_below
from kvstore.layers.documents.pages import Page
from kvstore.server.http.messages import JSON, Response

CollectionInUrl = Annotated[
    str,
    Meta(
        min_length=1,
        examples=["people"],
        description="The prefix of the collection, percent-encoded. Its last slash may be left out.",
    ),
]
IndexInUrl = Annotated[
    str, Meta(min_length=1, examples=["owner, -taken"], description="The `name` of the index, percent-encoded.")
]
Fields = Annotated[
    str | list[str], Meta(description="A field or several, by name or by path. One with a minus in front descends.")
]
Values = dict[str, Raw]
"""Their text is decoded later, because a `float` would round a decimal."""


class CollectionQuery(Timed):
    exact: Annotated[bool, Meta(title="Add no slash to the prefix of the collection")] = False


class PutDocumentQuery(CollectionQuery):
    replace: Annotated[bool, Meta(title="Without a leader: also overwrite siblings that differ")] = False
    ttl: Duration | None = None
    keep_ttl: Annotated[bool, Meta(title="Whether a document that exists keeps its expiry")] | None = None


class FindDocuments(Input):
    """The values that fields must have. `kinds` is needed only where an error asks for it."""

    where: Values = field(default_factory=dict)
    kinds: dict[str, Reading] = field(default_factory=dict)


class CountDocuments(FindDocuments):
    """A query. The first field of `order_by` must be at least `start` and less than `end`, also if it descends."""

    order_by: Fields | None = None
    start: Raw = field(default_factory=Raw)
    end: Raw = field(default_factory=Raw)


class PageDocuments(CountDocuments):
    """A query as for a count. `after` is the `cursor` of the page before."""

    after: Data | None = None
    limit: Annotated[Integer, Meta(ge=1, le=ITEMS_MAX)] = 100


class NewIndex(Input):
    """An index. A field that `kinds` or `defaults` lacks has those of its other indexes, or else is plain."""

    fields: Fields
    kinds: dict[str, Reading] = field(default_factory=dict)
    defaults: Annotated[Values, Meta(description="The values that count for documents which lack a field.")] = field(
        default_factory=dict
    )
    unique: bool = False
    rebuild: Annotated[bool, Meta(description="Index all documents again.")] = False


class FoundDocument(Output):
    """A document with its key. If it has concurrent values that differ, `siblings` has all, the oldest first."""

    key: Data
    document: Annotated[Raw, Meta(extra_json_schema={"type": "object"})]
    siblings: list[Annotated[Raw, Meta(extra_json_schema={"type": "object"})]] | None = None


class FoundDocuments(Output):
    """Documents in the order of the query. If there is a `cursor`, repeat the request with it as `after`."""

    documents: list[FoundDocument]
    cursor: str | None = None

    @classmethod
    def of(cls, page: Page[bytes]) -> "FoundDocuments":
        siblings = siblings_in(page)
        documents = [
            FoundDocument(key=data_of(key), document=Raw(text), siblings=list(map(Raw, siblings.get(key, ()))) or None)
            for key, text in page.items()
        ]
        return cls(documents=documents, cursor=page.cursor)


def siblings_in(page: Page[bytes]) -> dict[bytes, list[bytes]]:
    """Return the siblings of each document in conflict. Raises RequestTooLarge if the page with them is too large."""
    siblings = {key: [each.value for each in record.siblings] for key, record in page.conflicts.items()}
    check_result_size(sum(map(len, chain(page.values(), *siblings.values()))))
    return siblings


class DocumentCount(Output):
    """The number of documents on all pages of a query."""

    count: int


class Indexes(Output):
    """Indexes in the order of their names."""

    indexes: list[IndexInfo]


class CollectionsQuery(Timed):
    prefix: Annotated[BytesInUrl, Meta(title="Only the collections whose prefix begins so")] = ""


class Collections(Output):
    """The whole prefixes of collections, in their order."""

    prefixes: list[Data]


class DroppedIndex(Output):
    """Whether the index existed."""

    dropped: bool


# ── documents ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def get_document(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, key: KeyInUrl, query: CollectionQuery
) -> Response:
    """Read a document."""
    with _documents(call, keyspace, collection, query) as documents:
        record = await documents.read(bytes_of(key))
    if (document := record.value) is None:  # siblings that differ raise ConflictError
        raise NotFound

    conditions = Conditions.of(call.request)
    conditions.check_match(record)
    if conditions.is_excluded(record):
        return Response(b"", HTTPStatus.NOT_MODIFIED, headers=record_headers(record))
    return Response(document, content_type=JSON, headers=record_headers(record))


async def put_document(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, key: KeyInUrl, query: PutDocumentQuery
) -> None:
    """Write a document and its index entries.

    The body is a JSON object, and replaces all fields. A value that a unique index has for another document is refused
    with 409, and so is a document whose siblings differ, unless the request has `replace`. With `If-Match`, a document
    that expires needs `ttl` or `keep_ttl`.
    """
    expected = _expected(call)
    document = await call.request.read_body()
    with _documents(call, keyspace, collection, query) as documents:
        await documents.put(
            bytes_of(key), document, replace=query.replace, if_version=expected, ttl=query.ttl, keep_ttl=query.keep_ttl
        )


async def delete_document(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, key: KeyInUrl, query: CollectionQuery
) -> Deleted:
    """Delete a document and its index entries."""
    with _documents(call, keyspace, collection, query) as documents:
        return Deleted(deleted=await documents.delete(bytes_of(key), if_version=_expected(call)))


def _expected(call: Call) -> Expected:
    match Conditions.of(call.request):
        case (), ():
            return OMITTED  # type: ignore[no-any-return]
        case (), (tag,) if tag == ANY:
            return None
        case (tag,), () if tag.startswith('"'):
            return tag.strip('"')
    raise InvalidRequest("the write of a document takes If-None-Match: *, or If-Match with one ETag that is not weak")


# ── queries ──────────────────────────────────────────────────────────────────────────────────────────────────────────


async def find_documents(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, query: CollectionQuery, body: FindDocuments
) -> FoundDocuments:
    """Read all documents that have some values.

    One of the fields needs an index that begins with it. The documents are in the order of their keys.
    """
    with _documents(call, keyspace, collection, query) as documents:
        return FoundDocuments.of(await documents.find(_decoded(body.where), kinds=body.kinds))


async def page_documents(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, query: CollectionQuery, body: PageDocuments
) -> FoundDocuments:
    """Read the next documents of a query.

    It needs an index of one or more fields of `where`, followed by those of `order_by`. Without both, it lists all
    documents in the order of their keys.
    """
    after = None if body.after is None else bytes_of(body.after)
    with _documents(call, keyspace, collection, query) as documents:
        page = await documents.page(**_query(body), after=after, limit=int(body.limit))
    return FoundDocuments.of(page)


async def count_documents(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, query: CollectionQuery, body: CountDocuments
) -> DocumentCount:
    """Count the documents of a query."""
    with _documents(call, keyspace, collection, query) as documents:
        return DocumentCount(count=await documents.count(**_query(body)))


def _query(body: CountDocuments) -> dict[str, Any]:
    bounds = _decoded({"start": body.start, "end": body.end})
    return {"where": _decoded(body.where), "kinds": body.kinds, "order_by": body.order_by, **bounds}


def _decoded(values: Values) -> Where:
    return {name: exact_json(bytes(text) or b"null", repr(name)) for name, text in values.items()}


# ── indexes ──────────────────────────────────────────────────────────────────────────────────────────────────────────


async def list_indexes(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, query: CollectionQuery
) -> Indexes:
    """List the indexes of a collection."""
    with _documents(call, keyspace, collection, query) as documents:
        return Indexes(indexes=await documents.indexes())


async def create_index(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, query: CollectionQuery, body: NewIndex
) -> None:
    """Create an index, unless it exists.

    It answers when the existing documents are indexed; `timeout` applies to each step. After an error, repeat the
    request or drop the index.
    """
    await JsonDocuments(_space(call, keyspace, collection, query)).create_index(
        body.fields, kinds=body.kinds, defaults=_decoded(body.defaults), unique=body.unique, rebuild=body.rebuild
    )


async def drop_index(
    call: Call, keyspace: KeyspaceName, collection: CollectionInUrl, index: IndexInUrl, query: CollectionQuery
) -> DroppedIndex:
    """Remove an index and its entries."""
    return DroppedIndex(dropped=await JsonDocuments(_space(call, keyspace, collection, query)).drop_index(index))


# ── collections ──────────────────────────────────────────────────────────────────────────────────────────────────────


async def list_collections(call: Call, keyspace: KeyspaceName, query: CollectionsQuery) -> Collections:
    """List the collections that have indexes.

    In a keyspace without a leader, this scans the keys with the prefix, and so needs the right to read them all.
    """
    space = space_of(call, keyspace, query)
    with view_of(space).time_limit():
        prefixes = await collections_below(space, bytes_of(query.prefix))
    return Collections(prefixes=list(map(data_of, prefixes)))


def _space(call: Call, keyspace: str, collection: str, query: CollectionQuery) -> AsyncSpace[bytes]:
    prefix = collection if query.exact or collection.endswith("/") else f"{collection}/"
    return space_of(call, keyspace, query).space(bytes_of(prefix))


@contextmanager
def _documents(call: Call, keyspace: str, collection: str, query: CollectionQuery) -> Iterator[JsonDocuments]:
    """Yield a collection. All reads and attempts of the block share the request's timeout."""
    space = _space(call, keyspace, collection, query)
    with view_of(space).time_limit():
        yield JsonDocuments(space)


_COLLECTION: Final = KEYSPACE_PATH + "/documents/{collection}"
_DOCUMENT: Final = _COLLECTION + "/keys/{key}"
_CONDITIONS: Final = {"If-Match": Tags, "If-None-Match": Tags}
_OBJECT: Final = {JSON: dict[str, Any]}
ROUTES: Final = (
    Route("GET", KEYSPACE_PATH + "/documents", list_collections),
    Route(
        "GET",
        _DOCUMENT,
        get_document,
        headers=_CONDITIONS,
        returns={
            HTTPStatus.OK: Content("The document. Its version is in ETag.", _OBJECT),
            HTTPStatus.NOT_MODIFIED: Content("The document has a version of If-None-Match."),
        },
    ),
    Route(
        "PUT",
        _DOCUMENT,
        put_document,
        HTTPStatus.NO_CONTENT,
        headers=_CONDITIONS,
        takes=Content("The document.", _OBJECT),
    ),
    Route("DELETE", _DOCUMENT, delete_document, headers=_CONDITIONS),
    Route("POST", _COLLECTION + "/find", find_documents, only_reads=True),
    Route("POST", _COLLECTION + "/page", page_documents, only_reads=True),
    Route("POST", _COLLECTION + "/count", count_documents, only_reads=True),
    Route("GET", _COLLECTION + "/indexes", list_indexes),
    Route("POST", _COLLECTION + "/indexes", create_index, HTTPStatus.NO_CONTENT),
    Route("DELETE", _COLLECTION + "/indexes/{index}", drop_index),
)
