"""Real processes on a full disk: reads and deletes work, writes get StorageFull, and succeed again later."""

import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path
from textwrap import dedent

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

ROOT = Path(__file__).parents[3]
PRIVATE = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c"]

COMMON = """
    import os, sys, time
    from pathlib import Path
    import kvstore
    from kvstore.core.errors import OutcomeUnknown, Overloaded, StorageFull

    other = Path(sys.argv[1]) / "other"

    def fill():
        with other.open("wb", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(4096))
            except OSError:
                pass

    def put_until_full(db, value):
        count = 0
        while True:
            try:
                db.put(f"more:{count}", value)
                count += 1
            except (Overloaded, OutcomeUnknown):  # the leader may change on a busy machine
                time.sleep(0.05)
            except StorageFull:
                return count

    def until_it_goes_on(db):
        give_up_at = time.monotonic() + 60
        while True:
            try:
                return db.put("after", b"v" * 100_000)
            except (Overloaded, StorageFull):
                assert time.monotonic() < give_up_at, "it does not go on by itself"
                time.sleep(0.05)
"""
EMBEDDED = """
    folder = Path(sys.argv[1]) / "db"
    db = kvstore.open(folder)
    count = put_until_full(db, os.urandom(100_000))
    assert count > 20
    assert len(db.get("more:0")) == 100_000
    assert db.delete("more:0")
    db.close()
    with kvstore.open(folder) as db:
        assert db.get("more:0") is None and len(db.get("more:1")) == 100_000
        for number in range(1, count):
            db.delete(f"more:{number}")
        until_it_goes_on(db)
"""
SCATTERED = """
    folder, large = Path(sys.argv[1]) / "db", os.urandom(500_000)

    def put_all(db, prefix, value, size):
        give_up_at = time.monotonic() + 60
        for number in range(size // len(value)):
            while True:
                try:
                    db.put(f"{prefix}:{number}", value)
                    break
                except (Overloaded, StorageFull):
                    assert time.monotonic() < give_up_at, "the free space is not used"
                    time.sleep(0.05)

    with kvstore.open(folder) as db:
        db.alter_keyspace("default", history_versions=1)
        put_all(db, "small", bytes(12_000), 27_000_000)
        for number in range(0, 2_250, 2):
            db.delete(f"small:{number}")
        put_all(db, "large", large, 13_000_000)
    assert b"\\0\\xc1sv" in (folder / "data" / "data.mdb").read_bytes(), "no value was split"
    with kvstore.open(folder) as db:
        assert [value for _, value in db.scan("large:")] == [large] * 26
"""
DELETES = """
    from concurrent.futures import ThreadPoolExecutor

    folder, count = Path(sys.argv[1]) / "db", 30_000
    with kvstore.open(folder) as db:
        # Until it leaves the history, a delete takes more room than so small a value. Later ones may wait that long.
        db.alter_keyspace("default", history_seconds=2)
        for first in range(0, count, 1_000):
            db.put_many({f"{number}": b"v" * 20 for number in range(first, first + 1_000)})
        fill()
        with ThreadPoolExecutor(32) as pool:
            assert all(pool.map(lambda number: db.delete(f"{number}", timeout=60), range(count)))
    with kvstore.open(folder) as db:
        assert db.get("0") is None
"""
CLUSTER = """
    from kvstore.local.cluster import ProcessCluster
    from kvstore.local.topology import Topology

    with ProcessCluster.create(Topology.plain(3, name="full"), folder=Path(sys.argv[1]) / "it") as cluster:
        with kvstore.Client(cluster.url, timeout=20) as db:
            db.put_many({f"old:{number}": b"v" * 1_000 for number in range(100)})
            try:
                fill()
                put_until_full(db, os.urandom(100_000))
                assert db.get("old:0") == b"v" * 1_000
                for number in range(100):
                    assert db.delete(f"old:{number}")
            finally:
                other.unlink()
            until_it_goes_on(db)
        for node in cluster.nodes:
            assert " ends: " not in (cluster.folder / node / "node.log").read_text()
"""
MANAGED = """
    from kvstore.local.cluster import ProcessCluster
    from kvstore.local.topology import Topology

    folder = Path(sys.argv[1]) / "it"
    cluster = ProcessCluster.create(Topology.plain(1, name="full"), folder=folder, keep=True)
    try:
        fill()
        assert cluster.stop(1) and cluster.state(1) == "stopped"
        cluster.start(1)
        assert cluster.state(1) == "up"
        assert not list(folder.glob(".cluster.json.*"))
    finally:
        cluster.remove()
    assert not folder.exists()
"""
MANIFEST = """
    from kvstore.server.storage.data_directory import DataDirectory

    with DataDirectory.open_or_create(Path(sys.argv[1]) / "node", "cluster", "n1") as directory:
        for _ in range(4):
            fill()
            directory.renew_incarnation()
    with DataDirectory.open_or_create(directory.path, "cluster", "n1") as again:
        assert again.manifest == directory.manifest
"""
JOIN = """
    import shutil
    from kvstore.local.cluster import ProcessCluster
    from kvstore.local.topology import Topology

    with ProcessCluster.create(Topology.plain(1, name="full")) as cluster:
        cluster.stop(1)
        cluster.data_path(1).symlink_to(shutil.move(cluster.data_path(1), sys.argv[1]))
        cluster.start(1)
        fill()
        cluster.add_node()
        assert [cluster.state(node) for node in cluster.nodes] == ["up", "up"]
"""


