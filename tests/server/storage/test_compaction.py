"""Compaction of real data files: stopped and running, killed at every system call, and on a full disk."""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random
from subprocess import PIPE
from threading import Event

import lmdb
import pytest

import kvstore
from kvstore.core.errors import ConfigError, Corruption, InvalidRequest, Unavailable
from kvstore.server.storage.compaction import compact_directory
from kvstore.server.storage.verify import verify_directory
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import LmdbEngine, compact_copy, pages

ROOT = Path(__file__).parents[3]
KEPT = {f"key:{number}": b"%03000d" % number for number in range(150)}
UNUSED_BYTES = 24 << 20
COMPACTION = """
import ctypes, pathlib, sys, kvstore
from kvstore.server.storage.compaction import compact_directory

state, folder = sys.argv[1:]
if state == "running":
    db = kvstore.open(folder)
    db.put("last", b"write")
ctypes.CDLL(None).prctl(0x59616D61, ctypes.c_long(-1))  # PR_SET_PTRACER: any process of this user
input("ready\\n")
db.cluster.compact("n1") if state == "running" else compact_directory(pathlib.Path(folder))
"""


@pytest.fixture
def folder(tmp_path):
    """A closed database whose file has many free pages."""
    folder = tmp_path / "db"
    with kvstore.open(folder) as db:
        db.put_many(KEPT)
    filling = DiskBatch()
    filling.put(b"z", bytes(UNUSED_BYTES))
    emptying = DiskBatch()
    emptying.delete(b"z")
    with closing(LmdbEngine.open(folder / "data")) as engine:
        engine.commit(filling)
        engine.commit(emptying)
    return folder


def check_whole(folder, rows=KEPT):
    assert verify_directory(str(folder)).is_intact
    with kvstore.open(folder) as db:
        assert db.get_many(list(rows)) == rows
    assert not list(folder.rglob("*.compacting"))


def permissions(folder):
    return {path: (path.stat().st_uid, path.stat().st_gid, path.stat().st_mode) for path in folder.rglob("*")}


def test_a_stopped_node_keeps_its_rows_its_owner_and_its_manifest(folder):
    (folder / "data" / "data.mdb").chmod(0o660)
    for path in folder.rglob("*") if os.geteuid() == 0 else ():
        os.chown(path, 12_000, 12_001)
    before = permissions(folder)
    changed_at = (folder / "manifest.json").stat().st_ctime_ns
    (folder / "lock").unlink()
    result = compact_directory(folder)
    assert result.bytes_before - result.bytes_after >= UNUSED_BYTES
    assert permissions(folder) == before
    assert (folder / "manifest.json").stat().st_ctime_ns == changed_at
    assert compact_directory(folder).bytes_after == result.bytes_after
    check_whole(folder)


SECRET = b"never stored"
SIZES = (0, 1, 100, 1_500, 2_100, 4_000, 4_100, 9_000, 70_000)
"""Values in a leaf, in a page of their own, and in a run of pages."""


