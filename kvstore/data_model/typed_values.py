"""Hashes, sets and locks that are stored as one value, and the strings that could be mistaken for them.

    hash    := MAGIC "h" (0xFF name 0xFE value)…
    set     := MAGIC "s" (0xFF member 0xFE)…
    string  := its bytes, or MAGIC "t" and its bytes if they begin like a hash, a set or a CRDT
    lock    := MAGIC "t" holder, where the holder does not begin like those

Names and values contain neither separator: 0xFD, 0xFE and 0xFF are written as 0xFD and one more byte. So one search
finds an entry, and a change of a few entries does not decode the others. Entries are in the order of insertion.

A lock or an election has the form of a string that was escaped without need, which no put writes. So nodes and clients
of 1.0 read it as the string that it was in their release, and so does `type_of`, on which the state machine depends.

Storage, replication, history and backups treat these values like any other.
"""

from collections.abc import Collection, Mapping
from typing import Final, Literal

import msgspec

from kvstore.core.errors import InvalidRequest, WrongType
from kvstore.core.text_format import quoted
from kvstore.crdt import state as crdt

MAGIC: Final = b"\xc1kvstore\x9e\x07type\xc1\x01"
"""No text and no MessagePack begins like this. The last byte is the version of the encoding."""

Container = Literal["hash", "set"]
ValueType = Literal["string", "hash", "set", "crdt"]

_ESCAPED: Final = MAGIC + b"t"
_ESCAPED_STRINGS: Final = (_ESCAPED + MAGIC, _ESCAPED + crdt.MAGIC)
_HEADS: Final[dict[Container, bytes]] = {"hash": MAGIC + b"h", "set": MAGIC + b"s"}
_TYPES: Final = {head: kind for kind, head in _HEADS.items()}
_HEAD_BYTES: Final = len(_ESCAPED)
_ENTRY = b"\xff"
_VALUE = b"\xfe"
SEARCHES_MAX: Final = 8
"""For more names than this, it is faster to split all entries than to search for each."""


def type_of(stored: bytes) -> ValueType:
    if stored.startswith(crdt.MAGIC):
        return "crdt"
    return _TYPES.get(stored[:_HEAD_BYTES], "string")


def check_type(stored: bytes | None, wanted: ValueType) -> None:
    """Check the type of a value, if there is one. Raises WrongType."""
    if stored is not None and (found := type_of(stored)) != wanted:
        holds = "a CRDT" if found == "crdt" else f"a {found}"
        raise WrongType(f"the key holds {holds}, not a {wanted}; nothing was written")


# ── strings ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def escape(plain: bytes) -> bytes:
    """Return the stored form of a string.

    >>> escape(b"Ada"), type_of(escape(MAGIC + b"h"))
    (b'Ada', 'string')
    """
    return _ESCAPED + plain if plain.startswith((MAGIC, crdt.MAGIC)) else plain


def escape_marked(plain: bytes) -> bytes:
    """Return the stored form for a put of the client or of gRPC, where the bytes of a CRDT restore that CRDT."""
    return _ESCAPED + plain if plain.startswith(MAGIC) else plain


def string_of(stored: bytes) -> bytes:
    """Return the bytes of a string, or a CRDT as JSON. Raises WrongType for a hash or a set."""
    if stored.startswith(MAGIC):
        check_type(stored, "string")
    return to_plain_value(stored)


def to_plain_value(stored: bytes) -> bytes:
    """Return any stored value as `get` returns it: a string as it was written, all other types as JSON.

    A hash with a name that is not UTF-8 is a list of pairs, because the names of a JSON object are text.
    """
    if not stored.startswith(MAGIC):
        return crdt.to_plain_value(stored)
    match type_of(stored):
        case "set":
            return msgspec.json.encode(crdt.to_json_value(members_of(stored)))
        case "hash":
            pairs = crdt.to_json_value([[name, value] for name, value in fields_of(stored).items()])
            return msgspec.json.encode(dict(pairs) if all(isinstance(name, str) for name, _ in pairs) else pairs)
    return stored.removeprefix(_ESCAPED)


# ── locks ─────────────────────────────────────────────────────────────────────────────────────────────────────────────

LOCK_WITHOUT_HOLDER: Final = _ESCAPED
"""How every lock begins. A scan for keys only returns this much of it, so that the client can leave it out."""
HOLDS_LOCK: Final = "holds a lock or an election, not data"


