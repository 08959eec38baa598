"""Every kind of fault is injected into real processes under load, and then healed.

Calls to the nodes of a local cluster go straight to them.
"""

import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, get_args
from urllib.request import urlopen

import grpc
import pytest

from kvstore import faults
from kvstore.client.sync.client import Client
from kvstore.core.errors import InvalidRequest, KvError
from kvstore.core.ids import METADATA_GROUP, NodeId, ReplicaSetId
from kvstore.faults import Fault, NetworkFaults
from kvstore.local.cluster import ProcessCluster
from kvstore.local.cluster_files import NodeRecord, config_file
from kvstore.local.fault_injector import set_faults, transfer_leader
from kvstore.local.process import status_of, wait_until
from kvstore.local.topology import Topology
from kvstore.server.storage.verify import verify_directory
from kvstore.v1 import admin_pb2, admin_pb2_grpc, testing_pb2, testing_pb2_grpc

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0
N1, N2, N3 = NODES = [NodeId(f"n{number}") for number in (1, 2, 3)]


class Trial:
    """A cluster and a client."""

    def __init__(self, cluster: ProcessCluster, client: Client) -> None:
        self.cluster, self.client, self.inject = cluster, client, cluster.inject

    def work(self) -> None:
        """Write to all partitions, and ignore errors."""
        try:
            self.client.put_many({f"key:{number}": b"value" for number in range(30)}, timeout=2)
        except KvError:
            return

    def sees(self, what: Callable[[], object]) -> bool:
        """Return whether the condition becomes true while the client writes."""

        def holds() -> bool:
            self.work()
            return bool(what())

        return wait_until(holds, TIMEOUT_S)

    def counts(self, node: NodeId, kind: str) -> float:
        """Return how often this fault hit messages of this node."""
        with urlopen(f"http://{self.cluster.node(node).http}/metrics") as reply:
            lines = reply.read().decode().splitlines()
        name = f'kvstore_testing_faults_total{{kind="{kind}"}} '
        return sum(float(line.removeprefix(name)) for line in lines if line.startswith(name))

    def status(self, node: NodeId) -> dict[str, object]:
        return status_of(self.cluster.node(node).http, TIMEOUT_S) or {}

    def has_flushed(self, node: NodeId) -> bool:
        """Whether the node has applied writes of every partition, and all of them are in its data file."""
        with urlopen(f"http://{self.cluster.node(node).http}/metrics") as reply:
            lags = [line for line in reply.read().decode().splitlines() if line.startswith("kvstore_flush_lag{")]
        applied = [group["applied"] for group in self.status(node).get("groups", ())]
        return min(applied, default=0) > 2 and all(line.endswith(" 0.0") for line in lags)

    def is_connected(self, node: NodeId, peer: NodeId) -> bool:
        return bool(self.status(node)["peers"][peer]["up"])  # type: ignore[index]


@pytest.fixture(scope="module")
def trial() -> Iterator[Trial]:
    with (
        ProcessCluster.create(Topology.plain(3, name="trial")) as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as client,
    ):
        yield Trial(cluster, client)


Scenario = Callable[[Trial], None]
SCENARIOS: dict[Scenario, tuple[type, ...]] = {}


def about(*kinds: type) -> Callable[[Scenario], Scenario]:
    """Register the kinds of fault that a scenario covers."""

    def noted(scenario: Scenario) -> Scenario:
        SCENARIOS[scenario] = kinds
        return scenario

    return noted


@about(faults.Crash, faults.Restart)
def crash(trial: Trial) -> None:
    for _ in range(2):
        trial.inject(faults.Crash((N1, N2)))
    assert [trial.cluster.state(node) for node in NODES] == ["killed", "killed", "up"]
    trial.inject(faults.Restart((N1, N2, N3)))
    trial.cluster.wait_ready()


@about(faults.Stop)
def stop(trial: Trial) -> None:
    trial.inject(faults.Stop(N1))
    assert trial.sees(lambda: trial.cluster.state(N1) == "stopped")
    trial.inject(faults.Stop(N2))
    trial.inject(faults.Restart((N1, N2)))
    trial.cluster.wait_ready()


