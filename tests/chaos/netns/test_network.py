"""A real cluster whose network drops packets."""

import socket
import subprocess
import time
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from chaos.netns.network import NamespaceNetwork
from chaos.runner.command import live
from kvstore.client.sync.client import Client
from kvstore.core.errors import ConfigError
from kvstore.core.ids import NodeId
from kvstore.faults import ClientWeather, Heal, Mend, NetworkFaults, isolated
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import status_of, wait_until
from kvstore.local.topology import Topology

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0
TOPOLOGY = Topology.plain(3, "below")
NODES = [NodeId(place.id) for place in TOPOLOGY.nodes]


@pytest.fixture
def network() -> Iterator[NamespaceNetwork]:
    try:
        made = NamespaceNetwork(TOPOLOGY)
    except ConfigError as error:
        pytest.skip(str(error))
    with made:
        yield made


@pytest.mark.heavy
def test_writes_continue_while_the_packets_of_a_leader_are_dropped(network: NamespaceNetwork) -> None:
    with (
        ProcessCluster.create(TOPOLOGY, homes=network.node_homes) as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as client,
    ):
        version = client.put("key", b"before")
        leader = NodeId(client.read("key").receipt.node)
        cut = isolated(leader, NODES)
        assert network.inject(cut) is None, "nothing is left to do for the nodes"
        began = time.monotonic()
        client.put("key", b"meanwhile", if_version=version)
        assert time.monotonic() - began < 20, "a call waited for a connection that hangs"
        assert client.read("key").receipt.node != leader

        def reach_each_other() -> bool:
            found = [status_of(cluster.node(node).http) or {"peers": {}} for node in NODES]
            return sum(peer["up"] for status in found for peer in status["peers"].values()) == 6

        assert wait_until(lambda: not reach_each_other(), TIMEOUT_S)
        network.inject(Mend(cut))
        assert wait_until(reach_each_other, TIMEOUT_S)
        assert client.get("key") == b"meanwhile"


def test_real_packets_are_delayed_and_lost_until_the_network_is_healed(network):
    def answer_s(timeout_s):
        began = time.monotonic()
        with pytest.raises(ConnectionRefusedError):  # no node runs in the namespace
            socket.create_connection((network.node_homes["n1"].host, 7400), timeout_s)
        return time.monotonic() - began

    network.inject(ClientWeather(NetworkFaults(delay_us_min=100_000, delay_us_max=100_000)))
    assert answer_s(TIMEOUT_S) >= 0.2
    network.inject(ClientWeather(NetworkFaults(loss_per_mille=1_000)))
    with pytest.raises(TimeoutError):
        answer_s(0.3)
    network.inject(Heal())
    answer_s(TIMEOUT_S)


def test_no_namespace_is_left_afterwards() -> None:
    try:
        with NamespaceNetwork(TOPOLOGY) as network:
            interface = network.interface
            assert interface in interfaces()
    except ConfigError as error:
        pytest.skip(str(error))
    assert wait_until(lambda: interface not in interfaces(), TIMEOUT_S)


def interfaces() -> str:
    return subprocess.run(["ip", "link"], capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize(
    "command, why",
    [
        (("no-such-program",), "there is no program no-such-program"),
        (("sh", "-c", "echo Not permitted >&2"), "Not perm"),
    ],
)
def test_the_error_explains_why_namespaces_are_unavailable(
    monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...], why: str
) -> None:
    monkeypatch.setattr("chaos.netns.network._HOLD_COMMAND", command)
    result = CliRunner().invoke(live, ["--below-tcp", "--nodes", "1"])
    assert result.exit_code == 3
    assert why in result.output and "Without --below-tcp the run works" in result.output
    assert result.output.splitlines()[-1].startswith("unknown: the run failed: ConfigError in chaos/netns/network.py:")


def test_a_cluster_that_is_up_has_its_network() -> None:
    result = CliRunner().invoke(live, ["--below-tcp", "--cluster", "demo"])
    assert (result.exit_code, "leave out --cluster" in result.output) == (2, True), result.output