def run_on_a_small_disk(script: str, folder: Path, size: str) -> None:
    """With a file system of its own, so that no other program notices."""
    mount = f"mount -t tmpfs -o size={size} tmpfs {folder} && exec "
    if shutil.which("unshare") is None or subprocess.run([*PRIVATE, mount + "true"], capture_output=True).returncode:
        pytest.skip("this machine lets us mount no file system")
    command = shlex.join([sys.executable, "-c", dedent(COMMON) + dedent(script), str(folder)])
    reported = subprocess.run([*PRIVATE, mount + command], capture_output=True, cwd=ROOT, text=True)
    assert reported.returncode == 0, reported.stderr


def test_an_embedded_database(tmp_path: Path) -> None:
    run_on_a_small_disk(EMBEDDED, tmp_path, "40m")


def test_large_values_fit_into_the_space_of_scattered_small_ones(tmp_path: Path) -> None:
    run_on_a_small_disk(SCATTERED, tmp_path, "40m")


def test_an_embedded_database_from_which_many_small_values_are_deleted(tmp_path: Path) -> None:
    """Each delete needs a log entry. They are removed in time, and the database can be opened again."""
    run_on_a_small_disk(DELETES, tmp_path, "50m")


@pytest.mark.cluster
def test_a_cluster_whose_disk_another_program_fills(tmp_path: Path) -> None:
    run_on_a_small_disk(CLUSTER, tmp_path, "250m")


@pytest.mark.cluster
def test_a_cluster_is_stopped_started_and_removed_on_a_full_disk(tmp_path: Path) -> None:
    run_on_a_small_disk(MANAGED, tmp_path, "60m")


def test_the_manifest_is_replaced_while_another_program_takes_every_free_block(tmp_path: Path) -> None:
    run_on_a_small_disk(MANIFEST, tmp_path, "1m")


@pytest.mark.cluster
def test_a_node_joins_a_cluster_whose_disk_is_full(tmp_path: Path) -> None:
    run_on_a_small_disk(JOIN, tmp_path, "60m")


@pytest.mark.cluster
def test_a_node_that_is_two_thirds_full_catches_up_by_snapshot(tmp_path: Path) -> None:
    settings = {
        "raft": {"log_bytes_max": 1 << 20},
        "storage": {"map_bytes_start": 1 << 20, "map_bytes_max": 150 << 20},
    }
    keys = [f"key:{number}" for number in range(2_500)]

    def put_all(db: Client, value: bytes) -> None:
        for first in range(0, len(keys), 50):
            db.put_many(dict.fromkeys(keys[first : first + 50], value * 40_000))
            time.sleep(0.1)  # the log and the rows that wait for their flush need room, too

    topology = Topology.plain(3, name="room", settings=settings)
    with ProcessCluster.create(topology, folder=tmp_path / "room") as cluster, Client(cluster.url, timeout=60) as db:
        db.alter_keyspace("default", history_versions=1)
        put_all(db, b"o")
        outdated, other = (node for node in cluster.nodes if node != db.where(keys[0]).leader)
        cluster.stop(outdated)
        put_all(db, b"n")
        cluster.start(outdated, wait=False)
        log = cluster.folder / outdated / "node.log"
        assert wait_until(lambda: "deleted to make room" in log.read_text(), 60)
        cluster.kill(other)
        db.put("after", b"it is needed for the majority")
