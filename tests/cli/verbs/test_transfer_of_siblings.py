"""export and import of keys with siblings, on a real node; and exports that end early."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.real_client import command_line_on


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kvstore.Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        for name, conflicts in (("carts", "siblings"), ("copy", "siblings"), ("newest", "lww")):
            db.create_keyspace(name, mode="leaderless", conflicts=conflicts, partitions=1)
        carts = db.keyspace("carts")
        for value in (b"milk", b"tea", b"\xff"):
            carts.put("cart:1", value)
        carts.put("cart:2", b"bread")
        carts.put("cart:0", b"salt", ttl="1h")
        yield db


@pytest.fixture
def line(db: kvstore.Client) -> CommandLine:
    return command_line_on(db)


def test_siblings_are_exported_and_imported(line: CommandLine, db: kvstore.Client) -> None:
    exported = line("export", "-k", "carts")
    documents = {one["key"]: one for one in map(json.loads, exported.out.splitlines())}
    assert exported.code == 0 and documents.keys() == {"cart:0", "cart:1", "cart:2"}
    assert [one["value"] for one in documents["cart:1"]["siblings"]] == ["milk", "tea", {"b64": "/w=="}]
    copy = db.keyspace("copy")
    copy.put("cart:1", b"old")
    for _ in range(2):
        run = line("import", "-", "-k", "copy", stdin=exported.out)
        assert run.code == 0 and run.text.startswith("imported 3 keys")
        assert [one.value for one in copy.read("cart:1").siblings] == [b"milk", b"tea", b"\xff"]
    assert copy.get("cart:2") == b"bread" and copy.read("cart:0").expires is not None


@pytest.mark.parametrize("keyspace", ["default", "newest"])
def test_where_a_key_has_one_value_siblings_are_refused_by_name(
    line: CommandLine, db: kvstore.Client, keyspace: str
) -> None:
    run = line("import", "-", "-k", keyspace, stdin=line("export", "-k", "carts").out)
    assert run.code == 1 and f"cart:1 has 3 siblings, but keyspace {keyspace} keeps one value" in run.err
    assert "imported 2 keys" in run.text and not db.keyspace(keyspace).exists("cart:1")


def test_csv_omits_siblings_and_reports_it(line: CommandLine) -> None:
    run = line("export", "-k", "carts", "--format", "csv")
    assert run.code == 4 and "key cart:1 is omitted" in run.err and "--format jsonl" in run.err
    *rows, last = run.text.splitlines()
    assert sorted(row.split(",")[1] for row in rows) == ["bread", "salt", "value"] and "export has failed" in last

    imported = line("import", "-", "--dry-run", stdin=run.out)
    assert imported.code == 1 and "line 4: the export has failed" in imported.err and "import 2 keys" in imported.text


def test_an_incomplete_export_keeps_the_existing_file(line: CommandLine, tmp_path: Path) -> None:
    target = tmp_path / "carts.csv"
    assert line("export", "-k", "carts", "--to", str(target)).code == 4 and "bread" in target.read_text()
    target.write_text("earlier")

    run = line("export", "-k", "carts", "--to", str(target))

    assert run.code == 4 and "was not written" in run.err and "a new file" in run.err
    assert target.read_text() == "earlier" and list(tmp_path.iterdir()) == [target]


@pytest.mark.parametrize("form", ["jsonl", "csv", "parquet"])
@pytest.mark.parametrize("words", [("-k", "missing"), ("--all-keyspaces", "--as-of", "1s")])
@pytest.mark.parametrize("key_format", ["text", "hex"])
def test_import_refuses_an_export_that_failed_before_its_first_key(
    line: CommandLine, form: str, words: tuple[str, ...], key_format: str
) -> None:
    exported = line("export", *words, "--format", form, "--key-format", key_format)
    run = line("import", "-", "--key-format", key_format, stdin=exported.out)
    assert exported.code != 0 and run.code == 1 and "the export has failed" in run.err, run


@pytest.mark.parametrize("form", ["jsonl", "csv"])
def test_an_export_without_keys_is_no_failure(line: CommandLine, form: str) -> None:
    exported = line("export", "nothing:", "--format", form)
    options = ["--allow-empty"] if form == "jsonl" else []  # CSV has its header
    assert (exported.code, line("import", "-", *options, stdin=exported.out).code) == (0, 0)


def test_sigterm_leaves_no_partial_file_and_marks_a_pipe(
    line: CommandLine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def stopped(*_: object) -> Iterator[object]:
        assert callable(signal.getsignal(signal.SIGTERM)), "the signal would end the tests"
        yield signal.raise_signal(signal.SIGTERM)

    monkeypatch.setattr("kvstore.client.snapshots.whole_keyspaces._records_of", stopped)
    assert line("export", "--to", str(tmp_path / "all.jsonl")).code == 130 and not list(tmp_path.iterdir())
    assert "the export has failed" in line("export").text


def test_an_export_that_ends_early_reports_the_number_of_keys(
    line: CommandLine, db: kvstore.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = list(db.keyspace("carts").scan_records())

    errors = [kvstore.errors.NoLeader("no leader"), KeyboardInterrupt()]

    def broken(*_: object) -> Iterator[object]:
        yield from records[:2]
        raise errors.pop(0)

    monkeypatch.setattr("kvstore.client.snapshots.whole_keyspaces._records_of", broken)
    for code in (kvstore.errors.NoLeader.exit_code, 130):
        run = line("export")
        assert run.code == code and "it ends after 2 keys" in run.err
        assert run.out.count(b"\n") == 3 and "the export has failed" in run.text.splitlines()[-1]


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
def test_an_import_replaces_whatever_its_keys_have(line, db, mode):
    db.create_keyspace(mode, mode=mode)
    space = db.keyspace(mode)
    space.put_many({"same": b"new", "other": b"old", "deleted": b"new", "twice": b"new"})
    space.delete("deleted")
    space.put("twice", b"old")
    space.put("expiring", b"new", ttl="1h")

    # The first batch has only new keys, and the second one repeats some of them.
    keys = [*map(str, range(2_000)), *map(str, range(500)), "same", "other", "deleted", "twice", "expiring", "absent"]
    rows = "key,value\n" + "".join(f"{key},new\n" for key in keys)
    facts = json.loads(line("import", "-", "-k", mode, "-o", "json", stdin=rows.encode()).out)

    assert (facts["imported"], facts["repeated"], facts["unchanged"]) == (2_006, 500, 501)
    stored = [(len(record.siblings), record.value, record.expires) for record in space.scan_records()]
    assert stored == [(1, b"new", None)] * 2_006
