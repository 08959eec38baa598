"""Import and export files: exported data is read back, and errors name their line."""

import gzip
import io
import json
import sqlite3
from compression import zstd
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats import json_scanner
from kvstore.cli.file_formats.expiry import end_of
from kvstore.cli.file_formats.pairs import BadLine, Note, Pair, ReadOptions, Undecided
from kvstore.cli.file_formats.reading import read_pairs
from kvstore.cli.verbs.export_keys import Row, write_rows

PAIRS = st.lists(st.tuples(st.binary(min_size=1), st.binary() | st.text(st.characters(codec="utf-8")).map(str.encode)))
AWKWARD = [(b'{"b64":"AA=="}', b'{"b64": "AA=="}'), (b"key", b"value"), (b"\xff", b'a"b,c\r\nd\re\n'), (b" ", b"\0")]


def read(data: bytes, form: str | None = None, name: str = "", **options: Any) -> list[Pair | BadLine | Note]:
    return list(read_pairs(io.BytesIO(data), ReadOptions(format=form, **options), name))


def rows(pairs: list[tuple[bytes, bytes]]) -> list[Row]:
    return [(key, [(value, None)]) for key, value in pairs]


@pytest.mark.parametrize("form", ["jsonl", "csv"])
@given(pairs=PAIRS)
@example(pairs=AWKWARD)
@example(pairs=[(b"=key", b"'=1"), (b"'a", b"+49 30"), (b"@b", b'=\\"x\\x00')])
@example(pairs=[])
def test_what_was_exported_is_imported(form: str, pairs: list[tuple[bytes, bytes]]) -> None:
    found = read(b"".join(write_rows(rows(pairs), form)), form, allow_empty=True)
    assert [(pair.key, pair.value) for pair in found if isinstance(pair, Pair)] == pairs
    assert len(found) == len(pairs)


def test_jsonl_looks_like_this() -> None:
    written = b"".join(write_rows(rows([(b"user:1", "Grüße".encode()), (b"\xff", b"")]), "jsonl"))
    assert written.decode() == '{"key":"user:1","value":"Grüße"}\n{"key":{"b64":"/w=="},"value":""}\n'


@pytest.mark.parametrize(
    ("form", "text"), [("jsonl", '{"key": "k", "value": "v"}\r\n'), ("csv", "key,value\r\nk,v\r\n")]
)
def test_a_file_as_windows_saves_it(form: str, text: str) -> None:
    (pair,) = read(text.encode("utf-8-sig"), form)
    assert isinstance(pair, Pair) and (pair.key, pair.value) == (b"k", b"v")


def test_siblings_are_one_line() -> None:
    until = datetime(2027, 1, 31, 8, tzinfo=UTC)
    written = b"".join(write_rows([(b"cart:1", [(b"milk", None), (b"\xff", until)])], "jsonl"))
    siblings = b'[{"value":"milk"},{"value":{"b64":"/w=="},"expires":"2027-01-31T08:00:00.000Z"}]'
    assert written == b'{"key":"cart:1","siblings":' + siblings + b"}\n"
    assert read(written, "jsonl") == [Pair(1, b"cart:1", b"milk", siblings=(Pair(1, b"cart:1", b"\xff", until),))]


def test_csv_looks_like_this() -> None:
    written = b"".join(write_rows(rows([(b"user:1", b'{"a": 1}'), (b"k", b"\xff")]), "csv"))
    assert written.decode() == 'key,value,expires,escaped\nuser:1,"{""a"": 1}",,\nk,"{""b64"":""/w==""}",,\n'


def test_other_json_values_are_imported_as_their_text() -> None:
    line = b'{"key": "k", "value": {"name": "Ada", "age": 36}}\n'
    assert read(line, "jsonl") == [Pair(1, b"k", b'{"name":"Ada","age":36}')]


