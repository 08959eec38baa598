"""The format level rises when all nodes read the new one and no hold keeps it back, and manifests rise first.

The nodes begin as a release that reads level 9.
"""

from collections.abc import Callable
from random import Random

import pytest

from kvstore.core import format_levels
from kvstore.core.errors import NotYetAvailable
from kvstore.core.ids import METADATA_GROUP, NodeId
from kvstore.node.config import NodeConfig
from kvstore.node.metadata import level_hold
from kvstore.node.node import Node
from kvstore.node.peers.identity import Identity
from kvstore.node.step.effects import FrameArrived
from kvstore.node.step.requests import AdminResult, HoldLevelRequest
from kvstore.storage.checksummed import with_checksum
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import LEVEL_HOLD, meta_key
from kvstore.storage.replica_metadata import load_metadata
from tests.support.node.levels import N1, N2, N3, announce, levels, restart
from tests.support.node.three_nodes import SteppedCluster


@pytest.fixture(autouse=True)
def former_release(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", 9)


@pytest.fixture
def cluster() -> SteppedCluster:
    made = SteppedCluster()
    made.run(3_000)
    assert levels(made) == [9, 9, 9]
    return made


@pytest.fixture
def release(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Replace the release of all nodes by one that reads level 10."""
    return lambda: monkeypatch.setattr(format_levels, "NEWEST_LEVEL", 10)


def waits_for(cluster: SteppedCluster, name: NodeId = N1) -> list[str]:
    return cluster.nodes[name].level_raise.status.waits_for


def test_a_feature_is_refused_until_the_cluster_has_its_level(cluster, release):
    triggers = format_levels.Feature(10, "a keyspace with triggers")
    assert not triggers.is_at(cluster.nodes[N1].ring.level)
    with pytest.raises(NotYetAvailable, match=r"triggers needs format level 10.*kvstore cluster level"):
        triggers.require(cluster.nodes[N1].ring.level)

    release()
    cluster.run(2_000)
    assert triggers.is_at(cluster.nodes[N1].ring.level)
    triggers.require(cluster.nodes[N1].ring.level)


def test_a_release_without_a_newer_level_raises_nothing(cluster: SteppedCluster) -> None:
    cluster.run(5_000)
    assert levels(cluster) == [9, 9, 9] and cluster.format_levels == {N1: 9, N2: 9, N3: 9}


def test_the_level_rises_when_all_nodes_are_up(cluster: SteppedCluster, release: Callable[[], None]) -> None:
    cluster.crash(N3)
    cluster.run(2_000)
    release()
    cluster.run(2_000)
    assert levels(cluster) == [9, 9] and waits_for(cluster) == ["n3 is down"]
    cluster.start(N3)
    cluster.run(2_000)
    assert levels(cluster) == [10, 10, 10] and waits_for(cluster) == []
    assert cluster.format_levels == {N1: 10, N2: 10, N3: 10}
    assert all(node.ring is not None and node.ring.level == 10 for node in cluster.nodes.values())


@pytest.mark.detects("level-waits-for-all-nodes")
def test_a_node_of_the_older_release_keeps_the_level(cluster: SteppedCluster, release: Callable[[], None]) -> None:
    """Also if the node ran the newer release before: what it announced then does not count any more."""
    older = announce(cluster, {N3}, newest_level=9)
    release()
    cluster.run(2_000)
    assert levels(cluster) == [9, 9, 9] and waits_for(cluster) == ["n3 reads only level 9"]

    peer = cluster.nodes[N1].liveness.peers[N3]
    peer.newest_level = 10
    cluster.crash(N3)
    cluster.run(2_000)
    cluster.step(N1, [FrameArrived(N3, cluster.incarnations[N3], [])])
    assert peer.up and peer.newest_level == 1, "a frame came, and no heartbeat yet"

    older.clear()
    cluster.start(N3)
    cluster.run(2_000)
    assert levels(cluster) == [10, 10, 10]


@pytest.mark.detects("held-level-does-not-rise")
def test_a_hold_at_one_node_is_enough_and_outlives_the_process(
    cluster: SteppedCluster, release: Callable[[], None]
) -> None:
    assert cluster.answer(N1, HoldLevelRequest(N2, held=True)) == AdminResult()
    cluster.crash(N2)
    cluster.start(N2)
    release()
    cluster.run(3_000)
    assert levels(cluster) == [9, 9, 9] and waits_for(cluster) == ["n2 holds it back"]
    assert cluster.nodes[N2].level_raise.status.held
    assert cluster.answer(N1, HoldLevelRequest(N2, held=False)) == AdminResult()
    cluster.run(2_000)
    assert levels(cluster) == [10, 10, 10]
    cluster.crash(N2)
    cluster.start(N2)
    assert not cluster.nodes[N2].level_raise.status.held


def test_a_node_that_starts_takes_the_hold_of_a_peer(cluster: SteppedCluster, release: Callable[[], None]) -> None:
    assert cluster.answer(N1, HoldLevelRequest(N1, held=True)) == AdminResult()
    cluster.crash(N2)
    release()
    cluster.start(N2)
    cluster.run(2_000)
    cluster.wipe(N1)
    cluster.start(N1)
    cluster.run(5_000)
    assert levels(cluster) == [9, 9, 9] and sorted(waits_for(cluster)) == ["n1 holds it back", "n2 holds it back"]
    for name in (N1, N2):
        assert cluster.answer(N3, HoldLevelRequest(name, held=False)) == AdminResult()
        cluster.run(1_000)
    assert levels(cluster) == [10, 10, 10]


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
    assert levels(cluster) == [10, 10, 10] and all(host.raft.log_start.index >= 3 for host in hosts if host is not None)
    cluster.wipe(N3)
    cluster.format_levels[N3] = 1
    _check_rows(cluster, N3, cluster.engines[N3].commit, early)
    cluster.start(N3)
    cluster.run(10_000)
    assert levels(cluster) == [10, 10, 10] and cluster.format_levels[N3] == 10
    metadata = load_metadata(cluster.engines[N3], METADATA_GROUP)
    assert metadata is not None and cluster.engines[N3].get(meta_key(metadata.storage_id)) is not None
    assert early == []


def _check_rows(cluster: SteppedCluster, name: NodeId, commit: Callable[[DiskBatch], None], early: list[str]) -> None:
    def checked(batch: DiskBatch) -> None:
        rows = [value for key, value, _ in batch.operations if key[:1] == b"m" and value]
        if any(row[20:22] == b"\xc1\x0a" for row in rows) and cluster.format_levels[name] < 10:
            early.append(name)
        commit(batch)

    cluster.engines[name].commit = checked  # type: ignore[method-assign]


# ── holds with an end ──


@pytest.fixture
def timed(cluster, monkeypatch):
    """A cluster whose hold ends after six healthy intervals of one second."""
    monkeypatch.setattr(level_hold, "COUNT_INTERVAL_MS", 1_000)
    for name in cluster.names:
        assert cluster.answer(N1, HoldLevelRequest(name, held=True, ends_after_ms=6_000)) == AdminResult()
    return cluster


def left_ms(cluster):
    return [node.level_raise.status.hold_left_ms for node in cluster.nodes.values()]


def test_a_hold_with_an_end_runs_out_across_restarts(timed, release):
    release()
    timed.run(4_500)
    before = left_ms(timed)
    assert levels(timed) == [9, 9, 9] and all(0 < each <= 3_000 for each in before)

    restart(timed, *timed.names)
    assert left_ms(timed) == before
    timed.run(6_000)
    assert levels(timed) == [10, 10, 10]
    assert all(node.level_raise.hold.has_expired for node in timed.nodes.values())
    assert all(engine.get(LEVEL_HOLD) is None for engine in timed.engines.values())


@pytest.mark.detects("hold-counts-only-healthy-time")
@pytest.mark.usefixtures("followed_jumps")
def test_only_the_healthy_time_of_the_upgraded_cluster_counts(timed, release):
    timed.run(2_500)
    older = announce(timed, {N3}, newest_level=9)
    timed.run(200)
    release()
    timed.run(2_500)
    assert left_ms(timed)[:2] == [6_000] * 2

    older.clear()
    for node in timed.nodes.values():
        node.health.expired_certificates = ["the certificate has expired"]
    timed.wall_offset += 30 * 86_400_000
    timed.run(7_000)
    assert levels(timed) == [9, 9, 9] and left_ms(timed)[:2] == [6_000] * 2


def test_the_hold_of_an_operator_has_no_end(timed, release):
    assert timed.answer(N1, HoldLevelRequest(N2, held=True)) == AdminResult()
    release()
    timed.run(10_000)
    assert levels(timed) == [9, 9, 9] and waits_for(timed) == ["n2 holds it back"]
    assert timed.engines[N2].get(LEVEL_HOLD) == with_checksum(b"")


def test_a_new_disk_takes_the_hold_with_its_end(timed):
    timed.wipe(N3)
    timed.start(N3)
    timed.run(2_000)
    assert left_ms(timed) == [6_000] * 3


def test_a_new_disk_takes_the_longest_hold_although_a_peer_with_a_shorter_one_speaks_first(timed):
    assert timed.answer(N1, HoldLevelRequest(N2, held=True)) == AdminResult()
    timed.crash(N2)
    timed.wipe(N3)
    timed.start(N3)
    timed.run(300)
    assert timed.nodes[N3].level_raise.status.hold_left_ms == 6_000

    timed.start(N2)
    timed.run(1_000)
    assert timed.engines[N3].get(LEVEL_HOLD) == with_checksum(b"")


# ── embedded databases ──


def embedded(cluster: SteppedCluster) -> SteppedCluster:
    """Let an embedded node run on the disk of n1."""
    identity = Identity(N1, cluster.incarnations[N1], cluster.now, cluster.manifests[N1])
    cluster.nodes[N1] = Node(NodeConfig.single("unused"), identity, cluster.engines[N1], cluster.instant(), Random(1))
    cluster.run(2_000)
    return cluster


@pytest.mark.parametrize(
    ("row", "level"),
    [(None, 10), (with_checksum(b"released 7"), 10), (with_checksum(b""), 9), (b"damaged", 9)],
    ids=["no hold", "released", "held", "damaged"],
)
def test_an_embedded_database_rises_unless_its_user_holds_it(release, row, level):
    cluster = embedded(SteppedCluster(1))
    if row is not None:
        batch = DiskBatch()
        batch.put(LEVEL_HOLD, row)
        cluster.engines[N1].commit(batch)
    release()
    assert levels(embedded(cluster)) == [level]

    assert cluster.answer(N1, HoldLevelRequest(N1, held=False)) == AdminResult()
    assert levels(embedded(cluster)) == [10]