@about(faults.Pause, faults.Suspend, faults.Resume)
def pause(trial: Trial) -> None:
    trial.inject(faults.Suspend(N2))
    assert trial.cluster.state(N2) == "paused"
    trial.inject(faults.Resume(N2))
    trial.inject(faults.Pause(N1))
    trial.inject(faults.Partition("one way", ((N1, N2),)))  # it cannot be reached now
    assert trial.cluster.state(N1) == "paused"
    trial.inject(faults.Resume(N1))
    assert trial.sees(lambda: trial.counts(N1, "frames cut"))


def test_a_fault_that_one_node_refuses_is_applied_to_no_other() -> None:
    with ProcessCluster.create(Topology.plain(2, name="partly")) as cluster, Client(cluster.url) as client:
        file = config_file(cluster.folder, N2)
        file.write_text(file.read_text().replace("faults = true", "faults = false"))
        cluster.restart(N2)
        with pytest.raises(InvalidRequest, match=r"n2 does not support fault injection"):
            cluster.partition([N1], [N2])
        trial = Trial(cluster, client)
        before = trial.counts(N1, "frames cut")
        trial.work()
        assert trial.counts(N1, "frames cut") == before


@about(faults.Partition, faults.Mend)
def partition(trial: Trial) -> None:
    cut = faults.Partition("one way", ((N1, N2), (N1, N3)))
    trial.inject(cut)
    assert trial.sees(lambda: not trial.is_connected(N2, N1) and not trial.is_connected(N3, N1))
    assert trial.is_connected(N1, N2), "the other way is open"
    trial.inject(faults.Crash((N1,)))
    trial.inject(faults.Restart((N1,)))
    assert trial.sees(lambda: trial.status(N1)), "it never came back"
    assert not trial.is_connected(N2, N1), "the network did not restart"
    trial.inject(faults.Mend(cut))
    assert trial.sees(lambda: trial.is_connected(N2, N1) and trial.is_connected(N3, N1))


@about(faults.Weather)
def weather(trial: Trial) -> None:
    trial.inject(faults.Weather(NetworkFaults(loss_per_mille=100, delay_us_max=5_000, corrupt_per_mille=20)))
    trial.inject(faults.Weather(NetworkFaults(), ((N2, N1), (N2, N3))))
    kinds = ("frames lost", "frames delayed", "frames corrupted")
    assert trial.sees(lambda: all(trial.counts(N1, kind) for kind in kinds))


@about(faults.ClientWeather)
def client_weather(trial: Trial) -> None:
    trial.inject(faults.ClientWeather(NetworkFaults(loss_per_mille=300), (N1,)))
    assert trial.sees(lambda: trial.counts(N1, "messages lost"))
    assert not trial.counts(N2, "messages lost")


@about(faults.SlowDisk)
def slow_disk(trial: Trial) -> None:
    def seconds() -> float:
        with urlopen(f"http://{trial.cluster.node(N1).http}/metrics") as reply:
            lines = reply.read().decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith("kvstore_disk_commit_seconds_sum"))

    before = seconds()
    trial.inject(faults.SlowDisk(N1, 500_000, 600_000))
    assert trial.sees(lambda: seconds() > before + 0.5)


@about(faults.FullDisk, faults.RoomyDisk)
def full_disk(trial: Trial) -> None:
    for node in NODES:
        trial.inject(faults.FullDisk(node))

    def is_refused() -> bool:
        try:
            trial.client.put("key", b"value", timeout=1)
        except KvError as error:
            return "StorageFull" in repr(error) or "storage limit" in str(error)
        return False

    assert trial.sees(is_refused)
    assert {trial.cluster.state(node) for node in NODES} == {"up"}
    for node in NODES:
        trial.inject(faults.RoomyDisk(node))
    assert trial.sees(lambda: not is_refused())


