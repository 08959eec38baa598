"""Real nodes keep what they acknowledged through kills, restarts, pauses and the loss of a disk."""

import os
import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvstore.client.routes.discovery import discover
from kvstore.client.sync.client import Client
from kvstore.core.errors import NotReady
from kvstore.local.cluster import ProcessCluster, environment
from kvstore.local.clusters import status
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from kvstore.node.config.schema import split_address
from tests.support.forks.servers import forked_kvstore

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="trial"), folder=tmp_path / "trial") as made:
        yield made


@pytest.fixture
def store(cluster: ProcessCluster) -> Iterator[Client]:
    with Client(cluster.url, timeout=TIMEOUT_S) as made:
        yield made


def rows(word: str, count: int = 200) -> dict[str, bytes]:
    return {f"{word}:{i}": f"{word} {i}".encode() for i in range(count)}


def framed_sessions(cluster: ProcessCluster) -> int:
    """Count the nodes to whose framed endpoint a session has moved since their start."""
    pages = [urlopen(f"http://{node.http}/metrics").read() for node in cluster.record.nodes]
    return sum(b"\nkvstore_framed_sessions_total 0" not in page for page in pages)


def test_every_fault_in_turn(cluster: ProcessCluster, store: Client) -> None:
    """After each fault new writes succeed, and at the end every one of them is there."""
    written = rows("calm")
    store.put_many(written)
    leader = store.where("calm:0").leader
    assert leader in cluster.nodes
    other = next(node for node in cluster.nodes if node != leader)

    def go_on(word: str) -> None:
        written.update(rows(word))
        store.put_many(rows(word))
        assert store.get_many(list(written)) == written

    cluster.kill(leader)
    go_on("killed")
    cluster.start(leader)
    go_on("back")
    cluster.pause(other)
    go_on("paused")
    cluster.resume(other)
    cluster.restart(leader)
    go_on("restarted")
    cluster.kill(other)
    cluster.wipe(other)
    cluster.start(other)
    assert not any("recovering" in problem for node in status(cluster).members for problem in node.problems)
    go_on("wiped")
    assert wait_until(lambda: "has its data again" in cluster.log_path(other).read_text(), TIMEOUT_S)
    assert "lacks the data of its last disk" in cluster.log_path(other).read_text()
    assert wait_until(lambda: f"{other} has lost its disk" in cluster.log_path(leader).read_text(), TIMEOUT_S)
    for node in cluster.nodes:
        cluster.stop(node)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()
    go_on("all at once")
    assert wait_until(lambda: framed_sessions(cluster) > 0, TIMEOUT_S), "the client did not use the framed endpoint"
    assert wait_until(lambda: status(cluster).is_healthy, TIMEOUT_S), status(cluster).as_json()


def test_values_expire_on_all_nodes_through_kills(cluster: ProcessCluster, store: Client) -> None:
    """There are no more writes, so the new leader must detect the expiry itself."""
    store.put_many(rows("brief"), ttl=3)
    store.put_many(rows("stays"))
    leader = store.where("brief:0").leader
    assert leader in cluster.nodes
    cluster.kill(leader)
    assert wait_until(lambda: not list(store.scan("brief:", keys_only=True)), TIMEOUT_S)
    cluster.start(leader)
    fast = store.with_options(consistency="follower")
    assert wait_until(lambda: not fast.get_many(list(rows("brief"))), TIMEOUT_S)
    assert store.get_many(list(rows("stays"))) == rows("stays")
    assert store.put("brief:0", b"again", if_absent=True)


def test_losing_power_on_all_nodes_at_once_loses_nothing(cluster: ProcessCluster, store: Client) -> None:
    written = rows("before")
    store.put_many(written)
    for node in cluster.nodes:
        cluster.kill(node)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()
    assert store.get_many(list(written)) == written


def test_a_port_that_is_taken_is_named(cluster: ProcessCluster) -> None:
    cluster.kill(2)
    http = cluster.node(2).http
    with (
        socket.create_server(split_address(http)),
        pytest.raises(
            NotReady, match=rf"node n2 ended before it was ready(.|\n)*listen\.http: cannot listen on {http}"
        ),
    ):
        cluster.start(2)
    cluster.start(2)


def test_a_running_cluster_is_found_by_clients_without_an_address(tmp_path: Path) -> None:
    run = tmp_path / "run"
    run.mkdir(mode=0o700)
    home = {"XDG_RUNTIME_DIR": str(run), "XDG_STATE_HOME": str(tmp_path), "HOME": str(tmp_path)}
    variables = {
        name: text for name, text in environment().items() if not re.match("KVSTORE_(?!PORT_RANGE)", name)
    } | home

    def kvstore(*words: str) -> str:
        command = [*forked_kvstore(), *words]
        done = subprocess.run(command, env=variables, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    (tmp_path / "one.toml").write_text('name = "one"\nports = {client = 0}\nnodes = [{id = "n1"}]\n')
    url = kvstore("local", "up", "--file", "one.toml").strip()
    try:
        assert url.startswith("kv://127.0.0.1:")
        kvstore("put", "hello", "world")
        assert kvstore("get", "hello").strip() == "world"
        kvstore("local", "restart", "n1")
        assert kvstore("get", "hello").strip() == "world"
        (found,) = discover(run / "kvstore")
        assert found.timeline, "another cluster of that name is distinguished from this one"
        kvstore("local", "kill", "n1")
        kvstore("local", "start")
        assert kvstore("get", "hello").strip() == "world"
    finally:
        kvstore("local", "down")
    assert os.listdir(run / "kvstore") == []


def test_a_busy_leader_commits_while_either_follower_is_paused(cluster: ProcessCluster, store: Client) -> None:
    leader = store.write("first", b"").receipt.node
    for follower in sorted(set(cluster.nodes) - {leader}):
        before, during = rows(f"before {follower}", 30), rows(f"without {follower}", 30)
        for key, value in before.items():
            store.put(key, value)
        cluster.pause(follower)
        for key, value in during.items():
            store.put(key, value)
        cluster.resume(follower)
        store.put("last", b"", acks="all")
    cluster.kill(leader)
    assert store.get_many([*before, *during]) == before | during
