"""export and import of keys with siblings, on a real node; and exports that end early."""

import json
from collections.abc import Iterator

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
    assert sorted(row.split(",")[1] for row in run.text.split()) == ["bread", "salt", "value"]


def test_an_export_that_ends_early_reports_the_number_of_keys(
    line: CommandLine, db: kvstore.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = list(db.keyspace("carts").scan_records())

    errors = [kvstore.errors.NoLeader("no leader"), KeyboardInterrupt()]

    def broken(*_: object) -> Iterator[object]:
        yield from records[:2]
        raise errors.pop(0)

    monkeypatch.setattr("kvstore.client.arrow.snapshots._records_of", broken)
    for code in (kvstore.errors.NoLeader.exit_code, 130):
        run = line("export")
        assert run.code == code and "it ends after 2 keys" in run.err
        assert run.out.count(b"\n") == 2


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