@about(faults.FailingDisk)
def failing_disk(trial: Trial) -> None:
    trial.inject(faults.FailingDisk(N1))
    assert trial.sees(lambda: trial.cluster.state(N1) == "ended")
    assert "Input/output error" in trial.cluster.logs(N1)
    trial.inject(faults.Restart((N1,)))
    trial.cluster.wait_ready()


@about(faults.CrashAt)
def crash_at(trial: Trial) -> None:
    trial.inject(faults.CrashAt(N1, "before-journal-sync", visits=3))
    assert trial.sees(lambda: trial.cluster.state(N1) == "ended")
    assert "dies before-journal-sync" in trial.cluster.logs(N1)
    with pytest.raises(InvalidRequest, match="before-journal-sync"):
        trial.inject(faults.CrashAt(N2, "nowhere"))


@about(faults.StallAt)
def stall_at(trial: Trial) -> None:
    trial.inject(faults.StallAt(N1, "after-send", 100))
    assert trial.sees(lambda: "sleeps after-send" in trial.cluster.logs(N1))


@about(faults.ClockJump, faults.ClockDrift)
def clocks(trial: Trial) -> None:
    trial.inject(faults.ClockDrift(N1, 1_050_000))
    trial.inject(faults.ClockJump(N1, 3_600_000))
    assert trial.sees(lambda: trial.status(N1)["clock_ahead_ms"] > 3_500_000)  # type: ignore[operator]


@about(faults.WipeDisk)
def wipe_disk(trial: Trial) -> None:
    before = trial.status(N1)["incarnation"]
    trial.inject(faults.WipeDisk(N1))
    assert trial.cluster.state(N1) == "killed" and not trial.cluster.data_path(N1).exists()
    trial.inject(faults.Restart((N1,)))
    trial.cluster.wait_ready()
    assert trial.status(N1)["incarnation"] != before


@about(faults.CopyDisk, faults.RestoreDisk)
def copy_and_restore_disk(trial: Trial) -> None:
    before = trial.status(N1)["incarnation"]
    trial.inject(faults.CopyDisk(N1))
    known_at = time.monotonic() + 0.5  # peers learn the position of a disk from heartbeats, not from writes
    assert trial.sees(lambda: time.monotonic() > known_at)
    assert trial.sees(lambda: trial.status(N1)["incarnation"] == before), "copying does no harm"
    trial.inject(faults.RestoreDisk(N1))
    assert trial.cluster.state(N1) == "killed"
    trial.inject(faults.Restart((N1,)))
    assert trial.sees(lambda: trial.status(N1).get("incarnation", before) != before), (
        "its peers know more than its disk"
    )


@about(faults.BitRot)
def bit_rot(trial: Trial) -> None:
    with pytest.raises(InvalidRequest, match="running"):
        trial.inject(faults.BitRot(N1, b"v"))
    trial.work()
    assert wait_until(lambda: trial.has_flushed(N1), TIMEOUT_S)
    assert trial.cluster.stop(N1)
    assert not verify_directory(trial.cluster.data_path(N1)).findings
    trial.inject(faults.BitRot(N1, b"v"))
    assert len(verify_directory(trial.cluster.data_path(N1)).findings) == 1
    trial.inject(faults.WipeDisk(N1))


@about(faults.DamageFile)
def damaged_file(trial: Trial) -> None:
    trial.inject(faults.Crash((N1,)))
    files = sorted((trial.cluster.data_path(N1) / "data").iterdir())
    before = [file.read_bytes() for file in files]
    trial.inject(faults.DamageFile(N1))
    assert sum(file.read_bytes() != content for file, content in zip(files, before, strict=True)) == 1
    trial.inject(faults.WipeDisk(N1))


@about(faults.LeaderTransfer)
def leader_transfer(trial: Trial) -> None:
    def leads(node: NodeId) -> bool:
        groups = trial.status(node)["groups"]
        assert isinstance(groups, list)
        return any(group["group"] == METADATA_GROUP and group["role"] == "leader" for group in groups)

    for node in (N1, N2):
        request = faults.LeaderTransfer(METADATA_GROUP, node)  # refused as long as the node is not up to date
        assert trial.sees(lambda node=node, request=request: leads(node) or trial.inject(request))  # type: ignore[misc]


