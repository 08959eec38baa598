"""Directories as nodes of all modes leave them: sound until a byte changes, and verified without a write."""

import asyncio
import shutil
from contextlib import closing
from pathlib import Path

import pytest

import kvstore
from kvstore import AsyncClient
from kvstore.node.config import LeaderlessConfig, StorageConfig
from kvstore.server.storage.data_directory import ENGINE_FOLDER, LOCK_FILE
from kvstore.server.storage.verify import TABLES, verify_directory
from kvstore.storage.keys import META
from kvstore.storage.lmdb_engine import DATA_FILE, LmdbEngine
from tests.support.server.real_nodes import running_cluster, until

SOON = {
    "storage": StorageConfig(flush_interval_ms=20),
    "leaderless": LeaderlessConfig(collect_after_ms=0, exchange_interval_ms=200),
}
MODES = ("leader", "multileader", "leaderless")


async def write(db: AsyncClient, mode: str) -> None:
    """Values, deletes and expiries; what else the mode has."""
    await db.create_keyspace(mode, mode=mode, partitions=2)
    space = db.keyspace(mode)
    await space.put_many({f"key:{number}": b"a value to be found %03d" % number for number in range(60)})
    for number in range(0, 60, 4):
        await space.delete(f"key:{number}")
    await space.put("short", b"lived", ttl=0.05)
    if mode == "leader":
        async with db.transaction() as transaction:
            await transaction.put("one", b"1")
            await transaction.put("two", b"2")
        return
    for policy in ("lww", "crdt:counter", "crdt:set"):
        name = f"{mode}-{policy.replace(':', '-')}"
        await db.create_keyspace(name, mode=mode, conflicts=policy, partitions=1)
    await db.keyspace(f"{mode}-lww").put("key", b"value")
    await db.keyspace(f"{mode}-crdt-counter").counter("votes").add(3)
    await db.keyspace(f"{mode}-crdt-set").set("tags").add("new")
    await db.keyspace(f"{mode}-crdt-set").delete("tags")


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """Of three nodes and of an offline leader."""
    return asyncio.run(use_all_modes(tmp_path_factory.mktemp("modes")))


async def use_all_modes(folder: Path) -> list[Path]:
    async with running_cluster(folder, 3, **SOON) as cluster:
        url = f"kv://{cluster.members[0].client}"
        async with AsyncClient(url) as db:
            for mode in MODES:
                await write(db, mode)
            async with await kvstore.open_async(folder / "laptop", join=url, keyspace="multileader") as laptop:
                await laptop.put("note", b"written outside")
                await laptop.sync()
        engines = [runtime.engine for runtime in cluster.runtimes.values()]
        rounds = lambda engine: any(len(key) > 5 for key, _ in engine.scan(META, bytes([META[0] + 1])))  # noqa: E731
        await until(lambda: all(map(rounds, engines)), "no tombstone was collected")
    return [folder / name for name in ("n1", "n2", "n3", "laptop")]


def files_of(folder: Path) -> dict[str, tuple[int, bytes]]:
    """Every file's time of change and content."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    return {str(path.relative_to(folder)): (path.stat().st_mtime_ns, path.read_bytes()) for path in files}


def found(folder: Path) -> list[str]:
    return [str(finding) for finding in verify_directory(folder).findings]


def test_all_are_sound_and_stay_as_they_are(folders: list[Path]) -> None:
    for folder in folders:
        before = files_of(folder)
        assert found(folder) == [], folder.name
        assert files_of(folder) == before


def test_a_copy_without_a_lock_file_gets_none(folders: list[Path], tmp_path: Path) -> None:
    shutil.copytree(folders[0], tmp_path / "copy")
    (tmp_path / "copy" / LOCK_FILE).unlink()
    assert found(tmp_path / "copy") == []
    assert not (tmp_path / "copy" / LOCK_FILE).exists()


def one_row_of_each_table(data: Path) -> dict[str, bytes]:
    """Its value."""
    with closing(LmdbEngine.open(data, readonly=True)) as engine:
        return {TABLES[key[:1]]: value for key, value in engine.scan(b"", b"\xff") if len(value) >= 12}


def test_one_wrong_byte_is_found_in_every_table(folders: list[Path], tmp_path: Path) -> None:
    folder = Path(shutil.copytree(folders[0], tmp_path / "copy"))
    file = folder / ENGINE_FOLDER / DATA_FILE
    sound, rows = file.read_bytes(), one_row_of_each_table(folder / ENGINE_FOLDER)
    assert {"values", "superseded versions", "log entries", "states", "ballots", "places"} <= rows.keys()
    for table, row in rows.items():
        middle = len(row) // 2
        damaged = row[:middle] + bytes([row[middle] ^ 1]) + row[middle + 1 :]
        file.write_bytes(sound.replace(row, damaged))  # older versions of the page, which are free, have it too
        assert any(finding.startswith(table) for finding in found(folder)), table
    file.write_bytes(sound)
    assert found(folder) == []
