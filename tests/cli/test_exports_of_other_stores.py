"""Files that Redis, Valkey, etcd, Consul, MongoDB and SQLite write are imported with all their keys and values."""

import io
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats import redis_commands
from kvstore.cli.file_formats.pairs import BadLine, Note, Pair, ReadOptions
from kvstore.cli.file_formats.reading import read_pairs
from kvstore.data_model.typed_values import fields_of, members_of, to_plain_value

EXPORTS = Path(__file__).parent / "exports"
"""Files that the programs of other stores wrote, all with similar keys."""
YEAR_2100 = datetime(2100, 1, 1, tzinfo=UTC)
REDIS = {
    b"user:1": b"Ada",
    b"count": b"-70000",
    b"bin\xff": b"\x00\xff\r\n",
    b"text": b'say "hi"\n' * 12,
    b"session": b"tok",
    b"hash": {"name": "Grüße", "age": "36", "long": "x" * 70},
    b"list": ["a", "-1", "300", "70000", "b" * 200, "5000000000"],
    b"ints": ["1", "300"],
    b"set": ["a"],
    b"zset": {"ada": 1, "eve": 2.5, "top": "inf"},
    b"table": {"f": "v" * 300},
    b"plain": ["c" * 9000],
}


def read(data: bytes, **options: Any) -> list[Pair | BadLine | Note]:
    return list(read_pairs(io.BytesIO(data), ReadOptions(**options)))


def read_export(name: str, expiring: bytes = b"") -> tuple[dict[bytes, Any], list[str]]:
    """Return the values, decoded if they are JSON, and the notes about the file. One key expires."""
    values, texts = {}, []
    for entry in read((EXPORTS / name).read_bytes()):
        if isinstance(entry, Pair):
            value = to_plain_value(entry.value)
            values[entry.key] = msgspec.json.decode(value) if value[:1] in (b"{", b"[") else value
            assert entry.expires == (YEAR_2100 if entry.key == expiring else None)
        else:
            texts.append(entry.text if isinstance(entry, Note) else entry.reason)
    return values, texts


@pytest.mark.parametrize("name", ["redis-6.rdb", "redis-8.rdb", "valkey-9.rdb"])
def test_a_dump_of_redis(name: str) -> None:
    values, texts = read_export(name, expiring=b"session")
    expiring = {} if name == "redis-6.rdb" else {b"expiring": {"a": "1", "b": "2"}}
    assert values == REDIS | expiring
    assert texts[-1] == "left out: " + ("1 expiry time of a field, " if expiring else "") + "1 stream"


def test_a_dump_that_is_cut_short_or_too_new_keeps_what_was_read() -> None:
    dump = (EXPORTS / "redis-8.rdb").read_bytes()
    found = read(dump[:600])
    assert [type(entry) for entry in found[:2]] == [Pair, Pair]
    assert [entry.detail for entry in found if isinstance(entry, BadLine)] == ["the file is cut short"]
    pair, bad = read(b"REDIS0099\x00\x01a\x011\x63\x01b\x01x")
    assert pair == Pair(1, b"a", b"1") and isinstance(bad, BadLine) and "newer version" in bad.detail


def test_any_damaged_byte_is_reported_or_read() -> None:
    dump = (EXPORTS / "redis-6.rdb").read_bytes()
    for at in range(0, len(dump), 5):
        for damaged in (dump[:at] + b"\xff" + dump[at + 1 :], dump[:at] + dump[at + 1 :]):
            with suppress(CommandRefused):
                read(damaged)


def test_an_append_only_file_of_redis() -> None:
    values, texts = read_export("redis-6.aof", expiring=b"count")
    assert values == {
        b"user:2": b"Ada L.", b"queue": ["z", "a", "b"], b"hash": {"name": "Ada", "age": "38"}, b"set": ["b"],
        b"count": b"42", b"recent": ["2", "3"],
    }  # fmt: skip
    assert texts[0].startswith("SETRANGE is not read, so the key is left out")


def test_a_script_for_redis_cli() -> None:
    script = rb"""# users
set user:1 "Ada \"L\"\n\xff" EXAT 4102444800
SET 'a b' 'it\'s'
MSET c 1 d 2
SETNX c 3
SET e "
"""
    bad, *pairs = read(script)
    assert pairs == [
        Pair(1, b"user:1", b'Ada "L"\n\xff', YEAR_2100),
        Pair(2, b"a b", b"it's"),
        Pair(3, b"c", b"1"),
        Pair(4, b"d", b"2"),
    ]
    assert isinstance(bad, BadLine) and bad.line == 6 and "not closed" in bad.detail