@pytest.mark.parametrize(
    ("line", "why"),
    [
        (b"nonsense\n", "not JSON"),
        (b'{"key": "k", "siblings": []}\n', "siblings must be a list"),
        (b'{"key": "k", "siblings": [{"value": "a"}], "value": "b"}\n', "without the field value"),
        (b'{"key": "k", "siblings": ["a"]}\n', "a sibling must be an object"),
        (b'{"key": "\xff"}\n', "not UTF-8"),
        (b"[1]\n", "expected an object"),
        (b'{"key": "k"}\n', "value missing"),
        (b"{}\n", "key and value missing"),
        (b'{"key": 1, "value": ""}\n', "the key must be text"),
        (b'{"key": {"b64": "*"}, "value": ""}\n', "base64"),
    ],
)
def test_wrong_json_lines_are_named(line: bytes, why: str) -> None:
    good = b'{"key": "k", "value": "v"}\n'
    first, bad, last = read(good + b"\n" + line + good, "jsonl")
    assert (first, last) == (Pair(1, b"k", b"v"), Pair(4, b"k", b"v"))
    assert isinstance(bad, BadLine)
    assert bad.line == 3
    assert why in bad.reason.lower() or why in bad.reason


@pytest.mark.parametrize(
    ("row", "why"),
    [
        (b"k\n", "expected 2 cells"),
        (b"a,b,c\n", "expected 2 cells"),
        (b"k,\xff\n", "not UTF-8"),
        (b'k,"{""b64"":""*""}"\n', "base64"),
        (b'k,"a"b\n', "not CSV"),
    ],
)
def test_wrong_csv_rows_are_named(row: bytes, why: str) -> None:
    found = read(b'key,value\na,"one\ntwo"\n' + row + b"k,v\n", "csv")
    assert found[0] == Pair(2, b"a", b"one\ntwo")
    assert isinstance(found[1], BadLine)
    assert found[1].line == 4
    assert why in found[1].reason
    assert found[2:] == [Pair(5, b"k", b"v")]


CLEAN = [("user:1", "Ada"), ("user:2", "Jürgen, Zürich"), ("price:1", "21,5")]


def pairs(data: bytes, name: str = "", **options: Any) -> list[tuple[str, str]]:
    return [(e.key.decode(), e.value.decode()) for e in read(data, name=name, **options) if isinstance(e, Pair)]


def notes(data: bytes, **options: Any) -> str:
    return "\n".join(entry.text for entry in read(data, **options) if isinstance(entry, Note))


TABLE = 'key,value\nuser:1,Ada\nuser:2,"Jürgen, Zürich"\nprice:1,"21,5"\n'
SEMICOLONS = "key;value\nuser:1;Ada\nuser:2;Jürgen, Zürich\nprice:1;21,5\n"


