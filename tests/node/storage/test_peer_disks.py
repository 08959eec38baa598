"""What a node knows of its peers' disks survives a stop of all nodes, so that an older copy is still detected."""

from collections.abc import Callable
from copy import deepcopy

import pytest
from msgspec.structs import replace

from kvstore.core.errors import Corruption
from kvstore.core.ids import Incarnation, Instant, Millis, NodeId
from kvstore.data_model.commands import Command, Kind, batch_of, encode
from kvstore.faults import CopyDisk, Crash, Restart, RestoreDisk, Stop
from kvstore.faults.units import SECOND
from kvstore.node.peers.failure_detector import PhiAccrualDetector
from kvstore.node.peers.identity import Identity
from kvstore.node.peers.liveness import Liveness, Peer
from kvstore.node.status.health import recovers_from_older_disk
from kvstore.node.step.effects import REPLACED, DiskSeen, NodeHeartbeat, Stopping
from kvstore.node.step.requests import (
    AdminResult,
    Answer,
    CreateKeyspaceRequest,
    Found,
    ReadRequest,
    WriteRequest,
    Written,
)
from kvstore.node.storage.peer_disks import SAVE_INTERVAL_MS, PeerDisks
from kvstore.node.upkeep.older_disk import accept
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings, Simulator
from kvstore.storage.disk_history import DiskHistory
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import PEER_DISKS
from kvstore.storage.memory_engine import MemoryEngine
from tests.support.node.three_nodes import SteppedCluster
from tests.support.seeds import heavy_after
from tests.support.sim.raw_client import RawClient, RawClientBehavior

N1, N2, N3 = (NodeId(f"n{number}") for number in (1, 2, 3))


def peers(*names: NodeId) -> dict[NodeId, Peer]:
    return {name: Peer(PhiAccrualDetector(100)) for name in names}


def seen(write_sequence: int, incarnation: int = 7) -> DiskSeen:
    return DiskSeen(Incarnation(incarnation), 1 << 62, write_sequence)


def has_value(cluster: SteppedCluster, value: bytes) -> bool:
    answer = cluster.answer(cluster.leader_of(b"k"), ReadRequest(cluster.partition_id_of(b"k"), [b"k"]))
    return isinstance(answer, Found) and value in answer.versions


def test_changed_states_are_stored_once_per_interval_and_loaded_again() -> None:
    engine, known = MemoryEngine(), peers(N2, N3)
    disks = PeerDisks(engine, known)

    def saved(now: int, *, at_once: bool = False) -> bool:
        batch = DiskBatch()
        disks.save(batch, Millis(now), at_once=at_once)
        engine.commit(batch)
        return bool(batch)

    assert not saved(0), "nothing is known yet"
    known[N2].disks = {7: seen(5), 8: seen(9, 8)}
    assert saved(10) and not saved(10 + SAVE_INTERVAL_MS)
    known[N2].disks[8] = seen(10, 8)
    assert saved(20 + SAVE_INTERVAL_MS)
    known[N3].disks[7] = seen(1)
    assert not saved(30 + SAVE_INTERVAL_MS) and saved(30 + SAVE_INTERVAL_MS, at_once=True)
    later = peers(N2)  # n3 was removed from the configuration
    PeerDisks(engine, later)
    assert later[N2].disks == known[N2].disks


def test_the_first_heartbeat_after_a_start_names_the_stored_state() -> None:
    """The peer may vote as soon as it arrives."""
    disk_history = DiskHistory(MemoryEngine(), Incarnation(6), 1)
    liveness = Liveness(Identity(N1, Incarnation(6), 1, {N1: 6, N2: 7}), (N2,), 100, 900, disk_history=disk_history)
    liveness.peers[N2].disks = {7: seen(5), 8: seen(9, 8)}
    assert liveness.heartbeat_for(N2, Instant(Millis(0), Millis(0))).seen == seen(5)


def test_a_late_heartbeat_of_an_earlier_disk_does_not_replace_the_present_one() -> None:
    disk_history = DiskHistory(MemoryEngine(), Incarnation(6), 1)
    liveness = Liveness(Identity(N1, Incarnation(6), 1, {N1: 6, N2: 7}), (N2,), 100, 900, disk_history=disk_history)

    def receive(incarnation: int, echo: int, now: int) -> dict[int, int]:
        heartbeat = NodeHeartbeat(incarnation, incarnation, 0, True, 6, 5, [(incarnation, 1)], DiskSeen(6, 1, echo))
        liveness.on_heartbeat(N2, replace(heartbeat, has_recovered=True), Instant(Millis(now), Millis(0)))
        return {each: state.write_sequence for each, state in liveness.peers[N2].disks.items()}

    disk_history.on_persisted(3)
    receive(8, 3, 0)
    assert receive(7, 3, 10) == {8: 5, 7: 5}
    disk_history.on_persisted(4)
    assert receive(8, 4, 1_000) == {8: 5, 7: REPLACED}