def test_hashes_and_sets_of_redis_keep_their_type() -> None:
    fields, members = read(b'HSET h a 1 "\\xff" ""\nSADD s x y\n')
    assert fields_of(fields.value) == {b"a": b"1", b"\xff": b""} and members_of(members.value) == [b"x", b"y"]


@pytest.mark.parametrize(
    "line", [b"HSET h name Ada Quill town Leeds", b"HMSET new a 1 b", b"MSET a 1 b", b"ZADD z 2 b 3", b"ZADD z 2 b x c"]
)
def test_no_part_of_a_refused_command_is_imported(line):
    before = b"HSET h a 1\nZADD z 1 a\n"
    bad, *rest = read(before + line + b"\n")
    assert isinstance(bad, BadLine) and rest == read(before)


def test_copies_and_values_that_are_not_known() -> None:
    found = read(
        b"RPUSH l 1\nCOPY l m\nRPUSH m 2\nRENAME l l\nSET a 1\nSETRANGE a 0 x\nAPPEND a y\nCOPY a b\n"
        b"SET c 1\nSETRANGE c 0 x\nDEL c\nINCR c\n"
    )
    values = {entry.key: entry.value for entry in found if isinstance(entry, Pair)}
    assert values == {b"l": b'["1"]', b"m": b'["1","2"]', b"c": b"1"}


def test_a_pop_of_zero_elements_keeps_the_list() -> None:
    found = read(b"RPUSH l a b c\nRPOP l 0\nLPOP l 0\nRPOP l\n")
    assert [entry.value for entry in found if isinstance(entry, Pair)] == [b'["a","b"]']


def test_a_script_with_old_line_ends() -> None:
    assert read(b"SET a 1\rSET b 2\r") == [Pair(1, b"a", b"1"), Pair(2, b"b", b"2")]


def test_replayed_commands_use_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redis_commands, "_MEMORY_BYTES", 1)
    assert read_export("redis-6.aof", expiring=b"count")[0][b"hash"] == {"name": "Ada", "age": "38"}


def test_tables_of_redis_cli() -> None:
    assert read_export("redis-cli.csv")[0] == {b"long": b"x" * 70, b"name": "Grüße".encode(), b"age": b"36"}
    *_, a, b = read(b'"a","say \\"hi\\"\\n"\n"b","\\xc3\\xbc"\n', no_header=True)
    assert (a, b) == (Pair(1, b"a", b'say "hi"\n'), Pair(2, b"b", "ü".encode()))
    assert read(b'"a","C:\\new"\n', no_header=True)[-1] == Pair(1, b"a", b"C:\\new"), "plain CSV has no escapes"


def test_exports_of_other_stores() -> None:
    assert read_export("consul.json")[0] == {b"bin": b"\xff\x00", b"empty": b"", b"user/1": b"Ada"}
    values, texts = read_export("etcd.json")
    assert values == {b"bin\xff": b"\xfe\x01\n", b"user:1": b"Ada", "é".encode(): {"n": 1.5}}
    assert "has a lease" in texts[0]
    assert read_export("mongodb.json")[0] == {
        b"user:1": {"_id": "user:1", "n": 1.5, "nan": "NaN", "born": "1950-01-01T00:00:00Z"},
        b"6b2cf19f9f3c7b7d9d1c9cdb": {
            "_id": "6b2cf19f9f3c7b7d9d1c9cdb", "price": "19.90", "at": "2026-12-24T08:30:00Z",
        },
    }  # fmt: skip


def test_sql_of_sqlite() -> None:
    found = read((EXPORTS / "sqlite.sql").read_bytes())
    assert {entry.key: entry.value for entry in found if isinstance(entry, Pair)} == {
        b"a": b"1",
        b"b": b"\x00\xff",
        b"c": b"3.5",
        b"d": b"q'uo;te\nx",
    }
    with pytest.raises(CommandRefused, match="SQLite cannot execute"):
        read(b"CREATE TABLE `kv` (`key` text, `value` text) ENGINE=InnoDB;\n")


def test_sql_does_not_touch_other_files(tmp_path: Path) -> None:
    with pytest.raises(CommandRefused):
        read(f"BEGIN;\nATTACH '{tmp_path}/other.db' AS other;\nCREATE TABLE other.kv(key, value);\n".encode())
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("text", [b"user:1\nAda\n", b'user:1\n{"a": 1, "b": 2}\nuser:2\n{"a": 2}\n'])
def test_keys_and_values_in_turn_are_refused(text: bytes) -> None:
    with pytest.raises(CommandRefused) as caught:
        read(text)
    assert "-w json" in caught.value.remedy
