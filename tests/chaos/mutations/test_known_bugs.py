"""Bugs that other stores had: each scenario passes, and fails when the rule against the bug is broken."""

import pytest

from chaos.mutations.rules import RULES
from kvstore.clocks.encoding import encode_context
from kvstore.core.errors import FeedCompacted, InvalidRequest, LockLost
from kvstore.data_model.change_feed import log_position
from kvstore.data_model.commands import Command
from kvstore.faults import Crash, Restart, SlowDisk
from kvstore.node.config import RaftConfig, StorageConfig
from kvstore.node.step.requests import Failure, FeedRequest, Written
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import log_key
from kvstore.testing import SimCluster
from tests.support.node.three_nodes import SteppedCluster
from tests.support.node.watched import DELETE, Watched, changes


def formed(**parts):
    cluster = SteppedCluster(**parts)
    cluster.run(3_000)
    return cluster


def watch_at_the_compaction_point():
    watched = Watched(formed(raft=RaftConfig(log_entries_max=16), storage=StorageConfig(flush_interval_ms=10)))
    keys, cursors = [b"%d" % number for number in range(60)], []
    for key in keys:
        watched.put(key, b"v")
    for number, key in enumerate(keys):
        cursors.append(watched.request().position)
        watched.write(Command(1_000 + number, DELETE, key, b""))
        watched.cluster.run(20)
    answers = [watched.cluster.answer(watched.leader, FeedRequest(watched.partition_id, cursor)) for cursor in cursors]
    refused = [isinstance(answer, Failure) and isinstance(answer.error(), FeedCompacted) for answer in answers]
    point = refused.index(False)
    assert point > 0
    for number in range(point, len(keys)):
        assert [change.key for change in changes(answers[number])] == keys[number:], "a delete is missing"


def watch_from_the_future():
    watched = Watched(formed())
    ahead = encode_context(log_position(watched.request().receipt.index + 5))
    request_id = watched.cluster.request(watched.leader, FeedRequest(watched.partition_id, ahead, wait_ms=1_000))
    watched.put(b"before the cursor", b"v")
    answer = watched.cluster.answers[request_id]
    assert isinstance(answer, Failure) or not changes(answer), "an old change was sent"
    assert isinstance(answer.error(), InvalidRequest)


def renewal_after_the_revocation():
    with SimCluster(nodes=1) as cluster:
        db = cluster.client()
        for revoke in (lambda: db.lock("lock").force_release(), lambda: cluster.sleep(2)):
            lock = db.lock("lock", ttl=1)
            lock.acquire()
            revoke()
            try:
                lock.renew()
            except LockLost:
                assert lock.lost
            assert not db.exists("lock"), "the lock is back"


def snapshot_during_compaction():
    """The leader flushes and compacts between any two chunks. The follower must get the state of one instant."""
    raft, storage = RaftConfig(log_entries_max=16, snapshot_chunk_bytes=1_024), StorageConfig(flush_interval_ms=1)
    cluster = formed(raft=raft, storage=storage)
    keys = [
        key
        for key in (b"%d" % number for number in range(400))
        if cluster.partition_id_of(key) == cluster.partition_id_of(b"0")
    ]
    leader = cluster.leader_of(b"0")
    follower = next(name for name in cluster.names if name != leader)
    cluster.crash(follower)
    for key in keys[:40]:
        cluster.answer(leader, cluster.put(key, bytes(300)))
    cluster.run(2_000)
    cluster.start(follower)
    host = cluster.nodes[follower].replicas.raft_group(cluster.partition_id_of(b"0"))
    old_data, written, flushed = host.replica_metadata.storage_id, {}, set()
    while host.replica_metadata.storage_id == old_data or host.state is None:
        if host.replica_metadata.staging:
            flushed.add(cluster.nodes[leader].replicas.raft_group(host.id).state.flushed.index)
            if len(written) < 30:
                key = keys[39 - len(written)]
                written[key] = cluster.request(leader, cluster.put(key, b"later"))
        cluster.now += 1
        for name in cluster.names:
            cluster.step(name, [])
        for _ in range(len(cluster.inbox)):
            name, event = cluster.inbox.popleft()
            cluster.step(name, [event])
    assert len(flushed) > 1
    state = cluster.nodes[follower].replicas.get(cluster.partition_id_of(b"0")).state
    for key, request_id in written.items():
        is_applied = request_id in cluster.answers and cluster.answers[request_id].receipt.index <= state.applied.index
        assert (state.rows.read(key)[1] == b"later") == is_applied, "the snapshot mixes two instants"


def damage_on_a_minority():
    """Two of three have a write. One of these is down, and the entry of the other is damaged."""
    cluster = formed()
    partition_id, leader = cluster.partition_id_of(b"k"), cluster.leader_of(b"k")
    damaged, behind = (name for name in cluster.names if name != leader)
    cluster.crash(behind)
    assert isinstance(cluster.answer(leader, cluster.put(b"k", b"v")), Written)
    raft = cluster.nodes[damaged].replicas.raft_group(partition_id).raft
    cluster.crash(leader)
    cluster.crash(damaged)
    key, batch = log_key(raft.group, raft.last.index), DiskBatch()
    row = cluster.engines[damaged].get(key)
    batch.put(key, row[:-1] + bytes([row[-1] ^ 1]))
    cluster.engines[damaged].commit(batch)
    for name in (damaged, behind, leader):
        cluster.start(name)
        cluster.run(3_000)
    assert all(node.replicas.get(partition_id).state.rows.read(b"k") for node in cluster.nodes.values()), (
        "the write is lost"
    )


def power_cut_of_all_nodes():
    with SimCluster() as cluster:
        db, nodes = cluster.client(), tuple(cluster.nodes)
        db.put("k", b"old")
        for node in nodes:
            cluster.inject(SlowDisk(node, 100_000, 100_000))
        db.put("k", b"new")
        cluster.inject(Crash(nodes, torn=False))
        cluster.inject(Restart(nodes))
        cluster.wait_ready()
        assert db.get("k") == b"new", "the write is lost"


BUGS = {
    "compaction-point-is-exact": (watch_at_the_compaction_point, "a delete is missing"),
    "future-cursors-are-refused": (watch_from_the_future, "an old change was sent"),
    "renewals-are-conditional": (renewal_after_the_revocation, "the lock is back"),
    "image-is-an-instant": (snapshot_during_compaction, "the snapshot mixes two instants"),
    "damaged-logs-recover": (damage_on_a_minority, "the write is lost"),
    "follower-acks-its-disk": (power_cut_of_all_nodes, "the write is lost"),
}


@pytest.mark.parametrize("rule", BUGS)
@pytest.mark.detects("compaction-point-is-exact", "future-cursors-are-refused", "damaged-logs-recover")
def test_the_bug_is_absent(rule):
    scenario, _ = BUGS[rule]
    scenario()


@pytest.mark.parametrize("rule", BUGS)
def test_the_bug_appears_without_its_rule(rule):
    scenario, symptom = BUGS[rule]
    with RULES[rule].broken(), pytest.raises(AssertionError, match=symptom):
        scenario()