def test_a_damaged_row_is_reported() -> None:
    engine, batch = MemoryEngine(), DiskBatch()
    batch.put(PEER_DISKS, b"damaged")
    engine.commit(batch)
    with pytest.raises(Corruption, match="disk states of the peers"):
        PeerDisks(engine, {})


def test_one_write_after_the_copy_is_enough_if_all_nodes_stop_in_order() -> None:
    cluster = SteppedCluster()
    cluster.run(3_000)
    cluster.crash(N3)
    cluster.run(3_000)
    copy = deepcopy(cluster.engines[N2])
    assert isinstance(cluster.answer(cluster.leader_of(b"k"), cluster.put(b"k", b"new")), Written)
    cluster.run(200)
    for name in (N1, N2):
        cluster.step(name, [Stopping()])
        cluster.settle()
    for name in (N1, N2):
        cluster.crash(name)
    cluster.engines[N2] = copy
    for name in cluster.names:
        cluster.start(name)
    was_recovering = False
    for _ in range(800):
        cluster.run(10)
        was_recovering |= recovers_from_older_disk(cluster.nodes[N2].replicas)
    assert set(cluster.behind) == {N2} and was_recovering
    assert not any(recovers_from_older_disk(node.replicas) for node in cluster.nodes.values())
    assert has_value(cluster, b"new")


