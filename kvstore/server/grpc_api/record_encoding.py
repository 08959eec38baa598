"""Converts between stored rows and the messages of unary calls: records, version tokens, conditions and CRDT updates.

Replies of streams are split into messages of acceptable size: by default gRPC clients refuse more than 4 MiB.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, TypeVar

import msgspec

from kvstore.core.causality import (
    EMPTY_VERSIONS,
    Context,
    Versions,
    context_for_writer,
    decode,
    encode_context,
    fully_expired_at,
)
from kvstore.core.change_feed import FeedChange
from kvstore.core.commands import Condition, Result, Status, StoredRow, StoredValue, StoredVersion
from kvstore.core.crdt.state import Refusal, error_of, merge_siblings
from kvstore.core.crdt.updates import Scalar, Update, check
from kvstore.core.errors import InvalidRequest, KvError, PreconditionFailed, SiblingsExceeded, WrongMode
from kvstore.core.hybrid_clock import Stamp, last_stamp_at, wall_of
from kvstore.core.ids import GroupId, Millis, TimelineId
from kvstore.core.text_format import quoted
from kvstore.core.typed_values import to_plain_value
from kvstore.core.versions import NOTHING_SEEN, CausalVersion, Version
from kvstore.placement.hashing import key_hash
from kvstore.placement.keyspaces import Keyspace
from kvstore.v1 import kv_pb2 as pb

PART_BYTES: Final = 1 << 20
"""Size at which replies of streams are split. A single record may be larger."""
WHOLE_BYTES_MAX: Final = 3 << 20
"""Changes that were written together are sent in one reply up to this size. The rest of the message is for its
cursor.
"""

KeyState = StoredValue | Versions | None
"""The value of a key; in a leaderless keyspace all its versions, including tombstones."""
_WriteCondition = tuple[int, int, bytes]
"""Condition of a command, the stamp that the condition compares, and the context."""

_ROWS = msgspec.msgpack.Decoder(list[StoredValue | None])
_KNOWN = msgspec.msgpack.Decoder(list[bytes | None])
_PAGE = msgspec.msgpack.Decoder(list[StoredRow])
_HISTORY = msgspec.msgpack.Decoder(list[StoredVersion])
_KNOWN_PAGE = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]])


@dataclass(frozen=True, slots=True)
class RecordEncoder:
    """Encodes the records of one keyspace, with its current partitions."""

    keyspace: Keyspace
    timeline: TimelineId

    @property
    def is_causal(self) -> bool:
        """Whether any replica takes writes: in modes leaderless and multileader."""
        return self.keyspace.settings.mode != "leader"

    def group_of(self, key: bytes) -> GroupId:
        return self.keyspace.partitions[self.keyspace.partition_of(key)].group

    def rows(self, found: bytes) -> list[KeyState]:
        """Decode the result of a read, in the order of its keys."""
        if self.is_causal:
            return [self.versions(known) for known in _KNOWN.decode(found)]
        return list(_ROWS.decode(found))

    def page(self, rows: bytes) -> list[tuple[bytes, KeyState]]:
        """Decode a page of a scan. In a leaderless keyspace it includes deleted keys."""
        if self.is_causal:
            return [(key, self.versions(known)) for key, known in _KNOWN_PAGE.decode(rows)]
        return [(row.key, StoredValue(row.stamp, row.value, row.expires)) for row in _PAGE.decode(rows)]

    def history(self, key: bytes, rows: bytes) -> list[pb.Record]:
        """Decode a page of a key's history, newest first."""
        return [self.history_record(key, found) for found in _HISTORY.decode(rows)]

    def history_record(self, key: bytes, found: StoredVersion | FeedChange) -> pb.Record:
        """Return the record of one write to a key, which may be a deletion."""
        if found.value is not None:
            return self.record(key, StoredValue(found.stamp, found.value, found.expires))
        return pb.Record(key=key, version=self.version(key, found.stamp), written_ms=wall_of(Stamp(found.stamp)))

    def snapshot_stamp(self, request: pb.GetRequest | pb.GetManyRequest | pb.ScanRequest) -> int:
        """Return the stamp of a snapshot read, or 0 for the latest values. Raises InvalidRequest or WrongTimeline."""
        match request.WhichOneof("as_of"):
            case "as_of_version":
                version = Version.parse(request.as_of_version)
                version.check(self.timeline)
                if not version.stamp:
                    raise InvalidRequest("as_of_version: the version of a key that was never written has no time")
                return version.stamp
            case "as_of_ms":
                return last_stamp_at(Millis(request.as_of_ms))
        if request.level == pb.READ_LEVEL_SNAPSHOT:
            raise InvalidRequest("READ_LEVEL_SNAPSHOT requires as_of_version or as_of_ms")
        return 0

    def versions(self, known: bytes | None) -> Versions:
        """Decode the versions of a key. In a keyspace with CRDTs they are merged into one value."""
        versions = decode(known) if known else EMPTY_VERSIONS
        return merge_siblings(versions) if self.keyspace.settings.merges else versions

    def record(self, key: bytes, known: KeyState) -> pb.Record:
        """Return the record of a key. It has no version if the key was never written, except in a leaderless
        keyspace.
        """
        if known is None:
            return pb.Record(key=key)
        if isinstance(known, Versions):
            return self._leaderless_record(key, known)
        return pb.Record(
            key=key,
            exists=True,
            value=to_plain_value(known.value),
            version=self.version(key, known.stamp),
            written_ms=wall_of(Stamp(known.stamp)),
            expires_ms=known.expires,
        )

    def _leaderless_record(self, key: bytes, known: Versions) -> pb.Record:
        newest = max((one.stamp for one in known.siblings), default=0)
        record = pb.Record(
            key=key, version=self._causal_version(key, newest, known.context), expires_ms=fully_expired_at(known) or 0
        )
        for one in sorted(known.writes, key=lambda each: (each.stamp, each.dot)):
            if one.value is None:
                continue
            record.exists, record.value, record.written_ms = True, to_plain_value(one.value), wall_of(Stamp(one.stamp))
            version = self._causal_version(key, one.stamp, context_for_writer(known, one.dot))
            record.siblings.add(
                value=record.value, version=version, written_ms=record.written_ms, expires_ms=one.expires
            )
        if len(record.siblings) > 1:
            record.ClearField("value")
        else:
            record.ClearField("siblings")
        return record

    def _causal_version(self, key: bytes, stamp: int, context: Context) -> str:
        return self.version(key, stamp, encode_context(context))

    def version(self, key: bytes, stamp: int, context: bytes = NOTHING_SEEN) -> str:
        """Return the token of a version of a key."""
        group = self.group_of(key)
        if not self.is_causal:
            return str(Version(self.timeline, group, Stamp(stamp)))
        return str(CausalVersion(self.timeline, group, Stamp(stamp), key_hash(key), context))

    def written(self, key: bytes, result: Result) -> str:
        """Return the token of the version that a command wrote, or "" if there was nothing to delete. Raises the
        error of a refused one.
        """
        match result.status:
            case Status.WRITTEN:
                return self.version(key, result.stamp, result.context or NOTHING_SEEN)
            case Status.NOT_FOUND:
                return ""
            case Status.TOO_MANY_SIBLINGS:
                raise SiblingsExceeded(
                    f"{quoted(key)} has {result.stamp} unresolved siblings, too many or too large for one more; "
                    "nothing was written",
                    key=key,
                )
            case Status.NOT_EXECUTED:
                raise InvalidRequest("not executed, because another operation of its batch was refused", key=key)
        refused = error_of(Refusal(result.status, result.stamp), key)
        if refused is not None:
            raise refused
        raise _precondition_failed(key, self.version(key, result.stamp) if result.stamp else None)

    def write_condition(self, key: bytes, if_absent: bool, if_version: str | None, context: str) -> _WriteCondition:
        """Return the condition of a write. `if_version` "" requires that the key does not exist; None is no condition.

        Raises InvalidRequest, WrongTimeline or WrongMode.
        """
        if_absent = if_absent or if_version == ""
        if if_absent + bool(if_version) + bool(context) > 1:
            raise InvalidRequest("if_absent, if_version and context exclude each other")
        if context:
            return Condition.NONE.value, 0, self._decode_context(key, context)
        if not if_version:
            return (Condition.ABSENT if if_absent else Condition.NONE).value, 0, b""
        version = Version.parse(if_version)
        version.check(self.timeline)
        version.check_group(self.group_of(key), key)
        return Condition.STAMP.value, version.stamp, b""

    def _decode_context(self, key: bytes, token: str) -> bytes:
        if not self.is_causal:
            raise WrongMode(f"keyspace {self.keyspace.name!r} has a leader: use if_version, not context")
        version = Version.parse(token)
        if not isinstance(version, CausalVersion):
            raise InvalidRequest(f"{token} is a version of a keyspace with a leader; read the key again")
        version.check(self.timeline)
        version.check_key(key_hash(key), key)
        version.check_group(self.group_of(key), key)
        return version.context


