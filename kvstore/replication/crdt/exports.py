"""Ties an exported CRDT to its key, so that it can be imported under another one.

The keys of a partition share their actors. So the context of one key covers dots of the others, and a merge across keys
would take those for removed. An export therefore appends a hash of the key to the context. An import removes it, and
gives the value other actors if the key is another one.
"""

from contextlib import suppress
from hashlib import blake2s
from typing import Final

from kvstore.core.errors import Corruption
from kvstore.crdt.data_types import Dot
from kvstore.crdt.state import MAGIC, decode_parts, encode_parts
from kvstore.replication.crdt.imports import derived_actor
from kvstore.replication.crdt.ordered_updates import LEADER

KEY_MARK: Final = 2
"""An actor that never writes. Its counter is the hash of the key."""


def exported_value(key: bytes, stored: bytes) -> bytes:
    """Return a value for a file. Plain values stay as they are, like those of leader mode, whose dots no merge uses."""
    seen, fields = _parts_of(stored)
    if all(actor == LEADER for actor, _ in seen):
        return stored
    return encode_parts([*seen, (KEY_MARK, _hash_of(key))], fields)


def imported_value(key: bytes, exported: bytes) -> bytes:
    """Return the value to write to this key. At the key that it came from, this undoes `exported_value`."""
    seen, fields = _parts_of(exported)
    if not seen:
        return exported
    mark, origin = seen.pop()
    if mark != KEY_MARK:
        return exported
    if origin != _hash_of(key):
        seen = [(_actor_elsewhere(actor, origin), counter) for actor, counter in seen]
    return encode_parts(seen, fields)


def _parts_of(value: bytes) -> tuple[list[Dot], bytes]:
    """Return the context and the encoded fields. A plain value has neither."""
    if value.startswith(MAGIC):
        with suppress(Corruption):
            return decode_parts(value)
    return [], b""


def _hash_of(key: bytes) -> int:
    return int.from_bytes(blake2s(key, digest_size=6).digest()) + 1


def _actor_elsewhere(actor: int, origin: int) -> int:
    """Return the same actor for each export of one key, so that a later export replaces an earlier one."""
    return actor if actor == LEADER else derived_actor(b"%d %d" % (actor, origin))
