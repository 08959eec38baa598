"""Clusters that run on this machine."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.config import ParsedUrl
from kvstore.client.routes.discovery import RunningCluster, discover, is_alive, registered, registration_folder
from kvstore.core.errors import NotConnected, WrongCluster
from tests.support.client.fake_cluster import CLUSTER, TIMELINE, FakeCluster
from tests.support.client.virtual_client import client_of
from tests.support.client.virtual_time import run


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    tmp_path.chmod(0o700)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    place = tmp_path / "kvstore"
    place.mkdir(mode=0o700)
    return place


def register(folder: Path, name: str, pid: int, created: float = 1.0, place: str = "d") -> None:
    entry = {"name": name, "url": f"kv://{name}:7401", "pid": pid, "dir": place, "created": created}
    (folder / f"{name}.json").write_text(json.dumps(entry))


@pytest.fixture
def dead_pid() -> int:
    process = subprocess.Popen([sys.executable, "-c", ""])
    process.wait()
    return process.pid


def test_running_clusters_are_found_the_newest_first(folder: Path, dead_pid: int) -> None:
    register(folder, "old", os.getpid(), created=1.0)
    register(folder, "new", os.getpid(), created=2.0)
    register(folder, "dead", dead_pid, created=3.0, place=str(folder))
    register(folder, "none", 0, created=4.0, place=str(folder))
    register(folder, "gone", 0, created=5.0, place=str(folder / "removed"))
    found = discover()
    assert [cluster.name for cluster in found] == ["new", "old"]
    assert found[0] == RunningCluster("new", "kv://new:7401", os.getpid(), "d", 2.0)
    assert [cluster.name for cluster in registered()] == ["none", "dead", "new", "old"]


def test_invalid_registrations_are_ignored(folder: Path) -> None:
    (folder / "half.json").write_text('{"name": "ha')
    (folder / "other.json").write_text("[]")
    (folder / "folder.json").mkdir()
    assert discover() == []


def test_no_folder_no_clusters(tmp_path: Path) -> None:
    assert discover(tmp_path / "nothing") == []


def test_a_folder_that_others_may_write_to_is_not_trusted(folder: Path) -> None:
    register(folder, "lure", os.getpid())
    folder.chmod(0o777)
    assert discover() == []


def test_a_symbolic_link_to_a_folder_is_not_trusted(tmp_path: Path) -> None:
    real = tmp_path / "real"
    real.mkdir(mode=0o700)
    register(real, "lure", os.getpid())
    (tmp_path / "link").symlink_to(real)
    assert [cluster.name for cluster in discover(real)] == ["lure"]
    assert discover(tmp_path / "link") == []


def test_without_a_runtime_folder_a_private_one_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    for value in ("", "/no/such/folder"):
        monkeypatch.setenv("XDG_RUNTIME_DIR", value)
        assert registration_folder() == Path(tempfile.gettempdir()) / f"kvstore-{os.getuid()}"


def test_processes_of_others_are_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    def forbidden(pid: int, signal: int) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "kill", forbidden)
    assert is_alive(1) and not is_alive(0) and not is_alive(-1)


def call_on(cluster: FakeCluster, name: str, timeline: int) -> None:
    """Write to the cluster at these addresses, which a registration names."""
    addresses = tuple(node.address for node in cluster.nodes.values())
    local = RunningCluster(name, f"kv://{','.join(addresses)}", 1, "d", 1.0, timeline)

    async def scenario() -> None:
        db: AsyncClient
        async with client_of(cluster, ParsedUrl(addresses, local=local)) as db:
            await db.put("a", b"1", timeout=2)

    run(scenario())


@pytest.mark.parametrize(("name", "timeline"), [("mine", TIMELINE), ("mine", 0), (CLUSTER, TIMELINE ^ 1 << 20)])
def test_another_cluster_at_the_same_addresses_is_refused(name: str, timeline: int) -> None:
    """Also one of the same name: it was founded at another time."""
    cluster = FakeCluster()
    with pytest.raises(WrongCluster, match=f"uses addresses of the local cluster {name}: nothing was sent"):
        call_on(cluster, name, timeline)
    assert not any(partition.executed for partition in cluster.partitions.values())


@pytest.mark.parametrize("timeline", [TIMELINE, 0])
def test_the_cluster_that_was_registered_is_written_to(timeline: int) -> None:
    cluster = FakeCluster()
    call_on(cluster, CLUSTER, timeline)
    assert sum(len(partition.executed) for partition in cluster.partitions.values()) == 1


def test_a_registered_cluster_that_is_down_gives_advice_on_starting_it() -> None:
    cluster = FakeCluster()
    for node in cluster.nodes.values():
        node.up = False
    with pytest.raises(NotConnected, match=f"kvstore local start -c {CLUSTER}"):
        call_on(cluster, CLUSTER, TIMELINE)
