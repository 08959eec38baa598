"""Decodes dumps of Redis and Valkey (RDB) key by key.

A dump is a sequence of records: an opcode with its arguments, or the type of a value, the key and the value. Small
collections are stored as one string, a listpack, or a ziplist before Redis 7.
"""

import math
import struct
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import BinaryIO

from kvstore.cli.file_formats.redis_checksum import Checksum

Value = bytes | list[bytes] | dict[bytes, None] | dict[bytes, float] | dict[bytes, bytes]
"""A string, list, set, sorted set or hash."""


@dataclass(slots=True)
class RedisKey:
    """A key of Redis."""

    database: int
    key: bytes
    value: Value
    expires_ms: int | None = None
    """Milliseconds since 1970."""


MAGICS = (b"REDIS0", b"VALKEY")
STRING_BYTES_MAX = 512 << 20
"""Maximum length of a string in Redis."""

# The type codes of RDB. A type has one code for each of its encodings.
_LISTS = (1, 10, 14, 18)
_SETS = (2, 11, 20)
_SORTED_SETS = (3, 5, 12, 17)
_HASHES = (4, 9, 13, 16, 22, 24, 25)
_STREAMS = (15, 19, 21, 26, 27)
_MODULE = 7
_WITHOUT_CHECKSUM = (b"REDIS0001", b"REDIS0002", b"REDIS0003", b"REDIS0004")
_DATABASES_MAX = 1 << 31


class DamagedDump(ValueError):
    """The rest of the dump cannot be read."""


class WrongChecksum(DamagedDump):
    """The dump was read to its end, but any of its keys may be wrong."""


