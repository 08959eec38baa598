"""Readahead in the data file, as the kernel reports it for the map."""

from contextlib import closing
from pathlib import Path

import pytest

from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import DATA_FILE, LmdbEngine, readahead
from kvstore.storage.lmdb_engine.readahead import Readahead

MIB = 1 << 20


def reads_ahead(engine):
    """Return whether the map lacks the flag of MADV_RANDOM."""
    maps = Path("/proc/self/smaps").read_text(errors="replace")
    _, entry = maps.split(f" {(engine.path / DATA_FILE).resolve()}\n")
    flags = next(line for line in entry.splitlines() if line.startswith("VmFlags:"))
    return "rr" not in flags.split()


@pytest.fixture
def memory(monkeypatch):
    """The unused memory, which a test sets."""
    memory = {"unused": 1 << 40}
    monkeypatch.setattr(Readahead, "unused_bytes", lambda self: memory["unused"])
    return memory


@pytest.fixture
def cgroups(tmp_path, monkeypatch):
    """Return a function that writes the files of a machine with control groups."""
    monkeypatch.setattr(readahead, "PROC", tmp_path / "proc")
    monkeypatch.setattr(readahead, "CGROUPS", tmp_path)

    def write(own, files):
        for name, text in {"proc/self/cgroup": own, **files}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{text}\n")

    return write


def test_readahead_follows_the_unused_memory(tmp_path, memory):
    (tmp_path / "a folder").mkdir()
    (tmp_path / "link").symlink_to("a folder")
    with closing(LmdbEngine.open(tmp_path / "link" / "data")) as engine:
        assert reads_ahead(engine)
        size = (engine.path / DATA_FILE).stat().st_size
        for memory["unused"] in (size - 1, size):
            engine.update_readahead()
            assert reads_ahead(engine) == (memory["unused"] == size)


@pytest.mark.parametrize("unused", [0, 1 << 40])
def test_a_map_that_grows_keeps_its_advice(tmp_path, memory, unused):
    memory["unused"] = unused
    with closing(LmdbEngine.open(tmp_path / "data", map_bytes_start=MIB)) as engine:
        batch = DiskBatch()
        batch.put(b"key", bytes(16 * MIB))
        engine.commit(batch)
        assert reads_ahead(engine) == bool(unused)


@pytest.mark.parametrize(
    ("own", "files", "unused"),
    [
        ("0::/", {"memory.max": 900, "memory.current": 200}, 700),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": 900, "a/memory.current": 800}, 100),
        (
            "5:cpu,cpuacct:/x\n4:memory:/docker/c:1\n0::/",
            {"memory/memory.limit_in_bytes": 500, "memory/memory.usage_in_bytes": 100},
            400,
        ),
    ],
    ids=["container", "limit of a parent", "container of version 1"],
)
def test_the_limit_of_a_control_group_counts(tmp_path, cgroups, own, files, unused):
    cgroups(own, files)
    assert Readahead(tmp_path).unused_bytes() == unused


def test_readahead_stays_off_without_proc(tmp_path, monkeypatch):
    monkeypatch.setattr(readahead, "PROC", tmp_path / "absent")
    with closing(LmdbEngine.open(tmp_path / "data")) as engine:
        assert not reads_ahead(engine)
