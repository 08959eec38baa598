from kvstore.v1 import kv_pb2 as _kv_pb2
from kvstore.v1 import peer_pb2 as _peer_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SyncMessage(_message.Message):
    __slots__ = ("hello", "welcome", "messages", "refused", "table", "node", "wall_ms", "early_ms")
    class EarlyMsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    HELLO_FIELD_NUMBER: _ClassVar[int]
    WELCOME_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    EARLY_MS_FIELD_NUMBER: _ClassVar[int]
    hello: SyncHello
    welcome: bool
    messages: _containers.RepeatedCompositeFieldContainer[_peer_pb2.Addressed]
    refused: _kv_pb2.Failure
    table: SyncTable
    node: str
    wall_ms: int
    early_ms: _containers.ScalarMap[int, int]
    def __init__(self, hello: _Optional[_Union[SyncHello, _Mapping]] = ..., welcome: _Optional[bool] = ..., messages: _Optional[_Iterable[_Union[_peer_pb2.Addressed, _Mapping]]] = ..., refused: _Optional[_Union[_kv_pb2.Failure, _Mapping]] = ..., table: _Optional[_Union[SyncTable, _Mapping]] = ..., node: _Optional[str] = ..., wall_ms: _Optional[int] = ..., early_ms: _Optional[_Mapping[int, int]] = ...) -> None: ...

class SyncTable(_message.Message):
    __slots__ = ("epoch", "addresses", "partitions", "keyspace_id", "level")
    class AddressesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    addresses: _containers.ScalarMap[str, str]
    partitions: _containers.RepeatedCompositeFieldContainer[SyncReplicas]
    keyspace_id: int
    level: int
    def __init__(self, epoch: _Optional[int] = ..., addresses: _Optional[_Mapping[str, str]] = ..., partitions: _Optional[_Iterable[_Union[SyncReplicas, _Mapping]]] = ..., keyspace_id: _Optional[int] = ..., level: _Optional[int] = ...) -> None: ...

class SyncReplicas(_message.Message):
    __slots__ = ("nodes",)
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class SyncHello(_message.Message):
    __slots__ = ("cluster", "timeline", "keyspace", "name", "prefix", "session", "before", "keyspace_id", "hash_tags", "can_pause", "waiting_writes", "maybe_copied_at", "vectors", "level")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    HASH_TAGS_FIELD_NUMBER: _ClassVar[int]
    CAN_PAUSE_FIELD_NUMBER: _ClassVar[int]
    WAITING_WRITES_FIELD_NUMBER: _ClassVar[int]
    MAYBE_COPIED_AT_FIELD_NUMBER: _ClassVar[int]
    VECTORS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    timeline: int
    keyspace: str
    name: str
    prefix: bytes
    session: int
    before: _containers.RepeatedScalarFieldContainer[int]
    keyspace_id: int
    hash_tags: bool
    can_pause: bool
    waiting_writes: int
    maybe_copied_at: int
    vectors: _containers.RepeatedScalarFieldContainer[bytes]
    level: int
    def __init__(self, cluster: _Optional[str] = ..., timeline: _Optional[int] = ..., keyspace: _Optional[str] = ..., name: _Optional[str] = ..., prefix: _Optional[bytes] = ..., session: _Optional[int] = ..., before: _Optional[_Iterable[int]] = ..., keyspace_id: _Optional[int] = ..., hash_tags: _Optional[bool] = ..., can_pause: _Optional[bool] = ..., waiting_writes: _Optional[int] = ..., maybe_copied_at: _Optional[int] = ..., vectors: _Optional[_Iterable[bytes]] = ..., level: _Optional[int] = ...) -> None: ...
