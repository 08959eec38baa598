"""The types that several routes share: keys and values, records, problems, and the options of reads and writes."""

from collections.abc import Iterable
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from kvstore.client.api.space import AsyncSpace
from kvstore.client.basics.deadlines import seconds_of
from kvstore.client.values import records
from kvstore.client.values.results import Event, record_of_event
from kvstore.clocks.versions import Version
from kvstore.core.errors import (
    ConflictError,
    DuplicateValue,
    InvalidRequest,
    KvError,
    PreconditionFailed,
    RequestTooLarge,
)
from kvstore.core.limits import KEY_BYTES_MAX, REQUEST_BYTES_MAX
from kvstore.gateway.http.routing import Call
from kvstore.partitioning.keyspaces import NAME
from kvstore.server.http.messages import HttpError, Problem, problem_of

KEYSPACE_PATH: Final = "/v1/keyspaces/{keyspace}"
ITEMS_MAX: Final = 1_000
"""The most records in a response, and the most keys or operations in a request."""
PAGE_BYTES: Final = 4 << 20
"""A page ends with the record that reaches this size."""
TIMEOUT_S_MAX: Final = 60.0
INTEGER_MAX: Final = (1 << 53) - 1
_BASE64: Final = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$"

KeyspaceName = Annotated[str, Meta(pattern=f"^{NAME.pattern}$", examples=["default"])]
KeyInUrl = Annotated[
    str,
    Meta(min_length=1, description=f"A key of up to {KEY_BYTES_MAX} bytes, percent-encoded. It may contain slashes."),
]
BytesInUrl = Annotated[str, Meta(description="Percent-encoded bytes.")]
OperationText = Annotated[str, Meta(pattern="^[0-9a-f]{1,16}-[0-9a-f]{1,16}$", description="The id of a write.")]
Token = Annotated[str, Meta(pattern="^[A-Za-z0-9_-]+$", description="An opaque text from an earlier response.")]
Duration = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=1_000,
        examples=["30s"],
        description="Seconds, or a duration such as 500ms, 1h30m or 7d.",
    ),
]
"""The client parses it."""
Ttl = Duration | Annotated[float, Meta(gt=0)]
Integer = Annotated[float, Meta(multiple_of=1, extra_json_schema={"type": "integer"})]
"""In JSON Schema 2.0 is an integer, which the type `int` would refuse."""
Limit = Annotated[int, Meta(ge=1, le=ITEMS_MAX)]
Replicas = Annotated[
    str, Meta(pattern="^(one|quorum|all|[1-9])$", description="Leaderless and multileader: how many replicas.")
]


class Input(Struct, kw_only=True, forbid_unknown_fields=True):
    """A part of a request. Unknown fields are refused, so that a misspelt condition is not ignored."""


class Output(Struct, kw_only=True, omit_defaults=True):
    """A part of a response. Fields without a value are left out."""


# ── keys and values ──────────────────────────────────────────────────────────────────────────────────────────────────


class Binary(Input):
    """Bytes in base64. Responses use this form for keys and values that are not UTF-8."""

    b64: Annotated[bytes, Meta(extra_json_schema={"pattern": _BASE64})]


Data = str | Binary


def data_of(stored: bytes) -> Data:
    try:
        return stored.decode()
    except UnicodeDecodeError:
        return Binary(b64=stored)


def bytes_of(data: Data) -> bytes:
    """Return the bytes of a key or a value from a body or a URL."""
    return data.b64 if isinstance(data, Binary) else data.encode(errors="surrogateescape")


def optional_data_of(stored: bytes | None) -> Data | None:
    return None if stored is None else data_of(stored)


def token_of(version: Version | None) -> str | None:
    return None if version is None else str(version)


# ── records ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class Sibling(Output):
    """One of several concurrent values of a key. Its `dot` names the write: `n1:3` is the third of n1."""

    value: Data
    version: Token
    written: datetime
    expires: datetime | None = None
    dot: str | None = None


