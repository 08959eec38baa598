"""The change feed of a partition in leader mode, with an event for each value that expires.

An expiry is not in the log, and nothing is computed for it until a watch asks. It follows from what every replica has:
a version expires if it is current when the log's time reaches its expiry. The feed finds it in one of two ways:

* The key was written again: the version is the one before that write, and its event comes before the write's.
* It is still current: its event comes after all applied entries, in the order of (time, key).

A position has a *mark* in that order, up to which expirations were delivered. If the row of a value that expired
after the mark was removed, the feed ends with FeedCompacted. Both ways depend on the history of the keyspace.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from kvstore.core.causality import Context, decode_context, encode_context
from kvstore.core.change_feed import EXPIRY_MARK, UNKNOWN_CHANGE, ChangeBatch, FeedChange, encode_row
from kvstore.core.errors import FeedCompacted, InvalidRequest, NotYetAvailable
from kvstore.core.hybrid_clock import COUNTER_BITS
from kvstore.core.ids import Millis
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.node.feeds.leader_feed import LogFeed

_AFTER_ALL_KEYS: Final = b"\xff" * (KEY_BYTES_MAX + 1)
_PART_BYTES: Final = 7
_CHANGES: Final = msgspec.msgpack.Decoder(FeedChange)


class Mark(NamedTuple):
    """A place in the order of expirations. In a position the key is split into numbers, each with a leading 1."""

    time: int
    key: bytes = _AFTER_ALL_KEYS

    def added_to(self, position: Context) -> Context:
        starts = () if self.key == _AFTER_ALL_KEYS else range(0, len(self.key), _PART_BYTES)
        parts = [int.from_bytes(b"\1" + self.key[start : start + _PART_BYTES]) for start in starts]
        in_log = {actor: number for actor, number in position.items() if actor < EXPIRY_MARK}
        return in_log | dict(enumerate([self.time, *parts], EXPIRY_MARK))

    @classmethod
    def of(cls, position: Context, now: int) -> "Mark":
        """Return the mark of a position; if it has none, expirations begin `now`. Raises InvalidRequest."""
        time, *parts = [number for actor, number in sorted(position.items()) if actor >= EXPIRY_MARK] or [now]
        if min([time, *parts]) < 0 or len(parts) * _PART_BYTES > KEY_BYTES_MAX + _PART_BYTES:
            raise InvalidRequest("the cursor has no valid place among expirations: take one from `event.cursor`")
        key = b"".join(part.to_bytes(8).lstrip(b"\0")[1:] for part in parts)
        return cls(min(time, now), key or _AFTER_ALL_KEYS)


class ExpiryFeed(LogFeed):
    """A `LogFeed` that also has expirations."""

    def check(self, now: Millis) -> None:
        """Raises NotLeader, NoLeader, NotYetAvailable or InvalidRequest."""
        super().check(now)
        if not self.partition.carrier.carries_partitions:
            raise NotYetAvailable("expirations need format level 2, and a keyspace that has moved to shared groups")
        if not self._state.keeps_history:
            raise InvalidRequest("expirations need a keyspace that keeps history: `keyspace alter` can set it")

    @property
    def next_expiry(self) -> Millis:
        """The time of the log from which on there may be a change without a write."""
        return self._state.next_expiry()

    @property
    def end_position(self) -> Context:
        return Mark(self._state.log_time).added_to(super().end_position)

    def mark_of(self, position: Context) -> Mark:
        """Raises InvalidRequest."""
        return Mark.of(position, self._state.log_time)

    def after(self, position: Context) -> Iterator[ChangeBatch]:
        state = self._state
        mark = self.mark_of(position)
        if mark < Mark(state.removed_expiry):
            raise FeedCompacted("values have expired since the cursor, and are older than the keyspace's history")
        for together in super().after(position):
            expired = [row for _, change in together.rows for row in self._expired_before(change, mark)]
            reached = mark.added_to(decode_context(together.position))
            yield together._replace(position=encode_context(reached), rows=expired + together.rows)
        end = super().end_position
        for expires, key, stamp in state.expired_after(*mark):
            reached = Mark(expires, key).added_to(end)
            yield ChangeBatch(encode_context(reached), expires << COUNTER_BITS, [_row_of(key, stamp, expires)])

    def _expired_before(self, row: msgspec.Raw, mark: Mark) -> Iterator[tuple[bytes, msgspec.Raw]]:
        """Yield the expiration of the version that a write has replaced, if it had expired after the mark."""
        if row is UNKNOWN_CHANGE:
            return
        change = _CHANGES.decode(row)
        stamp, _, expires = self._state.version_before(change.key, change.stamp) or (0, None, 0)
        if 0 < expires <= change.stamp >> COUNTER_BITS and Mark(expires, change.key) > mark:
            yield _row_of(change.key, stamp, expires)


def without_foreign_key(position: bytes, prefix: bytes, *, is_key: bool) -> bytes:
    """Return a position with the same meaning for a watch of this prefix or key, but without any other key.

    The user of the watch may have no right to the key of a mark. The mark moves on over keys that cannot match.
    """
    at = decode_context(position)
    if EXPIRY_MARK + 1 not in at:
        return position
    time, key = Mark.of(at, at[EXPIRY_MARK])
    if key == prefix or (not is_key and key.startswith(prefix)):
        return position
    mark = Mark(time, _last_key_before(prefix)) if key < prefix else Mark(time)
    return encode_context(mark.added_to(at))


def _last_key_before(key: bytes) -> bytes:
    return (key[:-1] + bytes([key[-1] - 1])).ljust(KEY_BYTES_MAX, b"\xff") if key[-1] else key[:-1]


def _row_of(key: bytes, stamp: int, expires: int) -> tuple[bytes, msgspec.Raw]:
    return key, encode_row(FeedChange(key, stamp, None, expires))
