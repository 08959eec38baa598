"""import of files as other programs save them, and the options of import and export, on a real node."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from tests.support.cli.fake_client import CommandLine, CommandRun
from tests.support.cli.real_client import command_line_on

FILES = {
    "array.json": '[\n  {"key": "user:1", "value": "Ada"},\n  {"key": "user:2", "value": "Eve"}\n]\n',
    "blank-first-line.csv": "\nkey,value\nuser:1,Ada\n",
    "bom.jsonl": '\ufeff{"key": "fr:hello", "value": "Bonjour"}\r\n{"key": "en:bye", "value": "Goodbye"}\r\n',
    "columns-swapped.csv": "value,key\nAda,user:1\nGrace,user:2\n",
    "decimals.jsonl": (
        '{"key": "price", "value": {"eur": 19.90, "rate": 0.1234567890123456789}}\n{"key": "total", "value": 1.10}\n'
    ),
    "excel-decimal-comma.csv": "key;value\r\nsensor:1;21,5\r\nsensor:2;3,25\r\n",
    "excel-semicolons.csv": "key;value\r\nuser:1;Ada\r\n",
    "excel-sep-line.csv": "sep=;\r\nkey;value\r\nuser:1;Ada\r\n",
    "excel-utf8-bom.csv": "\ufeffkey,value\r\nfr:hello,Bonjour à tous\r\n",
    "extra-column.csv": "key,value,ttl\nsession:1,tok,3600\n",
    "header-capitals.csv": "Key,Value\nuser:1,Ada\n",
    "one-bad-expiry.jsonl": (
        '{"key": "a", "value": "1"}\n'
        '{"key": "b", "value": "1", "expires": "9999-12-31T00:00:00Z"}\n'
        '{"key": "c", "value": "1"}\n'
    ),
    "one-big-value.jsonl": (
        '{"key": "a", "value": "1"}\n{"key": "b", "value": "' + "x" * 101 + '"}\n{"key": "c", "value": "1"}\n'
    ),
    "open-quote.csv": 'key,value\nuser:3,"Grace\nuser:1,Ada\nuser:2,Eve\n',
    "space-after-comma.csv": "key, value\nuser:1, Ada\nuser:2, Eve\n",
    "table.tsv": "key\tvalue\nuser:1\tAda\n",
    "ttl-ignored.jsonl": (
        '{"key": "session:1", "value": "tok", "ttl": 3600}\n{"key": "session:2", "value": "tok", "ttl": "1h"}\n'
    ),
}


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kvstore.Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        db.create_keyspace("small", partitions=1, value_bytes_max=100)
        db.create_keyspace("carts", mode="leaderless", conflicts="siblings", partitions=1)
        yield db


@pytest.fixture
def line(db: kvstore.Client) -> Iterator[CommandLine]:
    yield command_line_on(db)
    for info in db.list_keyspaces():
        space = db.keyspace(info.name)
        for key in list(space.scan(keys_only=True)):
            space.delete(key)


def found(db: kvstore.Client, keyspace: str = "default") -> dict[str, str]:
    return {key.decode(): value.decode() for key, value in db.keyspace(keyspace).scan()}


@pytest.mark.parametrize(
    ("name", "expected", "code", "message"),
    [
        ("array.json", {"user:1": "Ada", "user:2": "Eve"}, 0, ""),
        ("blank-first-line.csv", {"user:1": "Ada"}, 0, ""),
        ("bom.jsonl", {"fr:hello": "Bonjour", "en:bye": "Goodbye"}, 0, ""),
        ("columns-swapped.csv", {"user:1": "Ada", "user:2": "Grace"}, 0, ""),
        ("decimals.jsonl", {"price": '{"eur":19.90,"rate":0.1234567890123456789}', "total": "1.10"}, 0, ""),
        ("excel-decimal-comma.csv", {"sensor:1": "21,5", "sensor:2": "3,25"}, 0, ""),
        ("excel-semicolons.csv", {"user:1": "Ada"}, 0, ""),
        ("excel-sep-line.csv", {"user:1": "Ada"}, 0, ""),
        ("excel-utf8-bom.csv", {"fr:hello": "Bonjour à tous"}, 0, ""),
        ("extra-column.csv", {"session:1": "tok"}, 0, ""),
        ("header-capitals.csv", {"user:1": "Ada"}, 0, ""),
        ("one-bad-expiry.jsonl", {"a": "1", "c": "1"}, 1, "line 2: expires on 9999-12-31, in more than ten years"),
        ("one-big-value.jsonl", {"a": "1", "c": "1"}, 1, "line 2: the value has 101 bytes"),
        ("open-quote.csv", {"user:1": "Ada", "user:2": "Eve"}, 1, "line 2: a quotation mark is not closed"),
        ("space-after-comma.csv", {"user:1": "Ada", "user:2": "Eve"}, 0, ""),
        ("table.tsv", {"user:1": "Ada"}, 0, ""),
        ("ttl-ignored.jsonl", {"session:1": "tok", "session:2": "tok"}, 0, ""),
    ],
)
def test_files_that_were_misread(
    line: CommandLine, db: kvstore.Client, tmp_path: Path, name: str, expected: dict[str, str], code: int, message: str
) -> None:
    file = tmp_path / name
    file.write_bytes(FILES[name].encode())

    for _ in range(2):  # importing again changes nothing
        run = line("import", str(file), "-k", "small")
        assert (found(db, "small"), run.code) == (expected, code)
        assert run.err.startswith(message) and run.err.count("\n") == bool(message)
    if name == "ttl-ignored.jsonl":
        assert all(db.keyspace("small").read(key).expires for key in expected)


def test_one_message_per_cause(line: CommandLine, db: kvstore.Client) -> None:
    run = line("import", "-", stdin=b'{"key": "a"}\n' * 2_000 + b'{"key": "b", "value": "1"}\nno\n')
    assert run.code == 1 and found(db) == {"b": "1"} and "2,001 lines refused, see above" in run.text
    missing, other = run.err.splitlines()
    assert missing.startswith("2,000 lines: 1, 2, 3, 4, 5 and 1,995 more: value missing: the fields are key; --key-col")
    assert other.startswith("line 2002: not JSON")


def test_a_dry_run_writes_nothing(line: CommandLine, db: kvstore.Client) -> None:
    run = line(
        "import", "-", "--dry-run", "--value-column", "value", stdin=b"key,value,city\nuser:1,Ada,London\nuser:2\n"
    )
    assert run.code == 1 and found(db) == {}
    assert run.text == "would import 1 key; 1 line refused, see above; nothing was written\n"
    assert "columns left out: city\nline 2: user:1 = Ada\n" in run.err and "line 3: expected 3 cells, got 1" in run.err


def test_all_or_nothing(line: CommandLine, db: kvstore.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    good = b'{"key": "a", "value": "1"}\n{"key": "b", "value": "2", "ttl": 3600}\n'
    run = line("import", "-", "--all-or-nothing", stdin=good + b"bad\n")
    assert run.code == 1 and found(db) == {} and run.text.startswith("imported nothing; 1 line refused")
    assert line("import", "-", "--all-or-nothing", stdin=good).text.startswith("imported 2 keys")
    assert found(db) == {"a": "1", "b": "2"} and db.read("b").expires is not None
    run = line("import", "-", "--all-or-nothing", "-k", "carts", stdin=good)
    assert run.code == 0 and found(db, "carts") == {"a": "1", "b": "2"}
    assert "all lines were checked and are written in batches" in run.err


def test_keys_in_another_format(line: CommandLine, db: kvstore.Client) -> None:
    run = line("import", "-", "--key-format", "hex", stdin=b"key,value\n61,1\nzz,2\n")
    assert found(db) == {"a": "1"} and run.err == "line 3: 'zz' is not hex, which --key-format hex requires\n"
    for form in ("jsonl", "csv"):
        exported = line("export", "--key-format", "hex", "--format", form).out
        assert b"b64" in exported
        for key_format in ("text", "hex"):
            db.delete("a")
            assert line("import", "-", "--format", form, "--key-format", key_format, stdin=exported).code == 0
            assert found(db) == {"a": "1"}


def test_output_of_scan_is_imported(line: CommandLine, db: kvstore.Client) -> None:
    db.put("a", b"1")
    db.put("b", b"\xff")
    for form in ("json", "jsonl", "csv"):
        scanned = line("scan", "-o", form).out
        db.delete("a")
        db.delete("b")
        assert line("import", "-", stdin=scanned).code == 0
        assert dict(db.scan()) == {b"a": b"1", b"b": b"\xff"}


def exported(run: CommandRun, file: Path) -> bytes:
    assert run.code == 0 and run.text.startswith("exported ") and run.err == ""
    return file.read_bytes()


def test_export_to_a_file(line: CommandLine, db: kvstore.Client, tmp_path: Path) -> None:
    db.put("user:1", b"Ada")
    plain, table, packed = tmp_path / "all.jsonl", tmp_path / "all.csv", tmp_path / "all.csv.gz"
    assert exported(line("export", "--to", str(plain)), plain) == b'{"key":"user:1","value":"Ada"}\n'
    assert exported(line("export", "user:", "--to", str(table)), table) == b"key,value,expires,escaped\nuser:1,Ada,,\n"
    assert exported(line("export", "--to", str(packed)), packed)[:2] == b"\x1f\x8b"
    db.delete("user:1")
    assert line("import", str(packed)).code == 0 and found(db) == {"user:1": "Ada"}
    assert line("export", "--to", str(tmp_path / "no" / "x")).code == 1
    assert sorted(file.name for file in tmp_path.iterdir()) == ["all.csv", "all.csv.gz", "all.jsonl"]


def test_a_prefix_that_is_meant_as_a_file_name(line: CommandLine, db: kvstore.Client) -> None:
    db.put("user:1", b"Ada")
    run = line("export", "users.jsonl")
    assert run.code == 2 and "the export has failed" in run.text and "kvstore export --to users.jsonl" in run.err
    db.put("users.jsonl", b"x")
    assert line("export", "users.jsonl").text == '{"key":"users.jsonl","value":"x"}\n'


@pytest.mark.parametrize("form", ["jsonl", "csv"])
def test_all_keyspaces(line: CommandLine, db: kvstore.Client, form: str) -> None:
    db.put("a", b"1")
    db.keyspace("carts").put("a", b"2")
    exported = line("export", "--all-keyspaces", "--format", form).out
    db.delete("a")
    db.keyspace("carts").delete("a")
    run = line("import", "-", "-k", "small", stdin=exported)
    assert run.code == 1 and "leave out -k" in run.err and found(db, "small") == {}
    assert line("import", "-", stdin=exported).code == 0
    assert (found(db), found(db, "carts")) == ({"a": "1"}, {"a": "2"})
    run = line("import", "-", stdin=exported.replace(b"carts", b"gone"))
    assert run.code == 1 and "there is no keyspace gone: create it" in run.err


@pytest.mark.parametrize("keyspace", ["default", "carts"])
def test_a_repeated_import_changes_nothing(line: CommandLine, db: kvstore.Client, keyspace: str) -> None:
    rows = b"key,value,expires\na,1,\nb,2,2030-01-01T00:00:00Z\nc,3,\n"
    words = ("-k", keyspace, "import", "-", "--format", "csv", "-o", "json")
    assert "unchanged" not in line(*words, stdin=rows).text
    space = db.keyspace(keyspace)
    before = space.read_many(["a", "b", "c"])
    space.delete("c")
    assert '"unchanged":2' in line(*words, stdin=rows).text.replace(" ", "")
    after = space.read_many(["a", "b", "c"])
    assert [after[key].version for key in "ab"] == [before[key].version for key in "ab"]
    assert [record.value for record in after.values()] == [b"1", b"2", b"3"]
