from kvstore.v1 import ring_pb2 as _ring_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Acks(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ACKS_UNSPECIFIED: _ClassVar[Acks]
    ACKS_LEADER: _ClassVar[Acks]
    ACKS_MAJORITY: _ClassVar[Acks]
    ACKS_ALL: _ClassVar[Acks]

class Sloppy(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SLOPPY_UNSPECIFIED: _ClassVar[Sloppy]
    SLOPPY_YES: _ClassVar[Sloppy]
    SLOPPY_NO: _ClassVar[Sloppy]

class ReadLevel(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    READ_LEVEL_UNSPECIFIED: _ClassVar[ReadLevel]
    READ_LEVEL_LINEARIZABLE: _ClassVar[ReadLevel]
    READ_LEVEL_LEADER: _ClassVar[ReadLevel]
    READ_LEVEL_FOLLOWER: _ClassVar[ReadLevel]
    READ_LEVEL_SNAPSHOT: _ClassVar[ReadLevel]

class ValueType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VALUE_TYPE_UNSPECIFIED: _ClassVar[ValueType]
    VALUE_TYPE_COUNTER: _ClassVar[ValueType]
    VALUE_TYPE_SET: _ClassVar[ValueType]
    VALUE_TYPE_REGISTER: _ClassVar[ValueType]
    VALUE_TYPE_MULTI_REGISTER: _ClassVar[ValueType]
    VALUE_TYPE_FLAG: _ClassVar[ValueType]
    VALUE_TYPE_MAP: _ClassVar[ValueType]
    VALUE_TYPE_MAXIMUM: _ClassVar[ValueType]
    VALUE_TYPE_MINIMUM: _ClassVar[ValueType]

class Verb(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VERB_UNSPECIFIED: _ClassVar[Verb]
    VERB_ADD: _ClassVar[Verb]
    VERB_REMOVE: _ClassVar[Verb]
    VERB_ASSIGN: _ClassVar[Verb]
ACKS_UNSPECIFIED: Acks
ACKS_LEADER: Acks
ACKS_MAJORITY: Acks
ACKS_ALL: Acks
SLOPPY_UNSPECIFIED: Sloppy
SLOPPY_YES: Sloppy
SLOPPY_NO: Sloppy
READ_LEVEL_UNSPECIFIED: ReadLevel
READ_LEVEL_LINEARIZABLE: ReadLevel
READ_LEVEL_LEADER: ReadLevel
READ_LEVEL_FOLLOWER: ReadLevel
READ_LEVEL_SNAPSHOT: ReadLevel
VALUE_TYPE_UNSPECIFIED: ValueType
VALUE_TYPE_COUNTER: ValueType
VALUE_TYPE_SET: ValueType
VALUE_TYPE_REGISTER: ValueType
VALUE_TYPE_MULTI_REGISTER: ValueType
VALUE_TYPE_FLAG: ValueType
VALUE_TYPE_MAP: ValueType
VALUE_TYPE_MAXIMUM: ValueType
VALUE_TYPE_MINIMUM: ValueType
VERB_UNSPECIFIED: Verb
VERB_ADD: Verb
VERB_REMOVE: Verb
VERB_ASSIGN: Verb

class Receipt(_message.Message):
    __slots__ = ("mode", "group", "partition", "term", "node", "acknowledged", "on_disk", "index", "stamp", "staleness_ms", "by_lease", "sloppy", "siblings", "repaired", "position", "covers_keyspace", "covers_partition", "repaired_nodes", "queued_ms", "answered_by")
    MODE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    ON_DISK_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    BY_LEASE_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    COVERS_KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    COVERS_PARTITION_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_NODES_FIELD_NUMBER: _ClassVar[int]
    QUEUED_MS_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_BY_FIELD_NUMBER: _ClassVar[int]
    mode: str
    group: int
    partition: int
    term: int
    node: str
    acknowledged: int
    on_disk: int
    index: int
    stamp: int
    staleness_ms: int
    by_lease: bool
    sloppy: bool
    siblings: int
    repaired: int
    position: bytes
    covers_keyspace: bool
    covers_partition: bool
    repaired_nodes: _containers.RepeatedScalarFieldContainer[str]
    queued_ms: int
    answered_by: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, mode: _Optional[str] = ..., group: _Optional[int] = ..., partition: _Optional[int] = ..., term: _Optional[int] = ..., node: _Optional[str] = ..., acknowledged: _Optional[int] = ..., on_disk: _Optional[int] = ..., index: _Optional[int] = ..., stamp: _Optional[int] = ..., staleness_ms: _Optional[int] = ..., by_lease: _Optional[bool] = ..., sloppy: _Optional[bool] = ..., siblings: _Optional[int] = ..., repaired: _Optional[int] = ..., position: _Optional[bytes] = ..., covers_keyspace: _Optional[bool] = ..., covers_partition: _Optional[bool] = ..., repaired_nodes: _Optional[_Iterable[str]] = ..., queued_ms: _Optional[int] = ..., answered_by: _Optional[_Iterable[str]] = ...) -> None: ...

class Failure(_message.Message):
    __slots__ = ("code", "message", "definite", "retryable", "facts")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DEFINITE_FIELD_NUMBER: _ClassVar[int]
    RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    FACTS_FIELD_NUMBER: _ClassVar[int]
    code: str
    message: str
    definite: bool
    retryable: bool
    facts: bytes
    def __init__(self, code: _Optional[str] = ..., message: _Optional[str] = ..., definite: _Optional[bool] = ..., retryable: _Optional[bool] = ..., facts: _Optional[bytes] = ...) -> None: ...

class Record(_message.Message):
    __slots__ = ("key", "exists", "value", "version", "written_ms", "siblings", "expires_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_MS_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    exists: bool
    value: bytes
    version: str
    written_ms: int
    siblings: _containers.RepeatedCompositeFieldContainer[Sibling]
    expires_ms: int
    def __init__(self, key: _Optional[bytes] = ..., exists: _Optional[bool] = ..., value: _Optional[bytes] = ..., version: _Optional[str] = ..., written_ms: _Optional[int] = ..., siblings: _Optional[_Iterable[_Union[Sibling, _Mapping]]] = ..., expires_ms: _Optional[int] = ...) -> None: ...

class Sibling(_message.Message):
    __slots__ = ("value", "version", "written_ms", "expires_ms")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    version: str
    written_ms: int
    expires_ms: int
    def __init__(self, value: _Optional[bytes] = ..., version: _Optional[str] = ..., written_ms: _Optional[int] = ..., expires_ms: _Optional[int] = ...) -> None: ...

class OperationId(_message.Message):
    __slots__ = ("client", "sequence")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    client: int
    sequence: int
    def __init__(self, client: _Optional[int] = ..., sequence: _Optional[int] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("keyspace", "key", "level", "max_staleness_ms", "read_quorum", "as_of_version", "as_of_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    AS_OF_VERSION_FIELD_NUMBER: _ClassVar[int]
    AS_OF_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    level: ReadLevel
    max_staleness_ms: int
    read_quorum: int
    as_of_version: str
    as_of_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., level: _Optional[_Union[ReadLevel, str]] = ..., max_staleness_ms: _Optional[int] = ..., read_quorum: _Optional[int] = ..., as_of_version: _Optional[str] = ..., as_of_ms: _Optional[int] = ...) -> None: ...

class GetReply(_message.Message):
    __slots__ = ("record", "receipt")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    record: Record
    receipt: Receipt
    def __init__(self, record: _Optional[_Union[Record, _Mapping]] = ..., receipt: _Optional[_Union[Receipt, _Mapping]] = ...) -> None: ...

class PutRequest(_message.Message):
    __slots__ = ("keyspace", "key", "value", "if_absent", "if_version", "acks", "operation", "context", "write_quorum", "sloppy", "ttl_ms", "isolation", "replace")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    IF_ABSENT_FIELD_NUMBER: _ClassVar[int]
    IF_VERSION_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    value: bytes
    if_absent: bool
    if_version: str
    acks: Acks
    operation: OperationId
    context: str
    write_quorum: int
    sloppy: Sloppy
    ttl_ms: int
    isolation: str
    replace: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., if_absent: _Optional[bool] = ..., if_version: _Optional[str] = ..., acks: _Optional[_Union[Acks, str]] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ..., context: _Optional[str] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[_Union[Sloppy, str]] = ..., ttl_ms: _Optional[int] = ..., isolation: _Optional[str] = ..., replace: _Optional[bool] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("keyspace", "key", "if_version", "acks", "operation", "context", "write_quorum", "sloppy", "isolation")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    IF_VERSION_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    if_version: str
    acks: Acks
    operation: OperationId
    context: str
    write_quorum: int
    sloppy: Sloppy
    isolation: str
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., if_version: _Optional[str] = ..., acks: _Optional[_Union[Acks, str]] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ..., context: _Optional[str] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[_Union[Sloppy, str]] = ..., isolation: _Optional[str] = ...) -> None: ...

class DeleteRangeRequest(_message.Message):
    __slots__ = ("keyspace", "prefix", "start", "end", "everything")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    EVERYTHING_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    prefix: bytes
    start: bytes
    end: bytes
    everything: bool
    def __init__(self, keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., everything: _Optional[bool] = ...) -> None: ...

class DeleteRangeReply(_message.Message):
    __slots__ = ("deleted",)
    DELETED_FIELD_NUMBER: _ClassVar[int]
    deleted: int
    def __init__(self, deleted: _Optional[int] = ...) -> None: ...

class Scalar(_message.Message):
    __slots__ = ("whole", "text", "data", "number", "truth")
    WHOLE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TRUTH_FIELD_NUMBER: _ClassVar[int]
    whole: int
    text: str
    data: bytes
    number: float
    truth: bool
    def __init__(self, whole: _Optional[int] = ..., text: _Optional[str] = ..., data: _Optional[bytes] = ..., number: _Optional[float] = ..., truth: _Optional[bool] = ...) -> None: ...

class UpdateRequest(_message.Message):
    __slots__ = ("keyspace", "key", "type", "verb", "arguments", "path", "acks", "operation", "context", "write_quorum", "sloppy", "keep_ttl")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VERB_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    type: ValueType
    verb: Verb
    arguments: _containers.RepeatedCompositeFieldContainer[Scalar]
    path: _containers.RepeatedScalarFieldContainer[str]
    acks: Acks
    operation: OperationId
    context: str
    write_quorum: int
    sloppy: Sloppy
    keep_ttl: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., type: _Optional[_Union[ValueType, str]] = ..., verb: _Optional[_Union[Verb, str]] = ..., arguments: _Optional[_Iterable[_Union[Scalar, _Mapping]]] = ..., path: _Optional[_Iterable[str]] = ..., acks: _Optional[_Union[Acks, str]] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ..., context: _Optional[str] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[_Union[Sloppy, str]] = ..., keep_ttl: _Optional[bool] = ...) -> None: ...

class WriteReply(_message.Message):
    __slots__ = ("version", "found", "receipt")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    version: str
    found: bool
    receipt: Receipt
    def __init__(self, version: _Optional[str] = ..., found: _Optional[bool] = ..., receipt: _Optional[_Union[Receipt, _Mapping]] = ...) -> None: ...

class IncrementRequest(_message.Message):
    __slots__ = ("keyspace", "key", "amount", "operation", "ttl_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    amount: int
    operation: OperationId
    ttl_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., amount: _Optional[int] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class ExpireRequest(_message.Message):
    __slots__ = ("keyspace", "key", "ttl_ms", "expires_ms", "operation")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    ttl_ms: int
    expires_ms: int
    operation: OperationId
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., expires_ms: _Optional[int] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ...) -> None: ...

class EditReply(_message.Message):
    __slots__ = ("changed", "sum", "receipt")
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    sum: int
    receipt: Receipt
    def __init__(self, changed: _Optional[bool] = ..., sum: _Optional[int] = ..., receipt: _Optional[_Union[Receipt, _Mapping]] = ...) -> None: ...

class GetManyRequest(_message.Message):
    __slots__ = ("keyspace", "keys", "level", "max_staleness_ms", "read_quorum", "as_of_version", "as_of_ms", "reply_bytes_max")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    AS_OF_VERSION_FIELD_NUMBER: _ClassVar[int]
    AS_OF_MS_FIELD_NUMBER: _ClassVar[int]
    REPLY_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    level: ReadLevel
    max_staleness_ms: int
    read_quorum: int
    as_of_version: str
    as_of_ms: int
    reply_bytes_max: int
    def __init__(self, keyspace: _Optional[str] = ..., keys: _Optional[_Iterable[bytes]] = ..., level: _Optional[_Union[ReadLevel, str]] = ..., max_staleness_ms: _Optional[int] = ..., read_quorum: _Optional[int] = ..., as_of_version: _Optional[str] = ..., as_of_ms: _Optional[int] = ..., reply_bytes_max: _Optional[int] = ...) -> None: ...

class GetManyReply(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[Record]
    def __init__(self, records: _Optional[_Iterable[_Union[Record, _Mapping]]] = ...) -> None: ...

class Pair(_message.Message):
    __slots__ = ("key", "value", "context", "ttl_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    context: str
    ttl_ms: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., context: _Optional[str] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class PutManyRequest(_message.Message):
    __slots__ = ("keyspace", "pairs", "acks", "atomic", "write_quorum", "sloppy", "replace")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PAIRS_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    ATOMIC_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    pairs: _containers.RepeatedCompositeFieldContainer[Pair]
    acks: Acks
    atomic: bool
    write_quorum: int
    sloppy: Sloppy
    replace: bool
    def __init__(self, keyspace: _Optional[str] = ..., pairs: _Optional[_Iterable[_Union[Pair, _Mapping]]] = ..., acks: _Optional[_Union[Acks, str]] = ..., atomic: _Optional[bool] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[_Union[Sloppy, str]] = ..., replace: _Optional[bool] = ...) -> None: ...

class PutManyReply(_message.Message):
    __slots__ = ("versions", "failures")
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    versions: _containers.RepeatedScalarFieldContainer[str]
    failures: _containers.RepeatedCompositeFieldContainer[Failure]
    def __init__(self, versions: _Optional[_Iterable[str]] = ..., failures: _Optional[_Iterable[_Union[Failure, _Mapping]]] = ...) -> None: ...

class TransactRequest(_message.Message):
    __slots__ = ("compares", "puts", "deletes", "operation", "isolation")
    COMPARES_FIELD_NUMBER: _ClassVar[int]
    PUTS_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    compares: _containers.RepeatedCompositeFieldContainer[Compare]
    puts: _containers.RepeatedCompositeFieldContainer[TransactPut]
    deletes: _containers.RepeatedCompositeFieldContainer[TransactDelete]
    operation: OperationId
    isolation: str
    def __init__(self, compares: _Optional[_Iterable[_Union[Compare, _Mapping]]] = ..., puts: _Optional[_Iterable[_Union[TransactPut, _Mapping]]] = ..., deletes: _Optional[_Iterable[_Union[TransactDelete, _Mapping]]] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ..., isolation: _Optional[str] = ...) -> None: ...

class Compare(_message.Message):
    __slots__ = ("keyspace", "key", "version")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    version: str
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., version: _Optional[str] = ...) -> None: ...

class TransactPut(_message.Message):
    __slots__ = ("keyspace", "key", "value", "ttl_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    value: bytes
    ttl_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class TransactDelete(_message.Message):
    __slots__ = ("keyspace", "key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class TransactReply(_message.Message):
    __slots__ = ("committed", "version", "committed_ms", "otherwise", "receipt")
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_MS_FIELD_NUMBER: _ClassVar[int]
    OTHERWISE_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    committed: bool
    version: str
    committed_ms: int
    otherwise: Otherwise
    receipt: Receipt
    def __init__(self, committed: _Optional[bool] = ..., version: _Optional[str] = ..., committed_ms: _Optional[int] = ..., otherwise: _Optional[_Union[Otherwise, _Mapping]] = ..., receipt: _Optional[_Union[Receipt, _Mapping]] = ...) -> None: ...

class Otherwise(_message.Message):
    __slots__ = ("keyspace", "record")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    record: Record
    def __init__(self, keyspace: _Optional[str] = ..., record: _Optional[_Union[Record, _Mapping]] = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ("keyspace", "start", "end", "limit", "keys_only", "level", "read_quorum", "as_of_version", "as_of_ms", "prefix", "after", "siblings_only")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    AS_OF_VERSION_FIELD_NUMBER: _ClassVar[int]
    AS_OF_MS_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_ONLY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    start: bytes
    end: bytes
    limit: int
    keys_only: bool
    level: ReadLevel
    read_quorum: int
    as_of_version: str
    as_of_ms: int
    prefix: bytes
    after: bytes
    siblings_only: bool
    def __init__(self, keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., limit: _Optional[int] = ..., keys_only: _Optional[bool] = ..., level: _Optional[_Union[ReadLevel, str]] = ..., read_quorum: _Optional[int] = ..., as_of_version: _Optional[str] = ..., as_of_ms: _Optional[int] = ..., prefix: _Optional[bytes] = ..., after: _Optional[bytes] = ..., siblings_only: _Optional[bool] = ...) -> None: ...

class ScanReply(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[Record]
    def __init__(self, records: _Optional[_Iterable[_Union[Record, _Mapping]]] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("keyspace", "key", "limit")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    limit: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class HistoryReply(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[Record]
    def __init__(self, records: _Optional[_Iterable[_Union[Record, _Mapping]]] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("keyspace", "key", "prefix", "since", "snapshot", "progress_ms", "expirations")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRATIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    prefix: bytes
    since: str
    snapshot: bool
    progress_ms: int
    expirations: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., prefix: _Optional[bytes] = ..., since: _Optional[str] = ..., snapshot: _Optional[bool] = ..., progress_ms: _Optional[int] = ..., expirations: _Optional[bool] = ...) -> None: ...

class WatchReply(_message.Message):
    __slots__ = ("events", "cursor", "behind_ms", "more", "begins_again", "ends_snapshot")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    BEHIND_MS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    BEGINS_AGAIN_FIELD_NUMBER: _ClassVar[int]
    ENDS_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[Event]
    cursor: str
    behind_ms: int
    more: bool
    begins_again: bool
    ends_snapshot: bool
    def __init__(self, events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., cursor: _Optional[str] = ..., behind_ms: _Optional[int] = ..., more: _Optional[bool] = ..., begins_again: _Optional[bool] = ..., ends_snapshot: _Optional[bool] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ("kind", "record", "operation")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        KIND_UNSPECIFIED: _ClassVar[Event.Kind]
        KIND_PUT: _ClassVar[Event.Kind]
        KIND_DELETE: _ClassVar[Event.Kind]
        KIND_CONFLICT: _ClassVar[Event.Kind]
        KIND_SNAPSHOT: _ClassVar[Event.Kind]
        KIND_EXPIRE: _ClassVar[Event.Kind]
    KIND_UNSPECIFIED: Event.Kind
    KIND_PUT: Event.Kind
    KIND_DELETE: Event.Kind
    KIND_CONFLICT: Event.Kind
    KIND_SNAPSHOT: Event.Kind
    KIND_EXPIRE: Event.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    kind: Event.Kind
    record: Record
    operation: OperationId
    def __init__(self, kind: _Optional[_Union[Event.Kind, str]] = ..., record: _Optional[_Union[Record, _Mapping]] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ...) -> None: ...

class OutcomeRequest(_message.Message):
    __slots__ = ("keyspace", "operation", "key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    operation: OperationId
    key: bytes
    def __init__(self, keyspace: _Optional[str] = ..., operation: _Optional[_Union[OperationId, _Mapping]] = ..., key: _Optional[bytes] = ...) -> None: ...

class OutcomeReply(_message.Message):
    __slots__ = ("outcome", "version")
    class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        OUTCOME_UNSPECIFIED: _ClassVar[OutcomeReply.Outcome]
        OUTCOME_WRITTEN: _ClassVar[OutcomeReply.Outcome]
        OUTCOME_REFUSED: _ClassVar[OutcomeReply.Outcome]
        OUTCOME_NOT_SEEN: _ClassVar[OutcomeReply.Outcome]
    OUTCOME_UNSPECIFIED: OutcomeReply.Outcome
    OUTCOME_WRITTEN: OutcomeReply.Outcome
    OUTCOME_REFUSED: OutcomeReply.Outcome
    OUTCOME_NOT_SEEN: OutcomeReply.Outcome
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    outcome: OutcomeReply.Outcome
    version: str
    def __init__(self, outcome: _Optional[_Union[OutcomeReply.Outcome, str]] = ..., version: _Optional[str] = ...) -> None: ...

class SessionRequest(_message.Message):
    __slots__ = ("hello", "calls", "moves")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    MOVES_FIELD_NUMBER: _ClassVar[int]
    hello: SessionHello
    calls: _containers.RepeatedCompositeFieldContainer[Call]
    moves: bool
    def __init__(self, hello: _Optional[_Union[SessionHello, _Mapping]] = ..., calls: _Optional[_Iterable[_Union[Call, _Mapping]]] = ..., moves: _Optional[bool] = ...) -> None: ...

class SessionHello(_message.Message):
    __slots__ = ("client", "cluster", "timeline", "software", "wants_framed", "wants_ring_deltas", "level", "marks_layers")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    WANTS_FRAMED_FIELD_NUMBER: _ClassVar[int]
    WANTS_RING_DELTAS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MARKS_LAYERS_FIELD_NUMBER: _ClassVar[int]
    client: int
    cluster: str
    timeline: int
    software: str
    wants_framed: bool
    wants_ring_deltas: bool
    level: int
    marks_layers: bool
    def __init__(self, client: _Optional[int] = ..., cluster: _Optional[str] = ..., timeline: _Optional[int] = ..., software: _Optional[str] = ..., wants_framed: _Optional[bool] = ..., wants_ring_deltas: _Optional[bool] = ..., level: _Optional[int] = ..., marks_layers: _Optional[bool] = ...) -> None: ...

class SessionReply(_message.Message):
    __slots__ = ("welcome", "ring", "replies", "refused", "clock_ms", "cut_off_from")
    WELCOME_FIELD_NUMBER: _ClassVar[int]
    RING_FIELD_NUMBER: _ClassVar[int]
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    CUT_OFF_FROM_FIELD_NUMBER: _ClassVar[int]
    welcome: SessionWelcome
    ring: _ring_pb2.Ring
    replies: _containers.RepeatedCompositeFieldContainer[Reply]
    refused: Failure
    clock_ms: int
    cut_off_from: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, welcome: _Optional[_Union[SessionWelcome, _Mapping]] = ..., ring: _Optional[_Union[_ring_pb2.Ring, _Mapping]] = ..., replies: _Optional[_Iterable[_Union[Reply, _Mapping]]] = ..., refused: _Optional[_Union[Failure, _Mapping]] = ..., clock_ms: _Optional[int] = ..., cut_off_from: _Optional[_Iterable[str]] = ...) -> None: ...

class SessionWelcome(_message.Message):
    __slots__ = ("node", "cluster", "timeline", "framed", "direct_ticket", "takes_admin_calls")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    FRAMED_FIELD_NUMBER: _ClassVar[int]
    DIRECT_TICKET_FIELD_NUMBER: _ClassVar[int]
    TAKES_ADMIN_CALLS_FIELD_NUMBER: _ClassVar[int]
    node: str
    cluster: str
    timeline: int
    framed: FramedOffer
    direct_ticket: str
    takes_admin_calls: bool
    def __init__(self, node: _Optional[str] = ..., cluster: _Optional[str] = ..., timeline: _Optional[int] = ..., framed: _Optional[_Union[FramedOffer, _Mapping]] = ..., direct_ticket: _Optional[str] = ..., takes_admin_calls: _Optional[bool] = ...) -> None: ...

class FramedOffer(_message.Message):
    __slots__ = ("port", "greeting", "ticket", "grpc_port", "tls", "direct_ticket", "takes_short_calls")
    PORT_FIELD_NUMBER: _ClassVar[int]
    GREETING_FIELD_NUMBER: _ClassVar[int]
    TICKET_FIELD_NUMBER: _ClassVar[int]
    GRPC_PORT_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    DIRECT_TICKET_FIELD_NUMBER: _ClassVar[int]
    TAKES_SHORT_CALLS_FIELD_NUMBER: _ClassVar[int]
    port: int
    greeting: bytes
    ticket: bytes
    grpc_port: int
    tls: bool
    direct_ticket: bytes
    takes_short_calls: bool
    def __init__(self, port: _Optional[int] = ..., greeting: _Optional[bytes] = ..., ticket: _Optional[bytes] = ..., grpc_port: _Optional[int] = ..., tls: _Optional[bool] = ..., direct_ticket: _Optional[bytes] = ..., takes_short_calls: _Optional[bool] = ...) -> None: ...

class Call(_message.Message):
    __slots__ = ("id", "group", "deadline_ms", "write", "read", "page", "outcome", "history", "feed", "admin", "deadline_at", "is_renewal")
    ID_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    FEED_FIELD_NUMBER: _ClassVar[int]
    ADMIN_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_AT_FIELD_NUMBER: _ClassVar[int]
    IS_RENEWAL_FIELD_NUMBER: _ClassVar[int]
    id: int
    group: int
    deadline_ms: int
    write: Write
    read: Read
    page: Page
    outcome: OutcomeQuery
    history: History
    feed: Feed
    admin: AdminCall
    deadline_at: int
    is_renewal: bool
    def __init__(self, id: _Optional[int] = ..., group: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., write: _Optional[_Union[Write, _Mapping]] = ..., read: _Optional[_Union[Read, _Mapping]] = ..., page: _Optional[_Union[Page, _Mapping]] = ..., outcome: _Optional[_Union[OutcomeQuery, _Mapping]] = ..., history: _Optional[_Union[History, _Mapping]] = ..., feed: _Optional[_Union[Feed, _Mapping]] = ..., admin: _Optional[_Union[AdminCall, _Mapping]] = ..., deadline_at: _Optional[int] = ..., is_renewal: _Optional[bool] = ...) -> None: ...

class Reply(_message.Message):
    __slots__ = ("id", "receipt", "failure", "results", "versions", "page", "outcome", "feed", "admin")
    ID_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    FEED_FIELD_NUMBER: _ClassVar[int]
    ADMIN_FIELD_NUMBER: _ClassVar[int]
    id: int
    receipt: Receipt
    failure: Failure
    results: bytes
    versions: bytes
    page: PageReply
    outcome: bytes
    feed: FeedReply
    admin: bytes
    def __init__(self, id: _Optional[int] = ..., receipt: _Optional[_Union[Receipt, _Mapping]] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ..., results: _Optional[bytes] = ..., versions: _Optional[bytes] = ..., page: _Optional[_Union[PageReply, _Mapping]] = ..., outcome: _Optional[bytes] = ..., feed: _Optional[_Union[FeedReply, _Mapping]] = ..., admin: _Optional[bytes] = ...) -> None: ...

class AdminCall(_message.Message):
    __slots__ = ("method", "request")
    METHOD_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    method: str
    request: bytes
    def __init__(self, method: _Optional[str] = ..., request: _Optional[bytes] = ...) -> None: ...

class Write(_message.Message):
    __slots__ = ("commands", "acks", "write_quorum", "sloppy", "after", "spans", "divisible", "expires_at", "age_ms", "to_first_leader", "quota_exemptions", "bulk_calls", "bulk_keys", "only_node", "never_waits", "caller_wall", "ignores_claims")
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    DIVISIBLE_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    TO_FIRST_LEADER_FIELD_NUMBER: _ClassVar[int]
    QUOTA_EXEMPTIONS_FIELD_NUMBER: _ClassVar[int]
    BULK_CALLS_FIELD_NUMBER: _ClassVar[int]
    BULK_KEYS_FIELD_NUMBER: _ClassVar[int]
    ONLY_NODE_FIELD_NUMBER: _ClassVar[int]
    NEVER_WAITS_FIELD_NUMBER: _ClassVar[int]
    CALLER_WALL_FIELD_NUMBER: _ClassVar[int]
    IGNORES_CLAIMS_FIELD_NUMBER: _ClassVar[int]
    commands: bytes
    acks: Acks
    write_quorum: int
    sloppy: Sloppy
    after: bytes
    spans: bool
    divisible: bool
    expires_at: int
    age_ms: int
    to_first_leader: bool
    quota_exemptions: _containers.RepeatedScalarFieldContainer[str]
    bulk_calls: int
    bulk_keys: int
    only_node: str
    never_waits: bool
    caller_wall: int
    ignores_claims: bool
    def __init__(self, commands: _Optional[bytes] = ..., acks: _Optional[_Union[Acks, str]] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[_Union[Sloppy, str]] = ..., after: _Optional[bytes] = ..., spans: _Optional[bool] = ..., divisible: _Optional[bool] = ..., expires_at: _Optional[int] = ..., age_ms: _Optional[int] = ..., to_first_leader: _Optional[bool] = ..., quota_exemptions: _Optional[_Iterable[str]] = ..., bulk_calls: _Optional[int] = ..., bulk_keys: _Optional[int] = ..., only_node: _Optional[str] = ..., never_waits: _Optional[bool] = ..., caller_wall: _Optional[int] = ..., ignores_claims: _Optional[bool] = ...) -> None: ...

class Read(_message.Message):
    __slots__ = ("keys", "level", "max_staleness_ms", "read_quorum", "after", "as_of", "lock", "spans", "divisible", "to_first_leader", "digests", "is_validated", "caller_wall")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    AS_OF_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    DIVISIBLE_FIELD_NUMBER: _ClassVar[int]
    TO_FIRST_LEADER_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    IS_VALIDATED_FIELD_NUMBER: _ClassVar[int]
    CALLER_WALL_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    level: ReadLevel
    max_staleness_ms: int
    read_quorum: int
    after: bytes
    as_of: int
    lock: bytes
    spans: bool
    divisible: bool
    to_first_leader: bool
    digests: int
    is_validated: bool
    caller_wall: int
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ..., level: _Optional[_Union[ReadLevel, str]] = ..., max_staleness_ms: _Optional[int] = ..., read_quorum: _Optional[int] = ..., after: _Optional[bytes] = ..., as_of: _Optional[int] = ..., lock: _Optional[bytes] = ..., spans: _Optional[bool] = ..., divisible: _Optional[bool] = ..., to_first_leader: _Optional[bool] = ..., digests: _Optional[int] = ..., is_validated: _Optional[bool] = ..., caller_wall: _Optional[int] = ...) -> None: ...

class Page(_message.Message):
    __slots__ = ("start", "end", "limit", "bytes_max", "keys_only", "level", "max_staleness_ms", "read_quorum", "after", "as_of", "may_be_empty", "spans", "beside", "omit", "caller_wall", "index")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    AS_OF_FIELD_NUMBER: _ClassVar[int]
    MAY_BE_EMPTY_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    BESIDE_FIELD_NUMBER: _ClassVar[int]
    OMIT_FIELD_NUMBER: _ClassVar[int]
    CALLER_WALL_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    end: bytes
    limit: int
    bytes_max: int
    keys_only: bool
    level: ReadLevel
    max_staleness_ms: int
    read_quorum: int
    after: bytes
    as_of: int
    may_be_empty: bool
    spans: bool
    beside: _containers.RepeatedScalarFieldContainer[int]
    omit: int
    caller_wall: int
    index: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., limit: _Optional[int] = ..., bytes_max: _Optional[int] = ..., keys_only: _Optional[bool] = ..., level: _Optional[_Union[ReadLevel, str]] = ..., max_staleness_ms: _Optional[int] = ..., read_quorum: _Optional[int] = ..., after: _Optional[bytes] = ..., as_of: _Optional[int] = ..., may_be_empty: _Optional[bool] = ..., spans: _Optional[bool] = ..., beside: _Optional[_Iterable[int]] = ..., omit: _Optional[int] = ..., caller_wall: _Optional[int] = ..., index: _Optional[bytes] = ...) -> None: ...

class PageReply(_message.Message):
    __slots__ = ("rows", "more", "resume", "spans", "counted")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    COUNTED_FIELD_NUMBER: _ClassVar[int]
    rows: bytes
    more: bool
    resume: bytes
    spans: bool
    counted: int
    def __init__(self, rows: _Optional[bytes] = ..., more: _Optional[bool] = ..., resume: _Optional[bytes] = ..., spans: _Optional[bool] = ..., counted: _Optional[int] = ...) -> None: ...

class History(_message.Message):
    __slots__ = ("key", "limit", "before", "level", "max_staleness_ms", "after")
    KEY_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    limit: int
    before: int
    level: ReadLevel
    max_staleness_ms: int
    after: bytes
    def __init__(self, key: _Optional[bytes] = ..., limit: _Optional[int] = ..., before: _Optional[int] = ..., level: _Optional[_Union[ReadLevel, str]] = ..., max_staleness_ms: _Optional[int] = ..., after: _Optional[bytes] = ...) -> None: ...

class OutcomeQuery(_message.Message):
    __slots__ = ("client", "sequence", "node")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    client: int
    sequence: int
    node: str
    def __init__(self, client: _Optional[int] = ..., sequence: _Optional[int] = ..., node: _Optional[str] = ...) -> None: ...

class Feed(_message.Message):
    __slots__ = ("after", "prefix", "is_key", "wait_ms", "expirations", "node", "peek")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    IS_KEY_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRATIONS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PEEK_FIELD_NUMBER: _ClassVar[int]
    after: bytes
    prefix: bytes
    is_key: bool
    wait_ms: int
    expirations: bool
    node: str
    peek: bool
    def __init__(self, after: _Optional[bytes] = ..., prefix: _Optional[bytes] = ..., is_key: _Optional[bool] = ..., wait_ms: _Optional[int] = ..., expirations: _Optional[bool] = ..., node: _Optional[str] = ..., peek: _Optional[bool] = ...) -> None: ...

class FeedReply(_message.Message):
    __slots__ = ("feed", "position", "behind_ms", "kept_bytes")
    FEED_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    BEHIND_MS_FIELD_NUMBER: _ClassVar[int]
    KEPT_BYTES_FIELD_NUMBER: _ClassVar[int]
    feed: bytes
    position: bytes
    behind_ms: int
    kept_bytes: int
    def __init__(self, feed: _Optional[bytes] = ..., position: _Optional[bytes] = ..., behind_ms: _Optional[int] = ..., kept_bytes: _Optional[int] = ...) -> None: ...
