"""The fixtures in a project of their own, and their cost for tests that do not use them."""

import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.local.cluster import environment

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
    assert ours <= {"kvstore", "kvstore.released_paths", "kvstore.testing", "kvstore.testing.plugin"}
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


def _run(project: Path, test: str, *options: str) -> str:
    (project / "test_it.py").write_text(test, encoding="utf-8")
    command = [sys.executable, "-m", "pytest", "-W", "error", "--strict-markers", "-p", "kvstore.testing.plugin"]
    alone = environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [*command, "--rootdir", ".", *options], cwd=project, env=alone, capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


def test_each_test_gets_the_simulated_cluster_that_it_asks_for(tmp_path: Path) -> None:
    synced = _run(tmp_path, SIMULATED)
    assert "1 passed, 1 error" in synced and "the marker kvstore takes keyword arguments" in synced, synced


def test_the_plugin_costs_nothing_where_it_is_not_used(tmp_path: Path) -> None:
    synced = _run(tmp_path, UNUSED)
    assert "1 passed" in synced, synced


@pytest.mark.cluster
def test_real_processes_are_shared_and_keyspaces_are_not(tmp_path: Path) -> None:
    synced = _run(tmp_path, REAL, "-o", "kvstore_nodes=4")
    assert "2 passed, 1 error" in synced and "kv_db: seed" in synced, synced