class DumpReader:
    """Reads a dump from a stream. Afterwards, the stream stands behind it."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._checksum = Checksum()
        self.skipped: Counter[str] = Counter()
        """Counts what is left out, by kind."""
        self.has_commands = False
        """Whether commands may follow the dump: it is the beginning of an append-only file."""

    def __iter__(self) -> Iterator[RedisKey]:
        """Yield all keys. Raises DamagedDump."""
        try:
            yield from self._records()
        except EOFError:
            raise DamagedDump("the file is cut short") from None
        except DamagedDump:
            raise
        except (LookupError, ValueError) as error:
            raise DamagedDump(f"a value is not valid: {error}") from error

    def _records(self) -> Iterator[RedisKey]:
        version = self._bytes(9)
        is_valkey = version.startswith(b"VALKEY")
        database = 0
        expires = None

        while (kind := self._byte()) != 255:
            match kind:
                case 254:  # the database of the following keys
                    database = checked_database(self._length())
                case 253:  # the expiry of the next key, in seconds or milliseconds
                    expires = 1000 * _number(self._bytes(4))
                case 252:
                    expires = _number(self._bytes(8))
                case 251:  # sizes of tables
                    self._lengths(2)
                case 250:  # a remark
                    name = self._string()
                    content = self._string()
                    self.has_commands |= name in (b"aof-preamble", b"aof-base") and content == b"1"
                case 249:  # how often the key is used
                    self._byte()
                case 248:  # how long it was not used
                    self._length()
                case 247:  # data of a module
                    self._length()
                    self._skip_module()
                case 245:  # a library of functions
                    self._string()
                case 244:  # a slot of a cluster
                    self._lengths(3)
                case _ if kind < 240:
                    key = self._string()
                    value = self._value(kind, is_valkey)
                    if value is not None:
                        yield RedisKey(database, key, value, expires)
                    expires = None
                case _:
                    raise DamagedDump(f"the record {kind} is from a newer version of Redis")

        if version not in _WITHOUT_CHECKSUM:
            computed = self._checksum.value()
            if int.from_bytes(self._bytes(8), "little") not in (0, computed):  # 0: `rdbchecksum no`
                raise WrongChecksum

    def _value(self, kind: int, is_valkey: bool) -> Value | None:
        """Return the value of a key; None if values of this type are left out."""
        if kind == 0:
            return self._string()
        if kind in _LISTS:
            return self._list(kind)
        if kind in _SETS:
            return dict.fromkeys(self._set(kind))
        if kind in _SORTED_SETS:
            return self._sorted_set(kind)
        if kind in _HASHES:
            return self._hash(kind, is_valkey)

        if kind in _STREAMS:
            self._skip_stream(kind)
            name = "stream"
        elif kind == _MODULE:
            self._length()
            self._skip_module()
            name = "value of a module"
        else:
            raise DamagedDump(f"values of type {kind} are from a newer version of Redis")
        self.skipped[name] += 1
        return None

    # ── collections ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _list(self, kind: int) -> list[bytes]:
        if kind == 1:
            return self._strings()
        if kind == 10:
            return list(_ziplist(self._string()))

        # A quicklist is a sequence of packed nodes. In its second version, a node may also be one plain element.
        unpack = _ziplist if kind == 14 else _listpack
        found: list[bytes] = []
        for _ in range(self._length()):
            is_plain = kind == 18 and self._length() == 1
            node = self._string()
            found += [node] if is_plain else unpack(node)
        return found

    def _set(self, kind: int) -> list[bytes]:
        if kind == 2:
            return self._strings()
        text = self._string()
        return list(_listpack(text) if kind == 20 else _intset(text))

    def _sorted_set(self, kind: int) -> dict[bytes, float]:
        if kind in (3, 5):
            return {self._string(): self._score(kind) for _ in range(self._length())}
        members = iter(_listpack(self._string()) if kind == 17 else _ziplist(self._string()))
        return {member: float(score) for member, score in zip(members, members, strict=True)}

    def _score(self, kind: int) -> float:
        if kind == 5:
            (score,) = struct.unpack("<d", self._bytes(8))
            return float(score)
        length = self._byte()
        special = {253: math.nan, 254: math.inf, 255: -math.inf}
        return special[length] if length in special else float(self._bytes(length))

    def _hash(self, kind: int, is_valkey: bool) -> dict[bytes, bytes]:
        """Return a hash."""
        if kind == 4:
            return {self._string(): self._string() for _ in range(self._length())}
        if kind in (24, 25):
            self._bytes(8)  # the first expiry time
        if kind in (22, 24):
            return dict(self._expiring_field(is_valkey) for _ in range(self._length()))

        text = self._string()
        if kind == 25:
            cells = iter(_listpack(text))
            fields = list(zip(cells, cells, cells, strict=True))
            self.skipped["expiry time of a field"] += sum(expiry != b"0" for _, _, expiry in fields)
            return {name: value for name, value, _ in fields}

        unpack = {9: _zipmap, 13: _ziplist}.get(kind, _listpack)
        cells = iter(unpack(text))
        return dict(zip(cells, cells, strict=True))

    def _expiring_field(self, is_valkey: bool) -> tuple[bytes, bytes]:
        """Return a field of a hash. Its expiry time stands before it in Redis, behind it in Valkey."""
        has_expiry = not is_valkey and self._length() != 0
        field = (self._string(), self._string())
        has_expiry |= is_valkey and _number(self._bytes(8)) != -1
        self.skipped["expiry time of a field"] += has_expiry
        return field

    def _skip_stream(self, kind: int) -> None:
        """Read past a stream, including its consumer groups. Later type codes have more fields."""
        for _ in range(self._length()):
            self._string(), self._string()
        self._lengths(3 if kind == 15 else 8)
        for _ in range(self._length()):
            self._string()
            self._lengths(2 if kind == 15 else 3)
            for _ in range(self._length()):
                self._bytes(24)
                self._length()
            for _ in range(self._length()):
                self._string()
                self._bytes(8 if kind < 21 else 16)
                self._bytes(16 * self._length())
            if kind == 27:
                self._bytes(16 * self._length())
        if kind >= 26:
            self._lengths(2)
            for _ in range(self._length()):
                self._string()
                for _ in range(self._length()):
                    self._string()
                    self._lengths(2)
            self._lengths(2)

    def _skip_module(self) -> None:
        while kind := self._length():
            if kind == 5:
                self._string()
            elif kind in (3, 4):
                self._bytes(4 if kind == 3 else 8)
            else:
                self._length()

    # ── basic types ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _bytes(self, count: int) -> bytes:
        if count > STRING_BYTES_MAX:
            raise DamagedDump(f"a string would have {count:,} bytes")
        data = self._stream.read(count)
        if len(data) < count:
            raise EOFError
        self._checksum.update(data)
        return data

    def _byte(self) -> int:
        return self._bytes(1)[0]

    def _length(self) -> int:
        length, is_encoding = self._length_or_encoding()
        if is_encoding:
            raise DamagedDump("a length is missing")
        return length

    def _lengths(self, count: int) -> None:
        for _ in range(count):
            self._length()

    def _length_or_encoding(self) -> tuple[int, bool]:
        first = self._byte()
        if first < 0x40:
            return first, False
        if first < 0x80:
            return (first & 0x3F) << 8 | self._byte(), False
        if first >= 0xC0:
            return first & 0x3F, True
        return int.from_bytes(self._bytes(8 if first == 0x81 else 4), "big"), False

    def _strings(self) -> list[bytes]:
        return [self._string() for _ in range(self._length())]

    def _string(self) -> bytes:
        length, is_encoding = self._length_or_encoding()
        if not is_encoding:
            return self._bytes(length)
        if length < 3:  # the encodings 0 to 2 are integers of 1, 2 and 4 bytes, and 3 is LZF
            return b"%d" % _number(self._bytes(1 << length))
        if length > 3:
            raise DamagedDump(f"there is no encoding {length}")
        packed = self._length()
        length = self._length()
        return _decompressed(self._bytes(packed), length)


def checked_database(number: int) -> int:
    """Return the number of a Redis database. Raises ValueError if it is out of range."""
    if not 0 <= number < _DATABASES_MAX:
        raise ValueError("the number of the database is out of range")
    return number


def _decompressed(data: bytes, length: int) -> bytes:
    """Decompress LZF."""
    found = bytearray()
    at = 0
    while at < len(data):
        control = data[at]
        if control < 32:  # a literal run of `control + 1` bytes
            end = at + control + 2
            found += data[at + 1 : end]
            at = end
            continue

        # A copy of earlier output: three bits have its length, or say that a byte adds to it, and 13 its distance.
        count = (control >> 5) + 2
        if count == 9:
            at += 1
            count += data[at]
        begin = len(found) - ((control & 31) << 8) - data[at + 1] - 1
        if begin < 0:
            raise DamagedDump("a compressed string is not valid")
        at += 2

        piece = found[begin : begin + count]
        if len(piece) < count:  # the copy reaches into what it writes
            piece = (piece * (count // len(piece) + 1))[:count]
        found += piece

    if len(found) != length:
        raise DamagedDump("a compressed string is not valid")
    return bytes(found)


def _number(data: bytes) -> int:
    return int.from_bytes(data, "little", signed=True)


def _listpack(data: bytes) -> Iterator[bytes]:
    at = 6  # after the total size and the number of entries
    while (first := data[at]) != 255:
        begin = at
        if first < 0x80:  # an unsigned number of 7 bits
            found = b"%d" % first
            at += 1
        elif first < 0xC0:  # a string whose length has 6 bits
            at += 1 + (first & 0x3F)
            found = data[begin + 1 : at]
        elif first < 0xE0:  # a signed number of 13 bits
            number = (first & 0x1F) << 8 | data[at + 1]
            found = b"%d" % (number - (number >> 12 << 13))
            at += 2
        elif first < 0xF0:  # a string whose length has 12 bits
            at += 2 + ((first & 0xF) << 8 | data[at + 1])
            found = data[begin + 2 : at]
        elif first == 0xF0:  # a string whose length has 32 bits
            at += 5 + int.from_bytes(data[at + 1 : at + 5], "little")
            found = data[begin + 5 : at]
        else:  # a signed number of whole bytes
            size = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}[first]
            found = b"%d" % _number(data[at + 1 : at + 1 + size])
            at += 1 + size
        yield found

        length = at - begin  # repeated behind the entry, in groups of seven bits
        at += 1 + (length > 127) + (length > 16382) + (length > 2097150) + (length > 268435454)


def _ziplist(data: bytes) -> Iterator[bytes]:
    at = 10  # after the total size, the offset of the last entry and the number of entries
    while data[at] != 255:
        at += 1 if data[at] < 254 else 5  # the length of the entry before
        first = data[at]
        if first < 0xC0:
            head = (1, 2, 5)[first >> 6]
            length = first & 0x3F if head == 1 else int.from_bytes(data[at + 1 : at + 5], "big")
            if head == 2:
                length = (first & 0x3F) << 8 | data[at + 1]
            at += head + length
            yield data[at - length : at]
        elif first > 0xF0 and first < 0xFE:
            at += 1
            yield b"%d" % ((first & 0xF) - 1)
        else:
            size = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}[first]
            at += 1 + size
            yield b"%d" % _number(data[at - size : at])


def _intset(data: bytes) -> Iterator[bytes]:
    size = int.from_bytes(data[:4], "little")
    return (b"%d" % _number(data[at : at + size]) for at in range(8, len(data), size))


def _zipmap(data: bytes) -> Iterator[bytes]:
    """Yield names and values in turn. A value has a length, the number of unused bytes behind it, and its text."""
    at = 1
    is_value = False
    while data[at] != 255:
        length, at = (data[at], at + 1) if data[at] < 254 else (int.from_bytes(data[at + 1 : at + 5], "little"), at + 5)
        unused = data[at] if is_value else 0
        at += is_value
        yield data[at : at + length]
        at += length + unused
        is_value = not is_value
