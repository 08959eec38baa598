"""Real nodes on the directories of a cluster that holds level 1 say what they wait for, and its steps work."""

import shutil
import socket
import subprocess
import sys
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

import kvstore
from chaos.migration.writer import WRITING_REVISION
from chaos.mixed_versions.revisions import checkout, node_command
from kvstore.local.cluster import NODE_COMMAND, ProcessCluster
from kvstore.local.process import readiness_problem, wait_until
from kvstore.local.topology import Topology
from tests.upgrade.archives import unpack

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

ARCHIVE = Path(__file__).parent / "data" / "clusters" / "57729df9-held.tar.xz"
LAST_WRITES = {f"last:{number}": b"57729df9-held" for number in range(16)}
TIMEOUT_S = 60


@pytest.fixture
def cluster(tmp_path):
    """Three nodes that do not run."""
    unpack(ARCHIVE, tmp_path)
    with ProcessCluster.create(Topology.plain(3, "stage")) as made:
        made.kill(*made.nodes)
        for node in made.nodes:
            shutil.rmtree(made.data_path(node))
            shutil.move(tmp_path / "killed" / node, made.data_path(node))
        yield made
    shutil.rmtree(tmp_path / "stopped")


def run(url, *words):
    command = [sys.executable, "-m", "kvstore", "-c", url, *words]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def wait_for_step(cluster, node, step):
    def is_named():
        return step in (readiness_problem(cluster.node(node).http) or "") and step in cluster.logs(node, 0)

    assert wait_until(is_named, TIMEOUT_S), cluster.logs(node)


def assert_migrated(cluster):
    cluster.wait_ready(seconds=TIMEOUT_S)
    with kvstore.Client(cluster.url, timeout=TIMEOUT_S) as db:
        assert db.get_many(LAST_WRITES) == LAST_WRITES
    assert wait_until(lambda: "was migrated to format level 9" in cluster.logs("n1", 0), TIMEOUT_S)


def test_every_interface_names_a_lost_member(cluster):
    step = "Down: n3. Start each member on this version, with an empty data directory"
    for node in ("n1", "n2"):
        cluster.start(node, wait=False)
    for node in ("n1", "n2"):
        wait_for_step(cluster, node, step)
    first = cluster.node("n1")

    with grpc.insecure_channel(first.client) as channel:
        health = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=TIMEOUT_S)
    assert health.status == health_pb2.HealthCheckResponse.NOT_SERVING

    for login in ({}, {"user": "ada", "password": "secret"}):
        with pytest.raises(kvstore.errors.NotReady, match=step):
            kvstore.connect(cluster.url, timeout=TIMEOUT_S, **login)
    for words in (["status"], ["cluster", "level"]):
        done = run(cluster.url, *words)
        assert done.returncode == 5 and step in " ".join(done.stdout.split())

    with pytest.raises(HTTPError) as refused:
        urlopen(f"http://{first.http}/v1/keyspaces", timeout=TIMEOUT_S)
    with refused.value as response:
        assert response.code == 503 and step in response.read().decode()
    host, port = first.redis.rsplit(":", 1)
    with socket.create_connection((host, int(port)), TIMEOUT_S) as redis, redis.makefile() as replies:
        redis.sendall(b"GET key\r\n")
        assert step in replies.readline()

    shutil.rmtree(cluster.data_path("n3"))
    cluster.start("n3", wait=False)
    assert_migrated(cluster)
    with urlopen(f"http://{first.http}/v1/keyspaces", timeout=TIMEOUT_S) as response:
        assert b"default" in response.read()


def test_a_node_waits_beside_nodes_of_0_9_until_they_are_upgraded(cluster):
    step = "A release before 1.0 runs on n2, n3: start all nodes on this version"
    with checkout(WRITING_REVISION) as tree:
        cluster.start("n1", wait=False)
        for node in ("n2", "n3"):
            cluster.start(node, wait=False, command=node_command(tree))
        wait_for_step(cluster, "n1", step)
        cluster.wait_ready(["n2", "n3"], TIMEOUT_S)

        done = run(cluster.url, "status", "-o", "table")
        assert step in " ".join(done.stdout.split())

        cluster.kill("n2", "n3")
        for node in ("n2", "n3"):
            cluster.start(node, wait=False, command=NODE_COMMAND)
        assert_migrated(cluster)