def as_lock(holder: bytes) -> bytes:
    """Return the stored form of a lock, whose `to_plain_value` is the holder. Raises InvalidRequest.

    >>> is_lock(as_lock(b"Ada")), is_lock(escape(as_lock(b"Ada"))), to_plain_value(as_lock(b"Ada"))
    (True, False, b'Ada')
    """
    if not is_lock(stored := _ESCAPED + holder):
        raise InvalidRequest("the value of a lock must not begin like a stored hash, set or CRDT: choose another")
    return stored


def is_lock(stored: bytes | None) -> bool:
    return stored is not None and stored.startswith(_ESCAPED) and not stored.startswith(_ESCAPED_STRINGS)


def lock_error(key: bytes | None) -> WrongType:
    """Return the error for a read or write that takes a lock for data."""
    name = "the key" if key is None else quoted(key)
    return WrongType(
        f"{name} {HOLDS_LOCK}; nothing was done. Keep data under another key. To see the holder, call "
        "lock(name).holder(), election(name).leader() or Locks.Holder of gRPC, or run `kvstore lock NAME --holder`. "
        "To end it, call lock(name).force_release(), or run `kvstore lock NAME --force-release`",
        key=key,
    )


# ── hashes and sets ───────────────────────────────────────────────────────────────────────────────────────────────────


def fields_of(stored: bytes | None, names: Collection[bytes] | None = None) -> dict[bytes, bytes]:
    """Return all fields of a hash, or those with these names that exist. Raises WrongType."""
    return entries_of(stored, "hash", names)


def members_of(stored: bytes | None, names: Collection[bytes] | None = None) -> list[bytes]:
    """Return all members of a set, or those of `names` that it has. Raises WrongType."""
    return list(entries_of(stored, "set", names))


def length_of(stored: bytes | None, kind: Container) -> int:
    """Return the number of fields or members. Raises WrongType."""
    check_type(stored, kind)
    return 0 if stored is None else stored.count(_ENTRY)


def entries_of(stored: bytes | None, kind: Container, names: Collection[bytes] | None) -> dict[bytes, bytes]:
    """Return the entries with these names (None: all). The values of a set are empty. Raises WrongType."""
    check_type(stored, kind)
    if stored is None:
        return {}
    if names is None:
        entries = _split(stored)
        return {_unquote(name): _unquote(value) for name, value in entries.items()} if b"\xfd" in stored else entries
    if len(names) > SEARCHES_MAX:
        entries = _split(stored)
        return {name: _unquote(value) for name in names if (value := entries.get(_quote(name))) is not None}
    places = ((name, _find(stored, name)) for name in names)
    return {name: _unquote(stored[place[1] : place[2]]) for name, place in places if place is not None}


def with_entries(stored: bytes | None, kind: Container, changes: Mapping[bytes, bytes | None]) -> bytes | None:
    """Return a value of this type with entries set, or removed (None). Return None if it is empty then."""
    data = _HEADS[kind] if stored is None else stored

    # Many changes decode the whole value once. A few each search for their entry, and a new one goes to the end.
    if len(changes) > SEARCHES_MAX:
        entries = _split(data)
        for name, value in changes.items():
            if value is None:
                entries.pop(_quote(name), None)
            else:
                entries[_quote(name)] = _quote(value)
        data = _ENTRY.join([_HEADS[kind], *map(_VALUE.join, entries.items())])
    else:
        for name, value in changes.items():
            start, _, end = _find(data, name) or (len(data), 0, len(data))
            entry = b"" if value is None else _ENTRY + _quote(name) + _VALUE + _quote(value)
            data = b"".join((memoryview(data)[:start], entry, memoryview(data)[end:]))

    return data if len(data) > _HEAD_BYTES else None


def _find(stored: bytes, name: bytes) -> tuple[int, int, int] | None:
    """Return where an entry begins, where its value begins, and where it ends."""
    head = _ENTRY + _quote(name) + _VALUE
    start = stored.find(head)
    if start < 0:
        return None
    end = stored.find(_ENTRY, start + len(head))
    return start, start + len(head), len(stored) if end < 0 else end


def _split(stored: bytes) -> dict[bytes, bytes]:
    """Return all entries, still quoted."""
    parts = stored.replace(_VALUE, _ENTRY).split(_ENTRY)
    return dict(zip(parts[1::2], parts[2::2], strict=False))


def _quote(data: bytes) -> bytes:
    return data.replace(b"\xfd", b"\xfd\0").replace(_VALUE, b"\xfd\1").replace(_ENTRY, b"\xfd\2")


def _unquote(data: bytes) -> bytes:
    return data.replace(b"\xfd\2", _ENTRY).replace(b"\xfd\1", _VALUE).replace(b"\xfd\0", b"\xfd")
