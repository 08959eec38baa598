from kvstore.v1 import kv_pb2 as _kv_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SessionGetRequest(_message.Message):
    __slots__ = ("token", "keyspace", "key")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    token: str
    keyspace: str
    key: bytes
    def __init__(self, token: _Optional[str] = ..., keyspace: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class SessionGetReply(_message.Message):
    __slots__ = ("token", "record")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    token: str
    record: _kv_pb2.Record
    def __init__(self, token: _Optional[str] = ..., record: _Optional[_Union[_kv_pb2.Record, _Mapping]] = ...) -> None: ...

class SessionPutRequest(_message.Message):
    __slots__ = ("token", "keyspace", "key", "value", "ttl_ms", "replace")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    token: str
    keyspace: str
    key: bytes
    value: bytes
    ttl_ms: int
    replace: bool
    def __init__(self, token: _Optional[str] = ..., keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., replace: _Optional[bool] = ...) -> None: ...

class SessionDeleteRequest(_message.Message):
    __slots__ = ("token", "keyspace", "key")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    token: str
    keyspace: str
    key: bytes
    def __init__(self, token: _Optional[str] = ..., keyspace: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class SessionWriteReply(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class AcquireLockRequest(_message.Message):
    __slots__ = ("keyspace", "name", "owner", "ttl_ms", "wait_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    name: bytes
    owner: bytes
    ttl_ms: int
    wait_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., name: _Optional[bytes] = ..., owner: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class AcquireLockReply(_message.Message):
    __slots__ = ("fence",)
    FENCE_FIELD_NUMBER: _ClassVar[int]
    fence: int
    def __init__(self, fence: _Optional[int] = ...) -> None: ...

class RenewLockRequest(_message.Message):
    __slots__ = ("keyspace", "name", "owner", "ttl_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    name: bytes
    owner: bytes
    ttl_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., name: _Optional[bytes] = ..., owner: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class RenewLockReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReleaseLockRequest(_message.Message):
    __slots__ = ("keyspace", "name", "owner")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    name: bytes
    owner: bytes
    def __init__(self, keyspace: _Optional[str] = ..., name: _Optional[bytes] = ..., owner: _Optional[bytes] = ...) -> None: ...

class ReleaseLockReply(_message.Message):
    __slots__ = ("was_held",)
    WAS_HELD_FIELD_NUMBER: _ClassVar[int]
    was_held: bool
    def __init__(self, was_held: _Optional[bool] = ...) -> None: ...

class LockHolderRequest(_message.Message):
    __slots__ = ("keyspace", "name")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    name: bytes
    def __init__(self, keyspace: _Optional[str] = ..., name: _Optional[bytes] = ...) -> None: ...

class LockHolderReply(_message.Message):
    __slots__ = ("owner",)
    OWNER_FIELD_NUMBER: _ClassVar[int]
    owner: bytes
    def __init__(self, owner: _Optional[bytes] = ...) -> None: ...

class BeginRequest(_message.Message):
    __slots__ = ("strategy", "isolation", "timeout_ms")
    STRATEGY_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    strategy: str
    isolation: str
    timeout_ms: int
    def __init__(self, strategy: _Optional[str] = ..., isolation: _Optional[str] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class BeginReply(_message.Message):
    __slots__ = ("transaction",)
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    transaction: str
    def __init__(self, transaction: _Optional[str] = ...) -> None: ...

class TransactionGetRequest(_message.Message):
    __slots__ = ("transaction", "keyspace", "key", "for_update")
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FOR_UPDATE_FIELD_NUMBER: _ClassVar[int]
    transaction: str
    keyspace: str
    key: bytes
    for_update: bool
    def __init__(self, transaction: _Optional[str] = ..., keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., for_update: _Optional[bool] = ...) -> None: ...

class TransactionGetReply(_message.Message):
    __slots__ = ("exists", "value", "siblings")
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    exists: bool
    value: bytes
    siblings: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, exists: _Optional[bool] = ..., value: _Optional[bytes] = ..., siblings: _Optional[_Iterable[bytes]] = ...) -> None: ...

class TransactionScanRequest(_message.Message):
    __slots__ = ("transaction", "keyspace", "start", "end", "limit")
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    transaction: str
    keyspace: str
    start: bytes
    end: bytes
    limit: int
    def __init__(self, transaction: _Optional[str] = ..., keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class TransactionScanReply(_message.Message):
    __slots__ = ("pairs", "next")
    PAIRS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    pairs: _containers.RepeatedCompositeFieldContainer[_kv_pb2.Pair]
    next: bytes
    def __init__(self, pairs: _Optional[_Iterable[_Union[_kv_pb2.Pair, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class CommitRequest(_message.Message):
    __slots__ = ("transaction", "puts", "deletes")
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    PUTS_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    transaction: str
    puts: _containers.RepeatedCompositeFieldContainer[_kv_pb2.TransactPut]
    deletes: _containers.RepeatedCompositeFieldContainer[_kv_pb2.TransactDelete]
    def __init__(self, transaction: _Optional[str] = ..., puts: _Optional[_Iterable[_Union[_kv_pb2.TransactPut, _Mapping]]] = ..., deletes: _Optional[_Iterable[_Union[_kv_pb2.TransactDelete, _Mapping]]] = ...) -> None: ...

class CommitReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RollbackRequest(_message.Message):
    __slots__ = ("transaction",)
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    transaction: str
    def __init__(self, transaction: _Optional[str] = ...) -> None: ...

class RollbackReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
