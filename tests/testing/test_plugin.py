"""The fixtures in a project of their own, and their cost for tests that do not use them."""

from pathlib import Path

import pytest

from tests.support.user_project import run_pytest

SIMULATED = """
import pytest
from kvstore.testing import SimCluster

pytestmark = pytest.mark.kvstore(mode="leaderless", nodes=4)

@pytest.mark.kvstore(nodes=5, seed=7)
def test_the_closest_marker_has_the_last_word(kv_sim):
    assert isinstance(kv_sim, SimCluster) and len(kv_sim.nodes) == 5
    assert kv_sim.client().describe_keyspace("default").mode == "leaderless"

@pytest.mark.kvstore("leaderless")
def test_a_word_without_a_name_is_not_passed_over(kv_sim):
    ...
"""

UNUSED = """
import sys

def test_nothing_of_it_is_there():
    ours = {name for name in sys.modules if name.partition(".")[0] == "kvstore"}
    assert ours <= {"kvstore", "kvstore.testing", "kvstore.testing.plugin"}
    assert not {"grpc", "lmdb", "msgspec", "google.protobuf"} & sys.modules.keys()
"""

REAL = """
import pytest

def test_a_node_is_killed_and_left_so(kv_cluster, kv_db):
    kv_db.put("a", b"1")
    kv_cluster.kill("n1")
    assert kv_db.get("a") == b"1"

@pytest.mark.kvstore(mode="leaderless")
def test_the_next_one_finds_it_whole_and_empty(kv_cluster, kv_db):
    assert [kv_cluster.state(node) for node in kv_cluster.nodes] == ["up"] * 4
    assert kv_db.get("a") is None
    kv_db.put("a", b"2", write="all")
    assert len(kv_db.list_keyspaces()) == 2

@pytest.mark.kvstore(seed=3)
def test_what_cannot_be_chosen(kv_db):
    ...
"""

WITH_ASYNCIO = ("-p", "asyncio", "-o", "asyncio_default_fixture_loop_scope=function")
APPLICATION = """
import asyncio
import pytest
from kvstore import AsyncClient, Client, connect

def application():
    with connect() as db, Client() as same:
        db.put("a", b"1")
        return same.info().mode
"""

SIMULATED_APPLICATION = """
@pytest.mark.kvstore(nodes=1, mode="leaderless")
def test_connect(kv_sim):
    assert application() == "leaderless"
    assert kv_sim.client().get("a") == b"1"
    with Client("kv://127.0.0.1:1") as other:
        assert "127.0.0.1:1" in repr(other)

class TestCoroutines:
    @pytest.mark.asyncio
    @pytest.mark.kvstore(nodes=1)
    @pytest.mark.parametrize("ttl", [5, pytest.param(50, marks=pytest.mark.xfail(raises=AssertionError))])
    async def test_virtual_time(self, kv_sim, ttl):
        async with AsyncClient() as db:
            await db.put("a", b"1", ttl=ttl)
        assert await kv_sim.async_client().get("a") == b"1"
        await asyncio.sleep(10)
        assert await kv_sim.async_client().get("a") is None

def test_other_tests_keep_the_profile():
    with Client() as db:
        assert "127.0.0.1:1/production" in repr(db)
"""

REAL_APPLICATION = """
@pytest.fixture(scope="module")
def catalog(kv_cluster):
    db = kv_cluster.client()
    db.create_keyspace("catalog", partitions=1)
    db.put("shared", b"1")
    return db

@pytest.mark.parametrize("run", [1, 2])
@pytest.mark.kvstore(mode="leaderless")
def test_additions_are_removed(kv_db, kv_cluster, catalog, run):
    assert application() == "leaderless"
    assert kv_db.get("a") == kv_cluster.client(near=1).get("a") == b"1"
    assert catalog.get("shared") and catalog.keyspace("catalog").info()
    catalog.put("added", b"1", if_absent=True)
    assert not catalog.claims()
    catalog.queue("mails").put(b"hello")
    kv_db.create_keyspace("carts", partitions=1)
    kv_db.access.add_role("reader")
    kv_db.access.add_user("ada", None, roles=["reader"])
    kv_db.access.create_token("ada")
    kv_db.close()

@pytest.mark.asyncio
async def test_coroutine(kv_db, kv_cluster):
    await kv_cluster.async_client(near=1).put("a", b"2")
    async with AsyncClient() as db:
        assert await db.get("a") == b"2"

@pytest.mark.asyncio
async def test_coroutine_with_the_cluster_alone(kv_cluster):
    db = kv_cluster.async_client()
    assert application() == "leader"
    assert len(await db.list_keyspaces()) == 2
    assert await db.get("a") == b"1"
"""


@pytest.fixture
def profile(tmp_path, monkeypatch):
    folder = tmp_path / "config" / "kvstore"
    folder.mkdir(parents=True)
    (folder / "config.toml").write_text(
        'profile = "a"\n[profiles.a]\nurl = "kv://127.0.0.1:1"\nkeyspace = "production"'
    )
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder.parent))


def _run(project: Path, test: str, *options: str) -> str:
    (project / "test_it.py").write_text(test, encoding="utf-8")
    return run_pytest(project, *options)


def test_each_test_gets_the_simulated_cluster_that_it_asks_for(tmp_path: Path) -> None:
    synced = _run(tmp_path, SIMULATED)
    assert "1 passed, 1 error" in synced and "the marker kvstore takes keyword arguments" in synced, synced


def test_the_plugin_costs_nothing_where_it_is_not_used(tmp_path: Path) -> None:
    synced = _run(tmp_path, UNUSED)
    assert "1 passed" in synced, synced


def test_an_application_and_coroutines_reach_the_simulated_cluster(tmp_path, profile):
    output = _run(tmp_path, APPLICATION + SIMULATED_APPLICATION, *WITH_ASYNCIO)
    assert " 3 passed, 1 xfailed in" in output, output


@pytest.mark.cluster
def test_an_application_reaches_the_real_cluster_and_leaves_nothing(tmp_path, profile):
    output = _run(tmp_path, APPLICATION + REAL_APPLICATION, *WITH_ASYNCIO, "-o", "kvstore_nodes=1")
    assert "= 4 passed in" in output and "Warning" not in output, output


@pytest.mark.cluster
def test_real_processes_are_shared_and_keyspaces_are_not(tmp_path: Path) -> None:
    synced = _run(tmp_path, REAL, "-o", "kvstore_nodes=4")
    assert "2 passed, 1 error" in synced and "kv_db: seed" in synced, synced