@about(faults.Heal)
def heal(trial: Trial) -> None:
    trial.inject(faults.Crash((N1,)))
    trial.inject(faults.Pause(N2))


@about(*get_args(faults.SplitFault))
def split(trial):
    db = trial.client

    def is_cancelled():
        """The split may be refused while a node recovers, or may switch before the cancellation."""
        db.create_keyspace("grown", mode="leaderless")
        trial.inject(faults.SplitKeyspace("grown", 2))
        trial.inject(faults.CancelSplit("grown"))
        last = db.splits.show().last
        db.drop_keyspace("grown")
        return last is not None and "operator" in last.reason

    assert trial.sees(is_cancelled)
    db.create_keyspace("grown", mode="leaderless")
    grown = db.keyspace("grown")
    assert trial.sees(lambda: len(grown.partitions()) == 2 or trial.inject(faults.SplitKeyspace("grown", 2)))
    db.drop_keyspace("grown")


@about(*get_args(faults.MemberFault))
def change_members(trial):
    def repeat(fault, has_effect):
        """A request may be refused while another change is in progress."""
        assert trial.sees(lambda: has_effect() or trial.inject(fault)), fault

    def nodes_with(**wanted):
        members = trial.client.cluster.plan().members
        return [each.node for each in members if all(getattr(each, name) == wanted[name] for name in wanted)]

    before = trial.client.partitions()[0]
    reordered = tuple(reversed(before.replicas))
    repeat(faults.MoveReplicas(before.group, reordered), lambda: trial.client.partitions()[0].replicas == reordered)
    repeat(faults.Drain(N1), lambda: nodes_with(is_drained=True) == [N1])
    repeat(faults.Undrain(N1), lambda: not nodes_with(is_drained=True))
    repeat(faults.AddNode("n4"), lambda: "n4" in nodes_with(state="up"))
    trial.inject(faults.LoseNode("n4", "n5"))
    repeat(faults.ReplaceNode("n4", "n5"), lambda: nodes_with(state="up") == [*NODES, "n5"])
    repeat(faults.RemoveNode("n5"), lambda: trial.cluster.state("n5") == "removed")


def test_every_kind_of_fault_has_a_scenario() -> None:
    assert {word for about in SCENARIOS.values() for word in about} == set(get_args(Fault))


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_a_fault_is_injected_observed_and_healed(trial: Trial, scenario: Scenario) -> None:
    try:
        scenario(trial)
    finally:
        trial.inject(faults.Heal())
        trial.cluster.wait_ready()
    assert {trial.cluster.state(node) for node in NODES} == {"up"}
    trial.client.put("last", scenario.__name__.encode())
    assert trial.client.get("last") == scenario.__name__.encode()


class Admin(admin_pb2_grpc.AdminServicer):
    def TransferLeader(self, request: Any, context: Any) -> admin_pb2.TransferLeaderReply:
        return admin_pb2.TransferLeaderReply()


class Testing(testing_pb2_grpc.TestingServicer):
    def SetFaults(self, request: Any, context: Any) -> testing_pb2.FaultsSet:
        return testing_pb2.FaultsSet()


@pytest.fixture
def node() -> Iterator[NodeRecord]:
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool)
        admin_pb2_grpc.add_AdminServicer_to_server(Admin(), server)
        testing_pb2_grpc.add_TestingServicer_to_server(Testing(), server)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield NodeRecord("n1", "z1", f"127.0.0.1:{port}", "", "")
        server.stop(None).wait()


def test_a_proxy_is_not_used(node: NodeRecord, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        for name in ("http_proxy", "https_proxy", "grpc_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.getsockname()[1]}")
        for name in ("no_proxy", "no_grpc_proxy"):
            monkeypatch.delenv(name, raising=False)
        transfer_leader([node], ReplicaSetId(1), "n1")
        assert set(set_faults({"n1": testing_pb2.Faults()}, [node])) == {"n1"}
        proxy.setblocking(False)
        with pytest.raises(BlockingIOError):
            proxy.accept()