class Record(Output):
    """The state of a key. A CRDT value is JSON text.

    With concurrent values it has `siblings`, and the vector `clock` that covers their dots. If those values differ,
    it has no `value`. With a leader, the `version` of a missing key is null, which is a valid `if_version`.
    """

    key: Data
    exists: bool
    value: Data | None = None
    version: Token | UnsetType | None = UNSET
    written: datetime | None = None
    expires: datetime | None = None
    siblings: list[Sibling] | None = None
    clock: dict[str, int] | None = None

    @classmethod
    def of(cls, record: records.Record[bytes]) -> "Record":
        siblings = [
            Sibling(
                value=data_of(each.value),
                version=str(each.version),
                written=each.written,
                expires=each.expires,
                dot=each.dot,
            )
            for each in (record.concurrent if len(record.concurrent) > 1 else ())
        ]
        # JavaScript would drop a version that is left out from the next write, and with it the condition.
        no_version = UNSET if record.exists else None
        return cls(
            key=data_of(record.key),
            exists=record.exists,
            value=None if record.has_conflict else optional_data_of(record.content),
            version=token_of(record.version) or no_version,
            written=record.written,
            expires=record.expires,
            siblings=siblings or None,
            clock=record.clock.counters if siblings and record.clock else None,
        )

    @classmethod
    def of_event(cls, event: Event[bytes]) -> "Record":
        return cls.of(record_of_event(event))


def size_of(record: records.Record[bytes]) -> int:
    return len(record.key) + sum(len(each.value) for each in record.siblings)


def check_result_size(size: int) -> None:
    """Raise RequestTooLarge if the values that a request has read so far do not fit into a response."""
    if size > REQUEST_BYTES_MAX:
        raise RequestTooLarge(f"the values have more than {REQUEST_BYTES_MAX} bytes together: read fewer keys at once")


def count_on_page(sizes: Iterable[int]) -> int:
    """Return how many of these items fit on a page: at least one, if there is one."""
    total = count = 0
    for size in sizes:
        if total >= PAGE_BYTES:
            break
        total += size
        count += 1
    return count


class ApiProblem(Problem, kw_only=True):
    """An error (RFC 9457). After a failed condition or a conflict, `current` is the state of the key if it is known."""

    current: Record | None = None
    holder: Annotated[Data | None, Meta(description="DuplicateValue: the key of the document with the value.")] = None

    @classmethod
    def of(cls, error: KvError | HttpError, *, writes: bool) -> "ApiProblem":
        problem = cls(**msgspec.structs.asdict(problem_of(error, writes=writes)))
        if isinstance(error, PreconditionFailed | ConflictError):
            current = error.facts.get("current") or error.facts.get("record")
            problem.current = Record.of(current) if isinstance(current, records.Record) else None
        if isinstance(error, DuplicateValue):
            problem.holder = optional_data_of(error.key)
        return problem


# ── options ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class Timed(Input):
    timeout: Duration | None = None


class ReadOptions(Timed):
    consistency: Literal["linearizable", "leader", "follower"] | None = None
    max_staleness: Duration | None = None
    as_of: (
        Annotated[str, Meta(description="With a leader: a version, a time in RFC 3339, seconds since 1970, or an age.")]
        | None
    ) = None
    read: Replicas | None = None


class WriteOptions(Timed):
    acks: Literal["leader", "majority", "all"] | None = None
    write: Replicas | None = None


_OPTIONS: Final = frozenset((*ReadOptions.__struct_fields__, *WriteOptions.__struct_fields__))


def space_of(call: Call, keyspace: str, query: Timed) -> AsyncSpace[bytes]:
    """Return a keyspace with the options of a query. Raises InvalidRequest."""
    if query.timeout is not None and seconds_of(query.timeout) > TIMEOUT_S_MAX:
        raise InvalidRequest(f"timeout is at most {TIMEOUT_S_MAX:.0f}s, got {query.timeout}")
    options: dict[str, Any] = {name: getattr(query, name) for name in query.__struct_fields__ if name in _OPTIONS}
    return call.client.keyspace(keyspace).with_options(**options)
