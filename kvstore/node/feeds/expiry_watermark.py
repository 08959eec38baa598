"""How far a watch has received expirations, and how that is written into its cursor.

Expirations have no log entries. `ExpiryFeed` delivers them in the order of (time, key), and a *watermark* is a point in
that order. It is part of the position that a client sends back with its next request.

A position maps numbered slots to 64-bit numbers. Slot `EXPIRY_WATERMARK` has the time. The following slots have the
key, seven bytes in each, after a byte 1 that preserves leading zeros.
"""

from typing import Final, NamedTuple

from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.core.errors import InvalidRequest
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.data_model.change_feed import EXPIRY_WATERMARK
from kvstore.node.feeds.feed import KeyFilter

_AFTER_ALL_KEYS: Final = b"\xff" * (KEY_BYTES_MAX + 1)
_PART_BYTES: Final = 7


class ExpiryWatermark(NamedTuple):
    """The last expiration that was delivered. Without a key, it is after all expirations at that time."""

    time: int
    key: bytes = _AFTER_ALL_KEYS

    def added_to(self, position: Context) -> Context:
        """Return a position with this watermark in place of its own."""
        starts = () if self.key == _AFTER_ALL_KEYS else range(0, len(self.key), _PART_BYTES)
        parts = [int.from_bytes(b"\1" + self.key[start : start + _PART_BYTES]) for start in starts]
        in_log = {slot: number for slot, number in position.items() if slot < EXPIRY_WATERMARK}
        return in_log | dict(enumerate([self.time, *parts], EXPIRY_WATERMARK))

    @classmethod
    def of(cls, position: Context, now: int) -> "ExpiryWatermark":
        """Return the watermark of a position; if it has none, expirations begin `now`. Raises InvalidRequest."""
        time, *parts = [number for slot, number in sorted(position.items()) if slot >= EXPIRY_WATERMARK] or [now]
        if min([time, *parts]) < 0 or len(parts) * _PART_BYTES > KEY_BYTES_MAX + _PART_BYTES:
            raise InvalidRequest("the cursor has no valid place among expirations: take one from `event.cursor`")
        key = b"".join(part.to_bytes(8).lstrip(b"\0")[1:] for part in parts)
        return cls(min(time, now), key or _AFTER_ALL_KEYS)


def without_foreign_key(position: bytes, key_filter: KeyFilter) -> bytes:
    """Return a position with the same meaning for a watch of this prefix or key, but without any other key.

    The user of the watch may have no right to the key of a watermark. The watermark moves on over keys that cannot
    match.
    """
    decoded = decode_context(position)
    if EXPIRY_WATERMARK + 1 not in decoded:  # the watermark has no key
        return position
    time, key = ExpiryWatermark.of(decoded, decoded[EXPIRY_WATERMARK])
    if key_filter.matches(key):
        return position
    watermark = ExpiryWatermark(time)
    if key < key_filter.prefix:
        watermark = ExpiryWatermark(time, _last_key_before(key_filter.prefix))
    return encode_context(watermark.added_to(decoded))


def _last_key_before(key: bytes) -> bytes:
    if not key[-1]:
        return key[:-1]
    return (key[:-1] + bytes([key[-1] - 1])).ljust(KEY_BYTES_MAX, b"\xff")
