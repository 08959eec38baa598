"""A salvage saves what an export would, and says what it could not read."""

import json
import mmap
import re
import shlex
import shutil
from types import SimpleNamespace

import lmdb
import pytest

import kvstore
from kvstore.cli import main
from kvstore.cli.salvage import key_files
from kvstore.node.upkeep import stored_keys
from kvstore.testing import SimCluster
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.real_client import command_line_on
from tests.support.server.operator import SimulatedOperator

MODES = ["leader", "leaderless", "multileader"]


@pytest.fixture
def folder(tmp_path):
    with kvstore.open(tmp_path / "db") as db:
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, partitions=1)
            space = db.keyspace(mode)
            space.put_many({b"\xff": b"\xfe", "empty": b"", "deleted": b"x", "rewritten": b"old"})
            space.delete("deleted")
            space.put("expiring", b"x", ttl=3600)
            space.put("expired", b"x", ttl=0.001)
            db.create_keyspace(f"{mode}-crdt", mode=mode, **({} if mode == "leader" else {"conflicts": "crdt"}))
            db.keyspace(f"{mode}-crdt").counter("visits").add(5)
    return tmp_path / "db"


def salvage(folder, form="table"):
    return CommandLine()("node", "salvage", str(folder), str(folder.with_name("keys")), "-o", form)


def check_values(db):
    for mode in MODES:
        space = db.keyspace(mode)
        assert dict(space.scan()) == {b"\xff": b"\xfe", b"empty": b"", b"expiring": b"x", b"rewritten": b"old"}
        assert space.read("expiring").expires
        assert db.keyspace(f"{mode}-crdt").counter("visits").value() == 5


def test_the_printed_command_restores_all_kinds_of_values(folder):
    (folder / "manifest.json").write_text("{")
    text = salvage(folder).text
    assert "unknown" not in text
    assert [each.state for each in kvstore.verify_backups(folder.with_name("keys"))] == ["complete"]

    with kvstore.open(folder.with_name("new")) as db:
        (command,) = (line for line in text.splitlines() if line.startswith("  kvstore"))
        assert command_line_on(db)(*shlex.split(command)[1:]).code == 0
        check_values(db)


def test_the_restore_creates_the_new_database(folder):
    assert "add `-c ./NEW_FOLDER` to the restore" in salvage(folder).text
    assert len(list(folder.with_name("keys").iterdir())) == 1, "the backup is the only copy of the keys"
    new = folder.with_name("new")
    assert main(["-c", str(new), "cluster", "restore", str(folder.with_name("keys"))]) == 0
    with kvstore.open(new) as db:
        check_values(db)


@pytest.mark.parametrize("damage", ["key", "value", "page"])
@pytest.mark.parametrize("mode", MODES)
def test_an_older_directory_supplies_only_what_the_newer_has_lost(tmp_path, mode, damage):
    old, new, salvaged = (tmp_path / name for name in ("old", "new", "salvaged"))
    rows = {b"row:%03d" % number: b"value of %03d" % number + bytes(100) for number in range(300)}
    with kvstore.open(new) as db:
        db.create_keyspace("rows", mode=mode, partitions=1)
        db.keyspace("rows").put_many(rows)
    shutil.copytree(new, old)
    with kvstore.open(new, keyspace="rows") as db:
        for key in [b"row:001", b"row:299"] + ([] if damage == "page" else [b"row:149", b"row:151"]):
            db.delete(key)
            del rows[key]
        db.put(b"row:002", b"newer", replace=True)
        rows[b"row:002"] = b"newer"

    file = new / "data/data.mdb"
    content = bytearray(file.read_bytes())
    for found in list(re.finditer(rb"(?s)v\0\0..row:150(.{0,60}?value of 150)", content)):
        if damage == "page":
            start = found.start() // mmap.PAGESIZE * mmap.PAGESIZE
            content[start : start + mmap.PAGESIZE] = bytes(mmap.PAGESIZE)
        else:
            content[(found.start(1) if damage == "key" else found.end()) - 1] = ord("!")
    file.write_bytes(content)

    done = CommandLine()("node", "salvage", str(old), str(new), str(salvaged), "-o", "json")
    assert json.loads(done.text)["lost_rows"]
    with kvstore.open(tmp_path / "restored") as db:
        db.restore(salvaged)
        assert dict(db.keyspace("rows").scan()) == rows


