"""Encodes and decodes the log entries of a leaderless replica. The replay at a start, feeds and backups read them.

An entry has everything that the replica changed in one step, as a MessagePack array:

    records     [[key, record] …]: all that the replica knew of each key after the step. The last one of a key counts.
    operations  [[client, sequence, timestamp] …]: writes that the records do not show, because they lost to later ones
                at once or were replaced in the same step. They are logged so that their retries are recognised.
    removed     [key …]: deleted keys whose tombstones were removed.
    rounds      [voted, collected]: the last rounds of tombstone removal in which the replica voted, and which it
                completed.
    logged_ms   the wall time of the step, for the retention of the feed and the lag of its readers.

Only a log that is kept for readers has the time. Otherwise `removed` and `rounds` are left out, too, unless the step
changed one of them.
"""

from collections.abc import Iterable

import msgspec

from kvstore.core.errors import Corruption
from kvstore.replication.copied_operations import Operation
from kvstore.replication.leaderless.messages import Record

_ENCODER = msgspec.msgpack.Encoder()
_TWO_FIELDS = b"\x92"
_FIVE_FIELDS = b"\x95"
"""The first byte of a short array has its length."""
_NO_REMOVALS = _ENCODER.encode([]) + _ENCODER.encode(None)


class LoggedStep(msgspec.Struct, array_like=True, frozen=True):
    """Content of one entry. `removed`: keys removed before the records were put. `rounds`: None if unchanged."""

    records: list[Record]
    operations: list[Operation]
    removed: list[bytes] = []
    rounds: tuple[int, int] | None = None
    logged_ms: int = 0


_DECODER = msgspec.msgpack.Decoder(LoggedStep)


def log_payload(
    records: Iterable[Record],
    operations: Iterable[Operation] = (),
    removed: Iterable[bytes] = (),
    rounds: tuple[int, int] | None = None,
) -> bytes:
    """Encode an entry."""
    if rounds is None and not removed:
        return _ENCODER.encode((records, operations))
    return _ENCODER.encode((records, operations, removed, rounds))


def with_time(payload: bytes, logged_ms: int) -> bytes:
    """Add the time to an entry of `log_payload`, without decoding it."""
    left_out = _NO_REMOVALS if payload[:1] == _TWO_FIELDS else b""
    return b"".join((_FIVE_FIELDS, payload[1:], left_out, _ENCODER.encode(logged_ms)))


def read_payload(payload: bytes) -> tuple[list[Record], list[Operation]]:
    """Return the records and operations of an entry. Raises Corruption."""
    step = read_step(payload)
    return step.records, step.operations


def read_step(payload: bytes) -> LoggedStep:
    """Decode an entry. Raises Corruption."""
    try:
        return _DECODER.decode(payload)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"an entry of a leaderless replica cannot be decoded: {error}") from error
