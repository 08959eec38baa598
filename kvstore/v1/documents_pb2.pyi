from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Collection(_message.Message):
    __slots__ = ("keyspace", "prefix")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    prefix: bytes
    def __init__(self, keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ...) -> None: ...

class GetDocumentRequest(_message.Message):
    __slots__ = ("collection", "key")
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    key: bytes
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., key: _Optional[bytes] = ...) -> None: ...

class GetDocumentReply(_message.Message):
    __slots__ = ("exists", "json", "version", "expires_ms", "siblings")
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    JSON_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    exists: bool
    json: str
    version: str
    expires_ms: int
    siblings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, exists: _Optional[bool] = ..., json: _Optional[str] = ..., version: _Optional[str] = ..., expires_ms: _Optional[int] = ..., siblings: _Optional[_Iterable[str]] = ...) -> None: ...

class PutDocumentRequest(_message.Message):
    __slots__ = ("collection", "key", "json", "if_absent", "if_version", "ttl_ms", "keep_ttl", "replace")
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    JSON_FIELD_NUMBER: _ClassVar[int]
    IF_ABSENT_FIELD_NUMBER: _ClassVar[int]
    IF_VERSION_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    key: bytes
    json: str
    if_absent: bool
    if_version: str
    ttl_ms: int
    keep_ttl: bool
    replace: bool
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., key: _Optional[bytes] = ..., json: _Optional[str] = ..., if_absent: _Optional[bool] = ..., if_version: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., keep_ttl: _Optional[bool] = ..., replace: _Optional[bool] = ...) -> None: ...

class PutDocumentReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DeleteDocumentRequest(_message.Message):
    __slots__ = ("collection", "key", "if_version")
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    IF_VERSION_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    key: bytes
    if_version: str
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., key: _Optional[bytes] = ..., if_version: _Optional[str] = ...) -> None: ...

class DeleteDocumentReply(_message.Message):
    __slots__ = ("deleted",)
    DELETED_FIELD_NUMBER: _ClassVar[int]
    deleted: bool
    def __init__(self, deleted: _Optional[bool] = ...) -> None: ...

class FindDocumentsRequest(_message.Message):
    __slots__ = ("collection", "where", "kinds")
    class KindsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    where: str
    kinds: _containers.ScalarMap[str, str]
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., where: _Optional[str] = ..., kinds: _Optional[_Mapping[str, str]] = ...) -> None: ...

class PageDocumentsRequest(_message.Message):
    __slots__ = ("collection", "where", "kinds", "order_by", "start", "end", "after", "limit")
    class KindsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    ORDER_BY_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    where: str
    kinds: _containers.ScalarMap[str, str]
    order_by: _containers.RepeatedScalarFieldContainer[str]
    start: str
    end: str
    after: str
    limit: int
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., where: _Optional[str] = ..., kinds: _Optional[_Mapping[str, str]] = ..., order_by: _Optional[_Iterable[str]] = ..., start: _Optional[str] = ..., end: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class DocumentsReply(_message.Message):
    __slots__ = ("documents", "cursor")
    DOCUMENTS_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    documents: _containers.RepeatedCompositeFieldContainer[Document]
    cursor: str
    def __init__(self, documents: _Optional[_Iterable[_Union[Document, _Mapping]]] = ..., cursor: _Optional[str] = ...) -> None: ...

class Document(_message.Message):
    __slots__ = ("key", "json", "siblings")
    KEY_FIELD_NUMBER: _ClassVar[int]
    JSON_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    json: str
    siblings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, key: _Optional[bytes] = ..., json: _Optional[str] = ..., siblings: _Optional[_Iterable[str]] = ...) -> None: ...

class CountDocumentsRequest(_message.Message):
    __slots__ = ("collection", "where", "kinds", "order_by", "start", "end")
    class KindsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    ORDER_BY_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    where: str
    kinds: _containers.ScalarMap[str, str]
    order_by: _containers.RepeatedScalarFieldContainer[str]
    start: str
    end: str
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., where: _Optional[str] = ..., kinds: _Optional[_Mapping[str, str]] = ..., order_by: _Optional[_Iterable[str]] = ..., start: _Optional[str] = ..., end: _Optional[str] = ...) -> None: ...

class CountDocumentsReply(_message.Message):
    __slots__ = ("count",)
    COUNT_FIELD_NUMBER: _ClassVar[int]
    count: int
    def __init__(self, count: _Optional[int] = ...) -> None: ...

class CreateIndexRequest(_message.Message):
    __slots__ = ("collection", "fields", "kinds", "defaults", "unique", "rebuild")
    class KindsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_FIELD_NUMBER: _ClassVar[int]
    REBUILD_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    fields: _containers.RepeatedScalarFieldContainer[str]
    kinds: _containers.ScalarMap[str, str]
    defaults: str
    unique: bool
    rebuild: bool
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., fields: _Optional[_Iterable[str]] = ..., kinds: _Optional[_Mapping[str, str]] = ..., defaults: _Optional[str] = ..., unique: _Optional[bool] = ..., rebuild: _Optional[bool] = ...) -> None: ...

class CreateIndexReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DropIndexRequest(_message.Message):
    __slots__ = ("collection", "fields")
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    fields: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ..., fields: _Optional[_Iterable[str]] = ...) -> None: ...

class DropIndexReply(_message.Message):
    __slots__ = ("dropped",)
    DROPPED_FIELD_NUMBER: _ClassVar[int]
    dropped: bool
    def __init__(self, dropped: _Optional[bool] = ...) -> None: ...

class ListIndexesRequest(_message.Message):
    __slots__ = ("collection",)
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    collection: Collection
    def __init__(self, collection: _Optional[_Union[Collection, _Mapping]] = ...) -> None: ...

class ListIndexesReply(_message.Message):
    __slots__ = ("indexes",)
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    indexes: _containers.RepeatedCompositeFieldContainer[DocumentIndex]
    def __init__(self, indexes: _Optional[_Iterable[_Union[DocumentIndex, _Mapping]]] = ...) -> None: ...

class DocumentIndex(_message.Message):
    __slots__ = ("fields", "kinds", "defaults", "unique", "ready")
    class KindsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.RepeatedScalarFieldContainer[str]
    kinds: _containers.ScalarMap[str, str]
    defaults: str
    unique: bool
    ready: bool
    def __init__(self, fields: _Optional[_Iterable[str]] = ..., kinds: _Optional[_Mapping[str, str]] = ..., defaults: _Optional[str] = ..., unique: _Optional[bool] = ..., ready: _Optional[bool] = ...) -> None: ...

class ListCollectionsRequest(_message.Message):
    __slots__ = ("keyspace", "prefix")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    prefix: bytes
    def __init__(self, keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ...) -> None: ...

class ListCollectionsReply(_message.Message):
    __slots__ = ("prefixes",)
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    prefixes: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, prefixes: _Optional[_Iterable[bytes]] = ...) -> None: ...