@pytest.mark.parametrize(
    "text",
    [
        TABLE,
        TABLE.replace("\n", "\r\n"),
        TABLE.replace("\n", "\r"),
        TABLE.replace("key,value", "Key, VALUE").replace(",Ada", ", Ada"),
        "sep=,\n" + TABLE,
        "sep=;\n" + SEMICOLONS,
        "\n \n" + TABLE + ",\n",
        f"```csv\n{TABLE}```\n",
        TABLE.replace("\n", ",\n"),
        SEMICOLONS,
        SEMICOLONS.replace(";", "\t"),
        SEMICOLONS.replace(";", "|"),
        'value,key\nAda,user:1\n"Jürgen, Zürich",user:2\n"21,5",price:1\n',
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_tables_as_spreadsheets_save_them(text: str, encoding: str) -> None:
    assert pairs(text.encode(encoding)) == CLEAN


def test_a_file_in_another_encoding_is_named_or_read() -> None:
    data = TABLE.encode("cp1252")
    assert pairs(data, encoding="cp1252") == CLEAN
    (bad,) = (entry for entry in read(data) if isinstance(entry, BadLine))
    assert bad.line == 3 and "--encoding cp1252" in bad.reason and "Jürgen" in bad.detail


def test_columns_are_chosen_by_name_number_or_as_a_whole() -> None:
    people = b"id,Name,city\n7,Ada,London\n"
    assert pairs(people, key_column="id", value_column="name") == [("7", "Ada")]
    assert pairs(people, key_column="id", whole_rows=True) == [("7", '{"id":"7","Name":"Ada","city":"London"}')]
    assert pairs(b"7,Ada,London\n", key_column="1", value_column="3", no_header=True) == [("7", "London")]
    assert notes(people, key_column="id", value_column="name") == "columns left out: city"
    with pytest.raises(CommandRefused, match="line 1 is no header with key and value"):
        read(people)
    with pytest.raises(CommandRefused, match="no header with mail and value"):
        read(people, key_column="mail")


def test_a_table_without_a_header() -> None:
    assert pairs(b"from,to\n/a,/b\n", no_header=True) == [("from", "to"), ("/a", "/b")]
    for text in (b"a,1,\nb,2,\n", b"a, 1\nb, 2\n", b"a;1\nb;2\n"):
        assert pairs(text, no_header=True) == [("a", "1"), ("b", "2")]
    assert pairs(b"a,1\nkey,value\n", no_header=True) == [("a", "1"), ("key", "value")]
    for text in (b"key,name\na,1\n", b"one\ntwo\n", b"key,key,value\na,b,c\n"):
        with pytest.raises(CommandRefused):
            read(text)


def test_escapes_of_scan_are_not_taken_as_text() -> None:
    bad, pair = read(b"a\tone\\ntwo\nb\t2\n", no_header=True)
    assert isinstance(bad, BadLine) and bad.line == 1 and pair == Pair(2, b"b", b"2")
    assert pairs(b"key\tvalue\npath\tC:\\temp\n") == [("path", "C:\\temp")]


def test_an_open_quotation_mark_costs_one_line() -> None:
    bad, *others = read(b'key,value\nsize,"24 inch\na,1\nb,"x\ny"\n')
    assert isinstance(bad, BadLine) and bad.line == 2 and "not closed" in bad.reason
    assert others == [Pair(3, b"a", b"1"), Pair(4, b"b", b"x\ny")]


DOCUMENTS = ['{"key": "a", "value": "1]"}', '{"value": {"eur": 19.90}, "key": "b"}', '{"key": "c", "value": "\\"{"}']
EXPECTED = [("a", "1]"), ("b", '{"eur":19.90}'), ("c", '"{')]


@pytest.mark.parametrize(
    "text",
    [
        "\n".join(DOCUMENTS),
        "\r\n\r\n".join(DOCUMENTS),
        f"[{','.join(DOCUMENTS)}]",
        f"[\n{', '.join(DOCUMENTS)},\n]\n",
        "\n".join(json.dumps(json.loads(one), indent=2) for one in DOCUMENTS).replace("19.9", "19.90"),
        '{"a": "1]", "b": {"eur": 19.90}, "c": "\\"{"}',
        '{\n  "a": "1]",\n  "b": {"eur": 19.90},\n  "c": "\\"{"\n}\n',
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_json_of_any_layout(text: str, encoding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert pairs(text.encode(encoding)) == EXPECTED
    monkeypatch.setattr(json_scanner, "CHUNK_BYTES", 3)  # documents are split between reads
    assert pairs(text.encode(encoding)) == EXPECTED


def test_values_keep_their_text() -> None:
    for text in ("19.90", "0.1234567890123456789", "1e-7", "123456789012345678901", "true", '{"a":[1.10,2]}'):
        assert pairs(b'{"key": "k", "value": %s}\n' % text.encode()) == [("k", text)]


def test_damaged_json_costs_the_damaged_part() -> None:
    data = b'[{"key": "a", "value": "1"},\n{"key": "b" "value": "2"},\n{"key": "c", "value": "3"}'
    a, b, c, end = read(data)
    assert (a, c) == (Pair(1, b"a", b"1"), Pair(3, b"c", b"3"))
    assert isinstance(b, BadLine) and b.line == 2 and isinstance(end, BadLine) and "cut short" in end.reason


@pytest.mark.parametrize(
    ("field", "seconds"),
    [
        ('"ttl": 3600', 3600),
        ('"TTL": "1h"', 3600),
        ('"pttl": 60000', 60),
        ('"ttl": -1', None),
        ('"Expires": "2100-01-01T00:00:00Z"', 4102444800),
        ('"expireAt": 4102444800', 4102444800),
        ('"expires_at": 4102444800000', 4102444800),
    ],
)
def test_expiry_as_other_programs_write_it(field: str, seconds: int | None) -> None:
    began = datetime.now(UTC).timestamp()
    chosen = field.split('"')[1] if "at" in field.lower() else None
    (pair,) = read(b'{"key": "k", "value": "v", %s}\n' % field.encode(), expiry_column=chosen)
    assert isinstance(pair, Pair)
    if seconds is None or pair.expires is None:
        assert seconds is pair.expires
    else:
        assert abs(end_of(pair.expires).timestamp() - seconds - (began if seconds < 1e6 else 0)) < 60


def test_unknown_fields_are_named() -> None:
    line = b'{"key": "k", "value": "v", "color": "red"}\n'
    assert read(line, value_column="value")[-1] == Note("fields left out: color (1 line)")
    (bad,) = read(b'{"key": "k", "value": null}\n')
    assert isinstance(bad, BadLine) and "null" in bad.reason


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"header":{"revision":2},"kvs":[{"key":"Zm9v","create_revision":2,"mod_revision":2,"version":1,'
         '"value":"YmFy"}],"count":1}', ("foo", "bar")),
        ('[\n\t{\n\t\t"key": "foo",\n\t\t"flags": 0,\n\t\t"value": "YmFy"\n\t}\n]', ("foo", "bar")),
        ('[{"LockIndex":0,"Key":"foo","Flags":0,"Value":"YmFy","CreateIndex":1,"ModifyIndex":1}]', ("foo", "bar")),
        ('{"db":0,"key":"foo","ttl":-1,"type":"string","value":"bar","size":3}', ("foo", "bar")),
        ('{"_id":{"$oid":"65a"},"n":{"$numberLong":"5"}}', ("65a", '{"_id":"65a","n":5}')),
        ('{"Item":{"key":{"S":"foo"},"value":{"M":{"n":{"N":"1.50"}}}}}', ("foo", '{"n":1.50}')),
        ('{"Items":[{"key":{"S":"foo"},"value":{"S":"bar"}}],"Count":1}', ("foo", "bar")),
    ],
)  # fmt: skip
def test_exports_of_other_stores(text: str, expected: tuple[str, str]) -> None:
    assert pairs(text.encode()) == [expected]
    assert "read as" in notes(text.encode())


def test_redis_dump_gives_the_same_hashes_and_sets_as_commands_of_redis() -> None:
    dump = (
        b'{"db":0,"key":"user","ttl":-1,"type":"hash","value":{"name":"Ada","b64":"AA=="},"size":9}\n'
        b'{"db":1,"key":"tags","ttl":-1,"type":"set","value":["tea","cake"],"size":7}\n'
    )
    commands = b"HSET user name Ada b64 AA==\nSADD tags tea cake\n"
    from_dump, from_commands = (
        {pair.key: pair.value for pair in read(data) if isinstance(pair, Pair)} for data in (dump, commands)
    )
    assert from_dump == from_commands and len(from_dump) == 2


def test_compressed_files(tmp_path: Path) -> None:
    data = gzip.compress(TABLE.encode())
    assert pairs(data, "all.csv.gz") == CLEAN
    with pytest.raises(CommandRefused, match="damaged or cut short"):
        read(data[:-20])
    frames = b"".join(zstd.compress(line.encode()) for line in TABLE.splitlines(keepends=True))
    assert pairs(zstd.compress(TABLE.encode())) == pairs(frames) == CLEAN
    with pytest.raises(CommandRefused, match="damaged or cut short"):
        read(frames[:-2])


@pytest.mark.parametrize("value", [rb"a,\x41", b'first\n{"second": 2}'])
def test_a_csv_export_is_not_taken_for_another_format(value: bytes) -> None:
    assert read(b"".join(write_rows(rows([(b"k", value)]), "csv")))[-1] == Pair(2, b"k", value)


@pytest.mark.parametrize("first_bytes", [60_000, 70_000])
def test_json_lines_with_a_long_first_line(first_bytes: int) -> None:
    lines = [json.dumps({"body": "x" * size, "id": str(size)}) for size in (first_bytes, 1, 2)]
    found = pairs("\n".join(lines).encode(), key_column="id", value_column="body")
    assert found == pairs("\n".join(lines[::-1]).encode(), key_column="id", value_column="body")[::-1]
    whole = pairs(" \n# a comment\n".join(lines).encode(), key_column="id", whole_rows=True)
    assert [key for key, _ in whole] == [str(first_bytes), "1", "2"]


@pytest.mark.parametrize("more", [b'{"c": "z"}', b'[["c", "z"]]'])
def test_json_after_an_object_with_a_field_per_key_is_reported(more) -> None:
    text = json.dumps({"a": "x" * 70_000, "b": "y"}, indent=1).encode() + b"\n// user:{id}\n"
    assert [key for key, _ in pairs(text)] == ["a", "b"]
    *_, last = read(text + more)
    assert isinstance(last, BadLine) and last.line == 6


def test_all_answers_of_a_paged_scan_are_read() -> None:
    pages = [{"Items": [{"key": {"S": key}, "value": {"S": "v"}}], "LastEvaluatedKey": {"key": {}}} for key in "abc"]
    for between in ("\n", f"\n# {json.dumps(pages[0])}\n// ${{TABLE}}\n", "\ufeff"):
        text = between.join(json.dumps(page, indent=1) for page in pages).encode()
        assert pairs(text) == [("a", "v"), ("b", "v"), ("c", "v")]
    for end in (b'{"key": "d", "value": "v"}', b'{"Items":', b'{"Items":[', b"\nAn error occurred (Throttling)\n"):
        assert sum(isinstance(each, BadLine) for each in read(text + end)) == 1


def test_escapes_of_redis_cli_are_read_below_a_header() -> None:
    assert pairs(b'key,value\n"a","caf\\xc3\\xa9"\n') == [("a", "café")]
    assert pairs(b'key,value\n"a,b","caf\\xc3\\xa9"\n') == [("a,b", "café")]


@pytest.mark.parametrize(("key", "value"), [(" a", r"x,\xc3"), ("path", r"C:\x64\bin")])
def test_backslashes_stay_in_rows_that_redis_cli_cannot_have_written(key, value) -> None:
    assert pairs(f'key,value\n"{key}","{value}"\n'.encode()) == [(key, value)]


def test_a_late_row_that_redis_cli_has_not_written_keeps_its_text() -> None:
    rows = b'"a","caf\\xc3\\xa9"\n' * 300
    found = pairs(rows + b'"b","C:\\dir"\n"c","a\\x20b"\n', no_header=True)
    assert found[-3:] == [("a", "café"), ("b", "C:\\dir"), ("c", "a b")]


def test_sqlite(tmp_path: Path) -> None:
    file = tmp_path / "a.db"
    with closing(sqlite3.connect(file)) as db, db:
        db.execute("CREATE TABLE kv (key TEXT, value BLOB, note TEXT)")
        db.execute("CREATE TABLE other (id INTEGER, name TEXT)")
        db.execute("INSERT INTO kv VALUES ('a', x'ff', ''), ('b', 1.5, '')")
        db.execute("INSERT INTO other VALUES (7, 'Ada')")
    note, a, b = read(file.read_bytes(), value_column="value")
    assert (note, a, b) == (Note("columns left out: note"), Pair(1, b"a", b"\xff"), Pair(2, b"b", b"1.5"))
    assert pairs(file.read_bytes(), key_column="id", value_column="name") == [("7", "Ada")]
    with pytest.raises(CommandRefused, match="more than one table") as refused:
        read(file.read_bytes(), key_column="id")
    assert refused.value.remedy == "kv: key, value, note\nother: id, name"


@pytest.mark.parametrize("head", [b"PK\x03\x04", b"%PDF-1.7", bytes(range(256))])
def test_other_files_are_named(head: bytes) -> None:
    with pytest.raises(CommandRefused, match=r"not a text file|zero byte"):
        read(head * 10)


def test_a_ttl_with_a_separator_is_refused_by_its_value() -> None:
    for ttl in ("86.400", "86,400", "3\xa0600"):
        (bad,) = read(f'key;value;ttl\na;1;"{ttl}"\n'.encode())
        assert isinstance(bad, BadLine) and (bad.reason[:28], bad.detail) == (
            "ttl may have a fraction or a",
            f"got {ttl}; if it is no expiry, add --no-expiry",
        )
    bad, endless = read(b"key,value,ttl\na,1,inf\nb,1,1e300\n")
    assert (
        isinstance(bad, BadLine)
        and isinstance(endless, BadLine)
        and (bad.detail, endless.detail)
        == tuple(f"got {ttl}; if it is no expiry, add --no-expiry" for ttl in ("inf", "1e300"))
    )


def test_comments_and_fences_around_json_lines_are_left_out() -> None:
    text = '// users\n{"key": "a", "value": 1}\n# more\n{"key": "b", "value": NaN}\n```\n'
    pair, bad = read(text.encode())
    assert pair == Pair(2, b"a", b"1")
    assert isinstance(bad, BadLine) and "NaN and Infinity are no numbers" in bad.reason


NAMES = [("u1", "Lovelace, Ada"), ("oslo", "59.91,10.75")]
TABBED = "".join(f"{key}\t{value}\n" for key, value in NAMES).encode()


@pytest.mark.parametrize("name", ["pairs.tsv", "pairs.TAB"])
def test_tabs_separate_although_values_have_commas(name: str) -> None:
    assert pairs(TABBED, name=name, no_header=True) == NAMES


@pytest.mark.parametrize("name", ["a.csv", "a.txt", "-"])
@pytest.mark.parametrize(("separator", "word"), [(b"\t", "tab"), (b";", "semicolon")])
def test_two_fitting_separators_are_not_guessed(separator: bytes, word: str, name: str) -> None:
    data = TABBED.replace(b"\t", separator)
    with pytest.raises(Undecided) as refused:
        read(data, name=name, no_header=True)
    assert list(refused.value.choices.values()) == [{"separator": "comma"}, {"separator": word}]
    assert pairs(data, name=name, separator=word, no_header=True) == NAMES
    assert pairs(b"key%bvalue\n%b" % (separator, data), name=name) == NAMES


@pytest.mark.parametrize("first", ["1", "2", "7"])
@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_a_number_is_a_position(first: str, separator: str) -> None:
    data = f"{first},Oslo,NO\n9,Lima,PE\n".replace(",", separator).encode()
    assert pairs(data, no_header=True, key_column="1", value_column="2") == [(first, "Oslo"), ("9", "Lima")]
    assert pairs(data, no_header=True, key_column="1", whole_rows=True) == [
        (first, f'["{first}","Oslo","NO"]'),
        ("9", '["9","Lima","PE"]'),
    ]
    with pytest.raises(CommandRefused, match="there is no column 4"):
        read(data, no_header=True, key_column="1", value_column="4")


def test_a_number_is_a_position_below_a_header_too() -> None:
    assert pairs(b"city,3,2\nOslo,a,b\n", key_column="city", value_column="2") == [("Oslo", "a")]
    assert pairs(b"3,2\nOslo,a\n", header_line=1, key_column="2", value_column="1") == [("a", "Oslo")]


def test_a_quotation_mark_does_not_swallow_tab_separated_rows() -> None:
    data = b'a\t"Go, he said\nb\tplain\nc\tand went"\n'
    (bad,) = (entry for entry in read(data, name="a.tsv", no_header=True) if isinstance(entry, BadLine))
    assert bad.line == 1 and "--quote none" in bad.reason
    assert pairs(data, quote="none", no_header=True) == [("a", '"Go, he said'), ("b", "plain"), ("c", 'and went"')]
    assert pairs(data, name="a.tsv", quote='"', no_header=True) == [("a", "Go, he said\nb\tplain\nc\tand went")]
    assert pairs(b'a\t"two\nlines"\n', no_header=True) == [("a", "two\nlines")]


@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
def test_an_open_sqlite_database_gives_its_committed_rows(tmp_path: Path, journal: str) -> None:
    file = tmp_path / "a ?#%.db"
    with closing(sqlite3.connect(file, isolation_level=None)) as application:
        application.executescript(f"""
            PRAGMA journal_mode={journal};
            CREATE TABLE kv (key, value);
            INSERT INTO kv VALUES ('plan', 'free'), ('token', 'revoked');
            PRAGMA wal_checkpoint;
            UPDATE kv SET value = 'paid' WHERE key = 'plan';
            DELETE FROM kv WHERE key = 'token';
            BEGIN;
            INSERT INTO kv VALUES ('uncommitted', '');
        """)
        data = file.read_bytes()
        assert read(data, name=str(file)) == [Pair(1, b"plan", b"paid")]
        assert ("-wal" in notes(data, name="-")) == (journal == "WAL")

    assert read(file.read_bytes(), name=str(file)) == [Pair(1, b"plan", b"paid")]
    assert list(tmp_path.iterdir()) == [file]


def test_a_table_of_sqlite_is_chosen() -> None:
    sql = b"CREATE TABLE a(id, n);\nCREATE TABLE b(id, n);\nINSERT INTO b VALUES (7, 'Ada');\n"
    with pytest.raises(CommandRefused, match="more than one table") as refused:
        read(sql, key_column="id", whole_rows=True)
    assert list(refused.value.choices.values()) == [{"records": "a"}, {"records": "b"}]
    assert read(sql, key_column="2", value_column="id", records="B") == [Pair(1, b"Ada", b"7")]
    with pytest.raises(CommandRefused, match="there is no table c: the tables are a, b"):
        read(sql, records="c")


def test_values_of_cloudflare_are_decoded() -> None:
    data = b'[{"key": "a", "value": "YmFy", "base64": true}, {"key": "b", "value": "YmFy", "base64": false}]'
    assert pairs(data) == [("a", "bar"), ("b", "YmFy")]


def test_generated_columns_do_not_shift_the_others():
    sql = (
        b"CREATE TABLE t (id, key AS ('k' || id), size AS (length(value)), value);\nINSERT INTO t VALUES (1, 'tea');\n"
    )
    assert read(sql, value_column="value")[-1] == Pair(1, b"k1", b"tea")
    assert read(sql, whole_rows=True)[-1].value == b'{"id":1,"key":"k1","size":3,"value":"tea"}'


def test_a_dump_may_have_unistr_and_virtual_tables():
    dump = rb"""CREATE TABLE t (key, value);
        INSERT INTO t VALUES ('k', unistr('a\u000d\u000a\\u0041'));
        INSERT INTO sqlite_schema VALUES ('table', 'f', 'f', 0, 'CREATE VIRTUAL TABLE f USING fts5(x)');
        CREATE VIEW found AS SELECT * FROM f;
    """
    assert read(dump) == [Pair(1, b"k", b"a\r\n\\u0041")]


def test_the_rest_of_an_overlong_line_is_no_row(monkeypatch):
    monkeypatch.setattr("kvstore.cli.file_formats.csv_pairs.CELL_CHARS_MAX", 200_000)
    with pytest.raises(CommandRefused, match="line 2 has more than"):
        read(b"key,value\nk," + b"x" * 200_010 + b",v\n")
