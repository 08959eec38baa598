"""The verbs of backups on an embedded database, and files that are damaged, missing, foreign or newer."""

import json
import shutil
import sys
from zlib import crc32

import pytest

import kvstore
from kvstore import errors
from kvstore.client.backup import blocks
from tests.support.cli.real_client import command_line_on

ROWS = {b"key%03d" % number: b"%0100d" % number for number in range(100)}
FIRST = "000001.data"


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        yield db


@pytest.fixture(scope="module")
def original(db, tmp_path_factory):
    """A full backup with several files, and an incremental one."""
    target = tmp_path_factory.mktemp("original")
    db.put_many(ROWS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(blocks, "FILE_BYTES", 4_000)
        db.backup(target, keyspaces=["default"], rate=40_000)
    db.put("later", b"value")
    db.backup(target, keyspaces=["default"], incremental=True)
    return target


@pytest.fixture
def target(original, tmp_path):
    return shutil.copytree(original, tmp_path / "backups")


def change(path, edit):
    path.write_bytes(edit(path.read_bytes()))


DAMAGES = {
    "changed": (FIRST, lambda path: change(path, lambda data: data[:-9] + b"x" + data[-8:]), "fail their checksum"),
    "truncated": (FIRST, lambda path: change(path, lambda data: data[:-1]), "is truncated: it has"),
    "empty": (FIRST, lambda path: path.write_bytes(b""), "is truncated: it has 0 bytes"),
    "missing": (FIRST, lambda path: path.unlink(), "is missing"),
    "foreign": (FIRST, lambda path: path.write_bytes(b"PK\3\4" * 2_000), "not a file of a kvstore backup"),
    "swapped": (FIRST, lambda path: shutil.copy(path.with_name("000002.data"), path), "a copy of another file"),
    "manifest changed": ("manifest.json", lambda path: change(path, lambda it: it.replace(b"whole", b"W")), "checksum"),
    "manifest truncated": ("manifest.json", lambda path: change(path, lambda data: data[:50]), "is truncated"),
    "manifest foreign": ("manifest.json", lambda path: path.write_text('{"name": "app"}'), "is not the manifest of a"),
    "manifest newer": ("manifest.json", lambda path: path.write_text('{"format": 99}'), "has format 99"),
}  # fmt: skip


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.detects("backup-blocks-are-checked")
def test_a_damaged_file_is_named_with_the_cause(db, target, damage):
    name, do, cause = DAMAGES[damage]
    path = min(target.iterdir()) / name
    do(path)
    full, incremental = kvstore.verify_backups(target)
    assert full.state == incremental.state == "damaged"
    assert full.problems[0].startswith(str(path)) and cause in full.problems[0]
    assert incremental.problems == (
        f"{path.parent} is damaged, and the incremental backup {incremental.name} needs it",
    )
    with pytest.raises(errors.BackupError, match=cause) as refusal:
        db.restore(target, rename="restored")
    assert str(path) in str(refusal.value) and "restored" not in [each.name for each in db.list_keyspaces()]


@pytest.mark.parametrize("drop_first", [False, True])
def test_a_damaged_backup_replaces_nothing(db, target, drop_first):
    (min(target.iterdir()) / FIRST).unlink()
    with pytest.raises(errors.BackupError, match="is missing; nothing was changed"):
        db.restore(target, replace=True, drop_first=drop_first)
    assert db.get("later") == b"value"


def test_an_incremental_backup_needs_its_parent(db, target):
    shutil.rmtree(min(target.iterdir()))
    assert [each.state for each in kvstore.list_backups(target)] == ["damaged"]
    with pytest.raises(errors.BackupError, match=r"manifest.json is missing, and the incremental backup .* needs it"):
        db.restore(target, rename="restored")
    with pytest.raises(errors.BackupError, match="take a full backup"):
        db.backup(target, incremental=True)


@pytest.mark.parametrize("follow", [0, 0.01])
def test_a_chain_is_not_continued_without_the_files_of_its_base(db, target, follow):
    base = min(target.iterdir())
    db.backup(target, keyspaces=["default"], incremental=True)
    (base / FIRST).unlink()
    with pytest.raises(errors.BackupError, match=f"{base.name}/{FIRST} is missing; take a full backup"):
        db.backup(target, keyspaces=["default"], incremental=True, follow=follow)


@pytest.mark.parametrize("follow", [0, 0.01])
@pytest.mark.parametrize("deleted", [0, 1, 2], ids=["base", "parent", "itself"])
def test_a_backup_fails_if_a_folder_that_it_needs_is_deleted_meanwhile(db, target, monkeypatch, deleted, follow):
    close = blocks.BlockWriter.close

    async def close_and_delete(writer):
        await close(writer)
        shutil.rmtree(sorted(target.iterdir())[deleted])

    monkeypatch.setattr(blocks.BlockWriter, "close", close_and_delete)
    db.put("later", b"value")
    with pytest.raises(errors.BackupError, match=r"was not completed: .* (is missing|has no backup)"):
        db.backup(target, keyspaces=["default"], incremental=True, follow=follow)
    assert len(list(target.glob("*/manifest.json"))) == (2 if deleted == 2 else 1)


def test_wrong_targets(db, target, tmp_path, monkeypatch):
    with pytest.raises(errors.BackupError, match="it is one backup itself; name the target"):
        db.restore(min(target.iterdir()))
    with pytest.raises(errors.BackupError, match="contains no backup"):
        kvstore.verify_backups(tmp_path / "nothing")
    with pytest.raises(errors.BackupError, match="cannot be listed: Not a directory"):
        db.backup(min(target.iterdir()) / FIRST)
    path = max(target.iterdir()) / "manifest.json"
    body = json.dumps(json.loads(path.read_text())["backup"] | {"cluster": "other"})
    path.write_text(f'{{"format":1,"checksum":{crc32(body.encode())},"backup":{body}}}')
    with pytest.raises(errors.BackupError, match="has backups of the cluster 'other'"):
        db.backup(target)
    with pytest.raises(errors.InvalidRequest, match="unknown home directory"):
        db.backup("~no-such-user/kv")
    monkeypatch.setitem(sys.modules, "fsspec", None)
    for url in ("memory://user:secret@host/kv", "memory://user:sec/ret@host/kv", "memory://host/kv?token=secret"):
        with pytest.raises(errors.InvalidRequest, match=r"^memory://host/kv is a URL, which needs the package fsspec"):
            db.backup(url)


def test_a_url_of_fsspec(db, original, tmp_path):
    pytest.importorskip("fsspec")
    url = f"memory://{tmp_path.name}/backups"
    infos = [db.backup(url, keyspaces=["default"], incremental=True) for _ in range(2)]
    assert kvstore.verify_backups(url) == infos and infos[1].parent == infos[0].name
    db.restore(url, rename="from-url")
    assert dict(db.keyspace("from-url").scan("key")) == ROWS


def test_the_verbs(db, target):
    line, folder = command_line_on(db), str(target)
    taken = json.loads(line("cluster", "backup", folder, "-k", "default", "--incremental", "-o", "json").text)
    assert (taken["kind"], taken["keyspaces"]) == ("incremental", ["default"])
    rows = [row.split("\t")[:3] for row in line("backup", "list", folder).text.splitlines()]
    assert [row[1:] for row in rows] == [["complete", "full"], *2 * [["complete", "incremental"]]]
    run = line("cluster", "restore", folder, "default", "--as", "copy", "--backup", rows[0][0], is_terminal=True)
    assert run.code == 0 and "restored 100 keys in copy as of" in run.text
    run = line(
        "cluster", "restore", folder, "--as", "copy", "--at", taken["instant"], "--replace", "--drop-first", "--yes"
    )
    assert run.code == 0 and db.keyspace("copy").get("later") == b"value"
    assert line("cluster", "restore", folder).code == 2
    assert line("backup", "verify", folder).code == 0
    (target / rows[1][0] / FIRST).unlink()
    assert line("backup", "verify", folder, "--backup", rows[0][0]).code == 0
    run = line("backup", "verify", folder)
    assert run.code == 1 and f"{target / rows[1][0] / FIRST} is missing" in run.err