def _precondition_failed(key: bytes, version: str | None) -> KvError:
    state = f"its version is {version}" if version else "it does not exist"
    return PreconditionFailed(f"the condition does not hold: {state}; nothing was written", key=key, version=version)


# ── CRDT updates ──────────────────────────────────────────────────────────────────────────────────────────────────────


def decode_update(request: pb.UpdateRequest) -> Update:
    """Decode and check an update. Raises InvalidRequest or ValueTooLarge."""
    arguments = tuple(_decode_scalar(argument) for argument in request.arguments)
    update = Update(int(request.type), int(request.verb), arguments, tuple(request.path))
    check(update)
    return update


def _decode_scalar(argument: pb.Scalar) -> Scalar:
    kind = argument.WhichOneof("kind")
    if kind is None:
        raise InvalidRequest("an argument of the update has no value")
    value: Scalar = getattr(argument, kind)
    return value


# ── message sizes ─────────────────────────────────────────────────────────────────────────────────────────────────────


M = TypeVar("M", bound=Any)


def split_messages(messages: Iterable[M]) -> Iterator[list[M]]:
    """Split messages into lists of at most PART_BYTES, or with a single message."""
    part: list[M] = []
    size = 0
    for message in messages:
        message_size = message.ByteSize()
        if part and size + message_size > PART_BYTES:
            yield part
            part, size = [], 0
        part.append(message)
        size += message_size
    if part:
        yield part