def leave_secret_in_values(folder):
    """Put a secret after the end of large values, where releases before 2.0 have left their heap.

    LMDB keeps the pages of a value that its own transaction replaces by a shorter one.
    """
    with lmdb.open(str(folder / "data"), map_size=1 << 30) as environment, environment.begin(write=True) as change:
        for key, value in list(change.cursor()):
            if len(value) > 4_000:
                change.put(key, SECRET * (len(value) // len(SECRET) + 500))
                change.put(key, value)
    assert SECRET in (folder / "data" / "data.mdb").read_bytes()


@pytest.mark.detects("compaction-copies-only-rows")
@pytest.mark.parametrize("state", ["stopped", "running"])
def test_only_the_rows_reach_the_copy(tmp_path, state):
    """There are more than fit into LMDB's buffer, whose earlier content would fill the gaps of later pages."""
    rng = Random(1)
    rows = {f"key:{number}": rng.randbytes(rng.choice(SIZES)) for number in range(400)}
    with kvstore.open(tmp_path) as db:
        db.put_many(rows)
    leave_secret_in_values(tmp_path)

    if state == "stopped":
        compact_directory(tmp_path)
    else:
        with kvstore.open(tmp_path) as db:
            db.cluster.compact("n1")

    assert SECRET not in (tmp_path / "data" / "data.mdb").read_bytes()
    check_whole(tmp_path, rows)


def test_a_page_whose_head_is_damaged_ends_the_clearing(tmp_path):
    file = tmp_path / "copy"
    file.write_bytes(bytes(3 * 4096))
    with file.open("rb") as copy, pytest.raises(Corruption, match="page 2 of the copy"):
        list(pages.unused_parts(copy, 4096, end=3 * 4096))


def test_refusals(folder, tmp_path):
    with pytest.raises(ConfigError, match="not a data directory"):
        compact_directory(tmp_path)
    with kvstore.open(folder) as db:
        with pytest.raises(Unavailable, match="in use"):
            compact_directory(folder)
        with pytest.raises(InvalidRequest, match="no node 'n7'"):
            db.cluster.compact("n7")


def test_a_running_node_serves_during_the_copy_and_keeps_those_writes(folder, monkeypatch):
    copied = Event()
    may_switch = Event()
    monkeypatch.setattr(compact_copy, "_check_copy", lambda *_: (copied.set(), may_switch.wait(60)))
    with kvstore.open(folder) as db, ThreadPoolExecutor() as pool:
        compaction = pool.submit(db.cluster.compact, "n1")
        assert copied.wait(60)
        write = pool.submit(db.put, "during", b"copy")
        assert db.get("key:1") == KEPT["key:1"]
        may_switch.set()
        write.result()
        assert compaction.result().bytes_after < UNUSED_BYTES
        db.put("after", b"switch")
        assert len(list(db.scan())) == len(KEPT) + 2
    check_whole(folder, KEPT | {"during": b"copy", "after": b"switch"})


def run_with_fault(state, folder, call, fault):
    """Run a compaction with a fault in a system call on the copy or its folder. Return whether the fault happened."""
    program = [sys.executable, "-c", COMPACTION, state, folder]
    paths = ["-P", folder / "data" / "data.mdb.compacting", "-P", folder / "data"]
    strace = ["strace", "-f", *paths, "-e", f"trace={call}", "-e", f"inject={call}:{fault}"]
    with subprocess.Popen(program, cwd=ROOT, stdin=PIPE, stdout=PIPE, text=True) as child:
        assert child.stdout.readline() == "ready\n"
        with subprocess.Popen([*strace, "-p", str(child.pid)], stderr=PIPE, text=True) as tracer:
            assert "attached" in tracer.stderr.readline()
            child.communicate("\n")
            trace = tracer.stderr.read()
    has_happened = "INJECTED" in trace or "killed by SIGKILL" in trace
    assert has_happened == bool(child.returncode), trace
    return has_happened


@pytest.mark.heavy
@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
@pytest.mark.parametrize("state", ["stopped", "running"])
@pytest.mark.parametrize(
    ("call", "fault"),
    [
        *((call, "signal=KILL") for call in ("fallocate", "write", "fsync", "/^rename")),
        ("write", "error=ENOSPC"),
        ("/^rename", "error=EIO"),
    ],
)
def test_a_fault_at_any_step_loses_nothing(folder, tmp_path, state, call, fault):
    for nth in count(1):
        trial = shutil.copytree(folder, tmp_path / "trial")
        has_happened = run_with_fault(state, trial, call, f"{fault}:when={nth}")
        check_whole(trial, KEPT | {"last": b"write"} if state == "running" else KEPT)
        shutil.rmtree(trial)
        if not has_happened:
            break
    assert nth > 1


ON_FULL_DISK = """
import shutil, sys, pathlib, kvstore, pytest
from kvstore.server.storage.compaction import compact_directory

source, disk = map(pathlib.Path, sys.argv[1:])
folder = shutil.copytree(source, disk / "db")
(disk / "other").write_bytes(bytes(shutil.disk_usage(disk).free))
with pytest.raises(kvstore.errors.StorageFull, match="nothing was changed: a compaction needs"):
    compact_directory(folder)
with kvstore.open(folder) as db:
    (disk / "more").write_bytes(bytes(shutil.disk_usage(disk).free))  # the start gives up a part of the reserve
    with pytest.raises(kvstore.errors.StorageFull, match="nothing was changed: a compaction needs"):
        db.cluster.compact("n1")
    assert db.delete("key:0")
    (disk / "other").unlink()
    (disk / "more").unlink()
    result = db.cluster.compact("n1")
    assert shutil.disk_usage(disk).used < result.bytes_before - (16 << 20)
    assert len(list(db.scan())) == 149
"""


def test_a_full_disk_refuses_it_until_there_is_room(folder, tmp_path):
    private = ["unshare", "--user", "--map-root-user", "--mount"]
    if not shutil.which("unshare") or subprocess.run([*private, "true"]).returncode:
        pytest.skip("needs user namespaces")
    disk = tmp_path / "disk"
    disk.mkdir()
    script = 'mount -t tmpfs -o size=56m tmpfs "$0" && exec "$@"'
    program = [sys.executable, "-c", ON_FULL_DISK, folder, disk]
    subprocess.run([*private, "sh", "-c", script, disk, *program], cwd=ROOT, check=True, timeout=300)