@pytest.mark.parametrize("seed", heavy_after(2, range(6)))
def test_no_acknowledged_write_is_lost_when_all_nodes_stop_and_one_disk_is_restored(seed: int) -> None:
    cluster = Simulator(SimSettings(seed=f"older disk {seed}"))
    cluster.start()
    ready = lambda: all(m.node is not None and m.node.is_ready for m in cluster.machines.values())  # noqa: E731
    assert cluster.run_for(30 * SECOND, ready)
    client = RawClient(cluster, "client", N1, RawClientBehavior(call_ms=20_000))

    def send_request(request: WriteRequest | ReadRequest) -> Answer | None:
        answers: list[Answer | None] = []
        client.call(request, lambda _, answer: answers.append(answer))
        cluster.run_for(30 * SECOND, lambda: bool(answers))
        return answers[0]

    assert cluster.ring is not None
    partition_ids = [partition.id for partition in cluster.ring.keyspace("default").partitions]
    keys = {next(k for k in (b"%d" % i for i in range(999)) if cluster.ring.partition_of("default", k).id == g): g
            for g in partition_ids}  # fmt: skip
    cluster.inject(Crash((N3,)))
    cluster.run_for(3 * SECOND)
    cluster.inject(CopyDisk(N2))
    for number, (key, partition_id) in enumerate(keys.items(), 1):
        command = Command(number, Kind.PUT.value, key, b"acknowledged")
        assert isinstance(send_request(WriteRequest(partition_id, encode(batch_of(77, 0, [command])))), Written)
    cluster.run_for(SECOND // 10)
    cluster.inject(Stop(N1))
    cluster.inject(Stop(N2))
    assert cluster.run_for(10 * SECOND, lambda: not cluster.up())
    cluster.inject(RestoreDisk(N2))
    cluster.inject(Restart((N1, N2, N3)))
    cluster.run_for(10 * SECOND)
    for key, partition_id in keys.items():
        answer = send_request(ReadRequest(partition_id, [key]))
        assert isinstance(answer, Found) and b"acknowledged" in answer.versions, (key, answer)


def unmount(cluster: SteppedCluster, name: NodeId) -> Callable[[], None]:
    """Start a node on an empty disk. Return a function that starts it on the first one again."""
    cluster.step(name, [Stopping()])
    cluster.settle()
    disk = cluster.engines[name], cluster.incarnations[name], cluster.manifests[name]
    cluster.wipe(name)

    def mount() -> None:
        cluster.crash(name)
        cluster.engines[name], cluster.incarnations[name], cluster.manifests[name] = disk
        cluster.start(name)

    return mount


@pytest.mark.parametrize("restarts_peer", [False, True])
@pytest.mark.detects("replaced-disk-is-noticed")
def test_a_disk_that_returns_after_an_empty_one_has_acknowledged_writes_is_older(restarts_peer: bool) -> None:
    cluster = SteppedCluster()
    cluster.run(3_000)
    mount = unmount(cluster, N2)
    cluster.start(N2)
    cluster.run(5_000)
    cluster.crash(N3)
    cluster.run(3_000)
    assert isinstance(cluster.answer(cluster.leader_of(b"k"), cluster.put(b"k", b"new")), Written)
    if restarts_peer:
        cluster.crash(N1)
        cluster.start(N1)
    mount()
    cluster.start(N3)
    cluster.run(300)
    assert set(cluster.behind) == {N2} and "has run on another disk since" in cluster.behind[N2]
    cluster.run(8_000)
    assert not any(recovers_from_older_disk(node.replicas) for node in cluster.nodes.values())
    cluster.crash(N1)
    cluster.run(3_000)
    assert has_value(cluster, b"new")


@pytest.mark.detects("partly-recovered-disks-replace")
def test_a_disk_that_returns_after_a_partial_recovery_loses_no_acknowledged_write() -> None:
    cluster = SteppedCluster()
    cluster.run(3_000)
    unrecoverable = Settings("single", replicas=1, partitions=4)
    assert cluster.answer(N1, CreateKeyspaceRequest(unrecoverable)) == AdminResult()
    cluster.run(1_000)
    mount = unmount(cluster, N2)
    cluster.start(N2)
    cluster.run(5_000)
    cluster.crash(N3)
    cluster.run(3_000)
    assert isinstance(cluster.answer(cluster.leader_of(b"k"), cluster.put(b"k", b"new")), Written)

    mount()
    cluster.run(200)
    assert set(cluster.behind) == {N2}
    cluster.crash(N1)
    cluster.start(N3)
    cluster.run(3_000)
    cluster.start(N1)
    cluster.run(5_000)
    assert has_value(cluster, b"new")


def return_two_disks(cluster: SteppedCluster) -> tuple[NodeId, ...]:
    """Write a key, and start two of its replicas without their volumes and then with them. Return these nodes."""
    cluster.run(3_000)
    assert isinstance(cluster.answer(cluster.leader_of(b"k"), cluster.put(b"k", b"old")), Written)
    names = cluster.nodes[N1].ring.partition_of("default", b"k").replicas[:2]
    mounts = [unmount(cluster, name) for name in names]
    for name in names:
        cluster.start(name)
    cluster.run(5_000)
    for mount in mounts:
        mount()
    cluster.run(5_000)
    return names


@pytest.mark.detects("only-used-disks-replace")
def test_disks_return_unchanged_if_no_replica_could_recover_without_them() -> None:
    cluster = SteppedCluster()
    return_two_disks(cluster)
    assert not cluster.behind and has_value(cluster, b"old")


def test_a_majority_that_returns_after_a_partial_recovery_waits_until_one_disk_is_accepted() -> None:
    """Of five nodes, the other three are a majority of the metadata group."""
    cluster = SteppedCluster(5)
    names = return_two_disks(cluster)
    assert set(cluster.behind) == set(names)

    cluster.crash(names[0])
    assert accept(cluster.engines[names[0]])
    cluster.start(names[0])
    cluster.run(8_000)
    assert not any(recovers_from_older_disk(node.replicas) for node in cluster.nodes.values())
    assert has_value(cluster, b"old")


@pytest.mark.detects("second-founding-is-refused")
def test_a_cluster_that_was_founded_without_the_volumes_does_not_mix_with_the_first_one() -> None:
    cluster = SteppedCluster()
    cluster.run(3_000)
    assert isinstance(cluster.answer(cluster.leader_of(b"k"), cluster.put(b"k", b"old")), Written)
    mounts = [unmount(cluster, name) for name in cluster.names]
    cluster.wiped.clear()  # the operator takes the volumes for lost, and permits another founding
    for name in cluster.names:
        cluster.start(name)
    cluster.run(3_000)
    cluster.crash(N3)  # sooner than a regular flush
    cluster.start(N3)
    mounts[0]()
    cluster.run(3_000)
    for one, other in ((N1, N2), (N3, N1)):
        assert "belongs to another cluster with the id 'test'" in cluster.nodes[one].refused_peers[other]
    for mount in mounts[1:]:
        mount()
        cluster.run(3_000)
    assert not cluster.behind and not cluster.failures and has_value(cluster, b"old")
    assert not any(node.refused_peers for node in cluster.nodes.values())


@pytest.mark.usefixtures("late_keyspace_flush")
@pytest.mark.detects("timeline-is-flushed-at-once")
def test_a_node_knows_its_cluster_after_a_restart_soon_after_the_founding() -> None:
    cluster = SteppedCluster()
    cluster.run(3_000)
    before = cluster.nodes[N1].replicas.metadata
    for name in cluster.names:
        cluster.crash(name)
    cluster.start(N1)
    after = cluster.nodes[N1].replicas.metadata
    assert (after.timeline, after.level, after.next_keyspace) == (before.timeline, before.level, 2)


def test_a_node_is_not_ready_with_the_ring_of_its_rows_after_a_restart_of_all() -> None:
    cluster = SteppedCluster()
    cluster.run(3_000)
    assert cluster.answer(N1, CreateKeyspaceRequest(Settings("late", partitions=1))) == AdminResult()
    for name in cluster.names:
        cluster.crash(name)
        cluster.start(name)
    while not all(node.is_ready for node in cluster.nodes.values()):
        if cluster.inbox:
            name, event = cluster.inbox.popleft()
            cluster.step(name, [event])
        else:
            cluster.now += 10
            for name in cluster.names:
                cluster.step(name, [])
        assert all(node.replicas.metadata.next_keyspace == 3 for node in cluster.nodes.values() if node.is_ready)