def test_a_failed_salvage_leaves_no_folder(folder):
    kvstore.open(other := folder.with_name("other")).close()
    target = folder.with_name("keys")
    for second, message in (other, "different clusters"), (folder, "named twice"), (folder.parent, "not a data dir"):
        done = CommandLine()("node", "salvage", str(folder), str(second), str(target))
        assert done.code and message in done.err and not target.exists()


@pytest.mark.parametrize("table", [b"g", b"j", b"l", b"m", b"s", b"v\0\0\0\1"])
def test_keys_are_saved_without_the_records_that_describe_them(folder, table):
    with lmdb.open(str(folder / "data")) as environment, environment.begin(write=True) as transaction:
        for key in [key for key, _ in transaction.cursor() if key.startswith(table)]:
            transaction.delete(key)

    report = salvage(folder, "json").text
    assert json.loads(report)["gaps"]
    saved = "".join(file.read_text() for file in folder.with_name("keys").glob("*.jsonl"))
    restored = []
    if json.loads(report)["backup"]:
        with kvstore.open(folder.with_name("new")) as db:
            db.restore(folder.with_name("keys"))
            restored = [db.keyspace(each.name).get("rewritten") for each in db.list_keyspaces() if each.name in MODES]
    assert saved.count('"key":"rewritten","value":"old"') + restored.count(b"old") == len(MODES)


@pytest.mark.parametrize(("size", "code", "message"), [(512, 0, "unknown number"), (1 << 16, 1, "no key can be found")])
def test_no_count_is_claimed_without_the_beginning_of_the_file(folder, size, code, message):
    with (folder / "data/data.mdb").open("r+b") as file:
        file.write(bytes(size))
    done = salvage(folder)
    assert done.code == code and message in done.text + done.err and "rows 0" not in done.text


@pytest.mark.parametrize(
    ("mode", "cause", "later_ttl"),
    [
        ("leaderless", "split", None),
        ("multileader", "split", 7200),
        ("leaderless", "unknown", 7200),
        ("multileader", "unknown", None),
    ],
)
def test_a_crdt_in_a_file_lasts_as_long_as_its_last_part(tmp_path, monkeypatch, mode, cause, later_ttl):
    with SimCluster(seed=1, mode=mode, conflicts="crdt", partitions=1) as cluster:
        level = {"read": 1, "write": 1} if mode == "leaderless" else {}
        here, there = (cluster.client(near=node, timeout=60).with_options(**level) for node in ("n1", "n3"))
        there.get("hits")
        cluster.partition(["n1", "n2"], ["n3"])
        here.counter("hits", ttl=3600).add(1)
        there.counter("hits", ttl=later_ttl).add(2)
        cluster.heal()
        cluster.settle()
        now_ms = round(cluster.utcnow().timestamp() * 1000)
        monkeypatch.setattr(key_files, "time", SimpleNamespace(time_ns=lambda: now_ms * 1_000_000))

        operator = SimulatedOperator(cluster, tmp_path)
        if cause == "split":
            operator.moved.append(operator.read_disk("n1"))
            cluster.client(timeout=60).alter_keyspace("default", partitions=2)
            cluster.sleep(10)
            operator.moved.append(operator.read_disk("n1"))
        else:
            cluster.sleep(40)  # without its records, only the flushed rows of a replica are found
            monkeypatch.setattr(stored_keys, "load_all_metadata", lambda engine: [])
            operator.moved.append(operator.read_disk("n1"))
        operator.salvage()

    lines = [json.loads(line) for file in operator.salvaged.glob("*.jsonl") for line in file.read_text().splitlines()]
    (saved,) = (line for line in lines if line["key"] == "hits")
    assert saved.pop("expires", None) == (later_ttl and pytest.approx(now_ms + 1000 * later_ttl, abs=60_000))
    with kvstore.open(tmp_path / "new") as db:
        db.create_keyspace("new", mode=mode, conflicts="crdt")
        assert command_line_on(db)("-k", "new", "import", "-", stdin=json.dumps(saved).encode()).code == 0
        assert db.keyspace("new").counter("hits").value() == 3 and db.keyspace("new").read("hits").expires is None
