"""What a rollout concludes from the answers of a cluster."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvstore.core.errors import Unavailable
from kvstore.deploy.cluster_folder import ClusterFolder
from kvstore.deploy.live_cluster import LiveCluster

HOST = SimpleNamespace(machine="db1")


@pytest.fixture
def client():
    return Mock()


@pytest.fixture
def cluster(client, tmp_path, monkeypatch):
    monkeypatch.setattr(LiveCluster, "_client", client)
    monkeypatch.setattr(LiveCluster, "members_on", lambda self, host: ["db1", "db1-2"])
    return LiveCluster(ClusterFolder(tmp_path))


def test_every_node_of_the_host_needs_the_merge_functions_in_use(cluster, client):
    client.list_keyspaces.return_value = [Mock(conflicts=rule) for rule in ("lww", "merge:cart@1", "merge:tags@1")]
    client.status.return_value.nodes = [
        {"node": "db1", "merge_functions": ["cart@1", "tags@1"]},
        {"node": "db1-2", "merge_functions": ["cart@2", "tags@1"]},
        {"node": "db2", "merge_functions": []},
    ]
    assert cluster.missing_merge_functions(HOST) == ["cart@1"]
    client.status.return_value.nodes[1] = {"node": "db1-2"}
    with pytest.raises(Unavailable, match="db1-2"):
        cluster.missing_merge_functions(HOST)


def test_single_nodes_are_asked_only_if_the_machine_may_stop(cluster, client):
    answers = {"db1": ["would have 0"], "db1-2": ["would have 1"]}
    client.cluster.stop_obstacles = answers.get
    assert cluster.stop_obstacles(HOST) == ["would have 0"]
    answers["db1"] = []
    assert cluster.stop_obstacles(HOST) == ["would have 1"]


def test_a_hold_of_an_older_node_has_no_end(cluster, client):
    timed, free = {"held": True, "hold_left_ms": 5}, {"held": False, "hold_left_ms": 0}
    client.status.return_value.nodes = [{"format_level": timed}, {"format_level": free}, {"node": "db3"}]
    assert not cluster.has_hold_without_end()
    client.status.return_value.nodes.append({"format_level": {"held": True}})
    assert cluster.has_hold_without_end()
