from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class PutJobRequest(_message.Message):
    __slots__ = ("keyspace", "queue", "value", "delay_ms", "idempotency_key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    value: bytes
    delay_ms: int
    idempotency_key: str
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ..., value: _Optional[bytes] = ..., delay_ms: _Optional[int] = ..., idempotency_key: _Optional[str] = ...) -> None: ...

class PutJobReply(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class TakeJobRequest(_message.Message):
    __slots__ = ("keyspace", "queue", "wait_ms", "visibility_ms", "attempts", "backoff_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    VISIBILITY_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    wait_ms: int
    visibility_ms: int
    attempts: int
    backoff_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ..., wait_ms: _Optional[int] = ..., visibility_ms: _Optional[int] = ..., attempts: _Optional[int] = ..., backoff_ms: _Optional[int] = ...) -> None: ...

class TakeJobReply(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class Job(_message.Message):
    __slots__ = ("id", "value", "attempt", "token")
    ID_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    id: str
    value: bytes
    attempt: int
    token: str
    def __init__(self, id: _Optional[str] = ..., value: _Optional[bytes] = ..., attempt: _Optional[int] = ..., token: _Optional[str] = ...) -> None: ...

class JobTokenRequest(_message.Message):
    __slots__ = ("keyspace", "queue", "token")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    token: str
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ..., token: _Optional[str] = ...) -> None: ...

class ExtendJobReply(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class RetryJobRequest(_message.Message):
    __slots__ = ("keyspace", "queue", "token", "error", "delay_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    token: str
    error: str
    delay_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ..., token: _Optional[str] = ..., error: _Optional[str] = ..., delay_ms: _Optional[int] = ...) -> None: ...

class RejectJobRequest(_message.Message):
    __slots__ = ("keyspace", "queue", "token", "error")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    token: str
    error: str
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ..., token: _Optional[str] = ..., error: _Optional[str] = ...) -> None: ...

class EndJobReply(_message.Message):
    __slots__ = ("was_held",)
    WAS_HELD_FIELD_NUMBER: _ClassVar[int]
    was_held: bool
    def __init__(self, was_held: _Optional[bool] = ...) -> None: ...

class JobCountsRequest(_message.Message):
    __slots__ = ("keyspace", "queue")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ...) -> None: ...

class JobCountsReply(_message.Message):
    __slots__ = ("ready", "delayed", "running", "dead")
    READY_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    ready: int
    delayed: int
    running: int
    dead: int
    def __init__(self, ready: _Optional[int] = ..., delayed: _Optional[int] = ..., running: _Optional[int] = ..., dead: _Optional[int] = ...) -> None: ...

class ListDeadLettersRequest(_message.Message):
    __slots__ = ("keyspace", "queue", "after", "limit")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    after: str
    limit: int
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListDeadLettersReply(_message.Message):
    __slots__ = ("letters", "next")
    LETTERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    letters: _containers.RepeatedCompositeFieldContainer[DeadLetter]
    next: str
    def __init__(self, letters: _Optional[_Iterable[_Union[DeadLetter, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class DeadLetter(_message.Message):
    __slots__ = ("id", "value", "failed_ms", "attempts", "error")
    ID_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    FAILED_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    id: str
    value: bytes
    failed_ms: int
    attempts: int
    error: str
    def __init__(self, id: _Optional[str] = ..., value: _Optional[bytes] = ..., failed_ms: _Optional[int] = ..., attempts: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class DeadLetterRequest(_message.Message):
    __slots__ = ("keyspace", "queue", "id")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    queue: str
    id: str
    def __init__(self, keyspace: _Optional[str] = ..., queue: _Optional[str] = ..., id: _Optional[str] = ...) -> None: ...

class DeadLetterReply(_message.Message):
    __slots__ = ("found",)
    FOUND_FIELD_NUMBER: _ClassVar[int]
    found: bool
    def __init__(self, found: _Optional[bool] = ...) -> None: ...
