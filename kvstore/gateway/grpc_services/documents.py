"""The service Documents. It translates messages; the layer runs in the caller's client."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.client.basics.omitted import OMITTED
from kvstore.client.values.codecs import json_form
from kvstore.core.errors import InvalidRequest
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.records import encode_record
from kvstore.gateway.grpc_services.sessions import write_once
from kvstore.gateway.http.documents import siblings_in
from kvstore.gateway.http.schema import ITEMS_MAX
from kvstore.layers.documents.json_documents import Expected, JsonDocuments, Where
from kvstore.layers.documents.json_values import exact_json
from kvstore.layers.documents.listing import collections_below
from kvstore.layers.documents.pages import Page
from kvstore.v1 import documents_pb2 as pb

PAGE_DOCUMENTS_DEFAULT: Final = 100


async def get(call: Call, request: pb.GetDocumentRequest) -> pb.GetDocumentReply:
    found = await _documents(call, request.collection).read(request.key)
    record = encode_record(found)
    return pb.GetDocumentReply(
        exists=record.exists,
        json=record.value.decode(),
        version=record.version,
        expires_ms=record.expires_ms,
        siblings=[each.value.decode() for each in record.siblings if found.has_conflict],
    )


async def put(call: Call, request: pb.PutDocumentRequest) -> pb.PutDocumentReply:
    write = _documents(call, request.collection).put(
        request.key,
        request.json.encode(),
        replace=request.replace,
        if_absent=request.if_absent,
        if_version=_expected(request),
        ttl=request.ttl_ms / 1_000 or None,
        keep_ttl=request.keep_ttl if request.HasField("keep_ttl") else None,
    )
    await write_once(write)
    return pb.PutDocumentReply()


async def delete(call: Call, request: pb.DeleteDocumentRequest) -> pb.DeleteDocumentReply:
    deletion = _documents(call, request.collection).delete(request.key, if_version=_expected(request))
    return pb.DeleteDocumentReply(deleted=await write_once(deletion))


async def find(call: Call, request: pb.FindDocumentsRequest) -> pb.DocumentsReply:
    documents = _documents(call, request.collection)
    return _reply(await documents.find(_values(request.where, "where"), kinds=request.kinds))


async def page(call: Call, request: pb.PageDocumentsRequest) -> pb.DocumentsReply:
    if request.limit > ITEMS_MAX:
        raise InvalidRequest(f"limit is at most {ITEMS_MAX}, got {request.limit}: continue with the cursor")

    found = await _documents(call, request.collection).page(
        **_query(request), after=request.after or None, limit=request.limit or PAGE_DOCUMENTS_DEFAULT
    )
    return _reply(found)


async def count(call: Call, request: pb.CountDocumentsRequest) -> pb.CountDocumentsReply:
    return pb.CountDocumentsReply(count=await _documents(call, request.collection).count(**_query(request)))


async def create_index(call: Call, request: pb.CreateIndexRequest) -> pb.CreateIndexReply:
    await _documents(call, request.collection).create_index(
        list(request.fields),
        kinds=request.kinds,
        defaults=_values(request.defaults, "defaults"),
        unique=request.unique,
        rebuild=request.rebuild,
    )
    return pb.CreateIndexReply()


async def drop_index(call: Call, request: pb.DropIndexRequest) -> pb.DropIndexReply:
    return pb.DropIndexReply(dropped=await _documents(call, request.collection).drop_index(list(request.fields)))


async def list_indexes(call: Call, request: pb.ListIndexesRequest) -> pb.ListIndexesReply:
    reply = pb.ListIndexesReply()
    for each in await _documents(call, request.collection).indexes():
        defaults = json_form(each.defaults).decode()
        reply.indexes.add(fields=each.fields, kinds=each.kinds, defaults=defaults, unique=each.unique, ready=each.ready)
    return reply


async def list_collections(call: Call, request: pb.ListCollectionsRequest) -> pb.ListCollectionsReply:
    return pb.ListCollectionsReply(prefixes=await collections_below(call.keyspace(request.keyspace), request.prefix))


def _documents(call: Call, collection: pb.Collection) -> JsonDocuments:
    if not collection.HasField("prefix"):  # the empty prefix is a collection, too
        raise InvalidRequest('collection.prefix is missing: set it, for example to "people/"')
    return JsonDocuments(call.keyspace(collection.keyspace).space(collection.prefix))


def _expected(request: pb.PutDocumentRequest | pb.DeleteDocumentRequest) -> Expected:
    return request.if_version or None if request.HasField("if_version") else OMITTED


def _values(text: str, name: str) -> Where:
    values = exact_json(text or "{}", name)
    if not isinstance(values, dict):
        raise InvalidRequest(f'{name} must be a JSON object, such as {{"status": "open"}}')
    return values


def _query(request: pb.PageDocumentsRequest | pb.CountDocumentsRequest) -> dict[str, Any]:
    return {
        "where": _values(request.where, "where"),
        "kinds": request.kinds,
        "order_by": list(request.order_by) or None,
        "start": exact_json(request.start or "null", "start"),
        "end": exact_json(request.end or "null", "end"),
    }


def _reply(found: Page[bytes]) -> pb.DocumentsReply:
    siblings = siblings_in(found)
    documents = (
        pb.Document(key=key, json=document.decode(), siblings=map(bytes.decode, siblings.get(key, ())))
        for key, document in found.items()
    )
    return pb.DocumentsReply(documents=documents, cursor=found.cursor)


type _Functions = dict[str, Callable[[Call, Any], Awaitable[Message]]]
READS: Final[_Functions] = {
    "Get": get,
    "Find": find,
    "Page": page,
    "Count": count,
    "ListIndexes": list_indexes,
    "ListCollections": list_collections,
}
WRITES: Final[_Functions] = {"Put": put, "Delete": delete, "CreateIndex": create_index, "DropIndex": drop_index}
