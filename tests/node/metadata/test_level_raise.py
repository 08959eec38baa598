"""The format level rises when all nodes read the new one and no operator holds it back, and manifests rise first."""

from collections.abc import Callable
from random import Random

import pytest

from kvstore.core import format_levels
from kvstore.core.ids import METADATA_GROUP, NodeId
from kvstore.node.config import NodeConfig
from kvstore.node.effects import FrameArrived, NodeHeartbeat
from kvstore.node.members.identity import Identity
from kvstore.node.node import Node
from kvstore.node.requests.messages import AdminResult, HoldLevelRequest
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import meta_key
from kvstore.storage.replica_metadata import load_metadata
from tests.support.node.three_nodes import SteppedCluster

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


@pytest.fixture(autouse=True)
def older_release(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", 1)


@pytest.fixture
def cluster() -> SteppedCluster:
    made = SteppedCluster()
    made.run(3_000)
    assert levels(made) == [1, 1, 1]
    return made


@pytest.fixture
def release(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Replace the release of all nodes by one that reads level 2."""
    return lambda: monkeypatch.setattr(format_levels, "NEWEST_LEVEL", 2)


def levels(cluster: SteppedCluster) -> list[int]:
    return [node.replicas.metadata.level for node in cluster.nodes.values()]


def waits_for(cluster: SteppedCluster, name: NodeId = N1) -> list[str]:
    return cluster.nodes[name].level_raise.status.waits_for


def test_a_release_without_a_newer_level_raises_nothing(cluster: SteppedCluster) -> None:
    cluster.run(5_000)
    assert levels(cluster) == [1, 1, 1] and cluster.format_levels == {N1: 1, N2: 1, N3: 1}


def test_the_level_rises_when_all_nodes_are_up(cluster: SteppedCluster, release: Callable[[], None]) -> None:
    cluster.crash(N3)
    cluster.run(2_000)
    release()
    cluster.run(2_000)
    assert levels(cluster) == [1, 1] and waits_for(cluster) == ["n3 is down"]
    cluster.start(N3)
    cluster.run(2_000)
    assert levels(cluster) == [2, 2, 2] and waits_for(cluster) == []
    assert cluster.format_levels == {N1: 2, N2: 2, N3: 2}
    assert all(node.ring is not None and node.ring.level == 2 for node in cluster.nodes.values())


@pytest.mark.detects("level-waits-for-all-nodes")
def test_a_node_of_the_older_release_keeps_the_level(
    cluster: SteppedCluster, release: Callable[[], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if the node ran the newer release before: what it announced then does not count any more."""
    send = cluster._send
    older = {N3}

    def without_level(name: NodeId, peer: NodeId, messages: list) -> None:
        if name in older:
            messages = [
                (group, NodeHeartbeat(*(getattr(one, field) for field in NodeHeartbeat.__struct_fields__[:9])))
                if isinstance(one, NodeHeartbeat) else (group, one)
                for group, one in messages
            ]  # fmt: skip
        send(name, peer, messages)

    monkeypatch.setattr(cluster, "_send", without_level)
    release()
    cluster.run(2_000)
    assert levels(cluster) == [1, 1, 1] and waits_for(cluster) == ["n3 reads only level 1"]

    peer = cluster.nodes[N1].liveness.peers[N3]
    peer.newest_level = 2
    cluster.crash(N3)
    cluster.run(2_000)
    cluster.step(N1, [FrameArrived(N3, cluster.incarnations[N3], [])])
    assert peer.up and peer.newest_level == 1, "a frame came, and no heartbeat yet"

    cluster.start(N3)
    older.clear()
    cluster.run(2_000)
    assert levels(cluster) == [2, 2, 2]


@pytest.mark.detects("held-level-does-not-rise")
def test_a_hold_at_one_node_is_enough_and_outlives_the_process(
    cluster: SteppedCluster, release: Callable[[], None]
) -> None:
    assert cluster.answer(N1, HoldLevelRequest(N2, held=True)) == AdminResult()
    cluster.crash(N2)
    cluster.start(N2)
    release()
    cluster.run(3_000)
    assert levels(cluster) == [1, 1, 1] and waits_for(cluster) == ["n2 holds it back"]
    assert cluster.nodes[N2].level_raise.status.held
    assert cluster.answer(N1, HoldLevelRequest(N2, held=False)) == AdminResult()
    cluster.run(2_000)
    assert levels(cluster) == [2, 2, 2]
    cluster.crash(N2)
    cluster.start(N2)
    assert not cluster.nodes[N2].level_raise.status.held


def test_a_node_that_starts_takes_the_hold_of_a_peer(cluster: SteppedCluster, release: Callable[[], None]) -> None:
    assert cluster.answer(N1, HoldLevelRequest(N1, held=True)) == AdminResult()
    cluster.crash(N2)
    release()
    cluster.nodes[N1].liveness.holds_level = True
    cluster.start(N2)
    cluster.run(2_000)
    cluster.wipe(N1)
    cluster.start(N1)
    cluster.run(5_000)
    assert levels(cluster) == [1, 1, 1] and sorted(waits_for(cluster)) == ["n1 holds it back", "n2 holds it back"]
    for name in (N1, N2):
        assert cluster.answer(N3, HoldLevelRequest(name, held=False)) == AdminResult()
        cluster.run(1_000)
    assert levels(cluster) == [2, 2, 2]


def test_a_hold_is_answered_when_it_is_on_disk(cluster: SteppedCluster) -> None:
    request_id = cluster.request(N1, HoldLevelRequest(N1, held=True))
    assert request_id not in cluster.answers
    cluster.settle()
    assert cluster.answers[request_id] == AdminResult()


def test_the_manifest_rises_before_a_row_of_the_level_is_written(
    cluster: SteppedCluster, release: Callable[[], None]
) -> None:
    """Both when the entry is applied and when the metadata arrives as a snapshot."""
    early: list[str] = []
    for name, engine in cluster.engines.items():
        _check_rows(cluster, name, engine.commit, early)
    hosts = [node.replicas.raft_group(METADATA_GROUP) for node in cluster.nodes.values()]
    for host in hosts:
        assert host is not None
        host.compaction.limits.entries_max = 0
    release()
    cluster.run(8_000)
    assert levels(cluster) == [2, 2, 2] and all(host.raft.log_start.index >= 3 for host in hosts if host is not None)
    cluster.wipe(N3)
    cluster.format_levels[N3] = 1
    _check_rows(cluster, N3, cluster.engines[N3].commit, early)
    cluster.start(N3)
    cluster.run(10_000)
    assert levels(cluster) == [2, 2, 2] and cluster.format_levels[N3] == 2
    metadata = load_metadata(cluster.engines[N3], METADATA_GROUP)
    assert metadata is not None and cluster.engines[N3].get(meta_key(metadata.storage_id)) is not None
    assert early == []


def _check_rows(cluster: SteppedCluster, name: NodeId, commit: Callable[[DiskBatch], None], early: list[str]) -> None:
    def checked(batch: DiskBatch) -> None:
        marked = [key for key, value, _ in batch.operations if key[:1] == b"m" and (value or b"")[20:21] == b"\xc1"]
        if marked and cluster.format_levels[name] == 1:
            early.append(f"{name} {marked}")
        commit(batch)

    cluster.engines[name].commit = checked  # type: ignore[method-assign]


def embedded(cluster: SteppedCluster) -> SteppedCluster:
    """Let an embedded node run on the disk of n1."""
    identity = Identity(N1, cluster.incarnations[N1], cluster.now, cluster.manifests[N1])
    cluster.nodes[N1] = Node(NodeConfig.single("unused"), identity, cluster.engines[N1], cluster.instant(), Random(1))
    cluster.run(2_000)
    return cluster


def test_an_embedded_database_rises_when_it_is_new_or_released(release: Callable[[], None]) -> None:
    cluster = embedded(SteppedCluster(1))
    assert levels(cluster) == [1]
    release()
    assert levels(embedded(SteppedCluster(1))) == [2]
    embedded(cluster)
    assert levels(cluster) == [1] and waits_for(cluster) == ["n1 holds it back"]
    assert cluster.answer(N1, HoldLevelRequest(N1, held=False)) == AdminResult()
    embedded(cluster)  # closed at once, and opened again
    assert levels(cluster) == [2]


@pytest.mark.detects("release-counts-for-one-level")
def test_an_embedded_database_is_held_again_before_the_next_level(release, monkeypatch):
    release()
    cluster = embedded(SteppedCluster(1))
    assert cluster.answer(N1, HoldLevelRequest(N1, held=False)) == AdminResult()
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", 3)
    assert levels(embedded(cluster)) == [2]
    assert cluster.answer(N1, HoldLevelRequest(N1, held=False)) == AdminResult()
    assert levels(embedded(cluster)) == [3]
