"""Offline leaders: disconnected for long, with a part of the keys, in random runs; and what others must not rely on."""

from random import Random

import pytest

from kvstore.clocks.causality import Sibling
from kvstore.clocks.encoding import decode, encode_context
from kvstore.core.errors import QuorumUnreachable
from kvstore.core.ids import NodeId
from kvstore.partitioning.keyspaces import RING, STAR
from kvstore.replication.events import Received, TimePassed
from kvstore.replication.multileader.actors import actor_of
from kvstore.replication.multileader.change_sets import Change, ChangeSet, decode_change_set, encode_change_set
from kvstore.replication.multileader.conflict_policies import CRDT, LAST_WRITER_WINS, Policy
from kvstore.replication.multileader.effects import HomeRefused, Refused
from kvstore.replication.multileader.messages import Applied, Commits, StateFetched
from kvstore.replication.multileader.offline_leaders import OfflineRelation
from kvstore.replication.multileader.state import ReplicaState
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.random_run import RandomRun, check_end, check_once
from tests.support.multileader.steps import ALL, N1, N2, N3, SOME, all_have
from tests.support.seeds import heavy_after


class OfflineLeaderRun(RandomRun):
    """Three replicas, an offline leader with all keys, and one with the keys that begin with `a`."""

    def __init__(self, seed: int, *, wipes: bool = False, **settings: object) -> None:
        super().__init__(seed, wipes=wipes)
        self.cluster = MultileaderCluster(3, seed, {"all": b"", "some": b"a"}, **settings)


@pytest.mark.parametrize("seed", heavy_after(10, range(40)))
@pytest.mark.detects("offline-log-keeps-unsent-writes")
def test_offline_leaders_converge_with_the_replicas(seed: int) -> None:
    few = {"log_bytes_max": 500, "batch_bytes": 100, "page_records": 1, "kept_bytes_max": Random(seed).choice((0, 300))}
    run = OfflineLeaderRun(seed, **(few if seed % 2 else {}))
    run.go(400)
    check_end(run.cluster)
    if not seed % 2:
        check_once(run.cluster)


@pytest.mark.parametrize("topology", [RING, STAR])
@pytest.mark.parametrize("seed", heavy_after(5, range(15)))
def test_offline_leaders_converge_in_every_topology(topology: str, seed: int) -> None:
    run = OfflineLeaderRun(seed, topology=topology, log_bytes_max=Random(seed).choice((500, 1 << 20)))
    run.go(300)
    check_end(run.cluster)


@pytest.mark.parametrize("policy", [LAST_WRITER_WINS, CRDT])
@pytest.mark.parametrize("seed", heavy_after(7, range(20)))
def test_offline_leaders_converge_with_last_writer_wins_and_with_crdts(policy: Policy, seed: int) -> None:
    run = OfflineLeaderRun(seed, policy=policy, log_bytes_max=Random(seed).choice((500, 1 << 20)), collect_after_ms=0)
    run.go(300)
    check_end(run.cluster)
    if policy is LAST_WRITER_WINS:
        rows = [record for table in run.cluster.tables.values() for record in table.rows.values()]
        assert not any(decode(record).is_deleted for record in rows), "a tombstone stays"


@pytest.mark.parametrize("seed", heavy_after(7, range(20)))
def test_offline_leaders_converge_when_disks_of_the_cluster_are_lost(seed: int) -> None:
    run = OfflineLeaderRun(seed, wipes=True, log_bytes_max=500)
    run.go(300)
    check_end(run.cluster)


def test_a_lost_disk_is_not_filled_from_a_leader_with_a_prefix() -> None:
    cluster = MultileaderCluster(3, 1, {"some": b"a"})
    cluster.write(N2, b"b", b"not for some")
    cluster.run(1_000)
    cluster.crash(N2)
    cluster.crash(N3)
    cluster.wipe(N1)
    cluster.start(N1)
    cluster.run(5_000)
    assert cluster.replicas[N1].state.is_recovering
    cluster.start(N2)
    cluster.start(N3)
    cluster.run(5_000)
    assert all_have(cluster, b"b", b"not for some")


def test_a_leader_with_a_prefix_does_not_relay_writes() -> None:
    cluster = MultileaderCluster(3, 1, {"some": b"a"})
    cluster.cut_off(N3)
    cluster.write(N1, b"b", b"not for some")
    cluster.run(1_000)
    cluster.crash(N1)
    cluster.crash(N2)
    cluster.heal_between(N3, SOME)
    cluster.run(5_000)
    cluster.heal()
    cluster.start(N1)
    cluster.start(N2)
    cluster.run(5_000)
    assert all_have(cluster, b"b", b"not for some")


def test_a_write_waits_for_no_disk_of_an_offline_leader() -> None:
    cluster = MultileaderCluster(3, 1, {"all": b""})
    cluster.run(500)
    cluster.crash(N3)
    request_id = cluster.write(N1, b"a", b"1", needed=3)
    cluster.run(500)
    answer = cluster.answers[request_id]
    assert isinstance(answer, Refused) and isinstance(answer.error, QuorumUnreachable)
    request_id = cluster.write(N1, b"a", b"2", needed=2)
    cluster.run(500)
    assert cluster.wrote(request_id).on_disk == 2


def carry_slowly(cluster, to, rows):
    """A message with writes takes five seconds, and later messages wait behind it."""
    carried, free_at = [], 0
    while len(cluster.tables[to].rows) < rows and len(carried) < 2 * rows:
        cluster.now += 100
        for name in cluster.names:
            cluster.handle_event(name, TimePassed())
            cluster.sync(name)
        while cluster.in_flight:
            message = cluster.in_flight[0][2]
            if getattr(message, "change_sets", None) or getattr(message, "records", None):
                free_at = free_at or cluster.now + 5_000
                if cluster.now < free_at:
                    break
                carried.append(type(message))
            free_at = 0
            cluster.deliver()
    return carried


@pytest.mark.parametrize("is_state", [False, True])
def test_a_slow_link_carries_each_write_about_once(is_state: bool) -> None:
    limits = {"batch_bytes": 1, "page_records": 1} | ({"log_bytes_max": 1} if is_state else {})
    cluster = MultileaderCluster(1, 1, {"some": b"a"}, **limits)
    cluster.run(500)
    cluster.cut_off(SOME)
    for number in range(20):
        cluster.write(N1, b"a%d" % number, b"v")
        cluster.settle()
    if is_state:
        cluster.flush(N1)
    cluster.heal()
    carried = carry_slowly(cluster, SOME, 20)
    assert len(carried) < 26
    assert (StateFetched in carried) == is_state


def test_a_write_behind_the_backlog_of_a_slow_link_causes_no_repetition() -> None:
    cluster = MultileaderCluster(2, 1, {"all": b""}, batch_bytes=1)
    cluster.run(500)
    cluster.cut_off(ALL)
    for number in range(41):
        cluster.write(N1 if number < 40 else N2, b"a%d" % number, b"v")
        cluster.settle()
    cluster.heal_between(N1, ALL)
    assert len(carry_slowly(cluster, ALL, 41)) < 45


def test_an_interrupted_state_transfer_allows_reads_only_after_a_refusal() -> None:
    cluster = MultileaderCluster(1, 1, {"some": b"a"}, log_bytes_max=1, page_records=1, kept_bytes_max=0)
    cluster.write(SOME, b"a", b"mine")
    cluster.run(500)
    cluster.cut_off(SOME)
    for number in range(5):
        cluster.write(N1, b"a%d" % number, b"v")
        cluster.settle()
    cluster.flush(N1)
    cluster.heal()
    while not cluster.replicas[SOME].state.is_recovering:
        cluster.deliver()
    cluster.cut_off(SOME)
    cluster.run(500)
    assert "call sync" in str(cluster.answers[cluster.read(SOME, b"a")].error)
    cluster.handle_event(SOME, HomeRefused())
    assert cluster.found(cluster.read(SOME, b"a")).values == [b"mine"]
    assert not isinstance(cluster.answers[cluster.page(SOME)], Refused)
    assert isinstance(cluster.answers[cluster.write(SOME, b"a", b"new")], Refused)


def test_a_leader_with_a_prefix_is_sent_only_its_keys() -> None:
    changes = [Change(key, Sibling(7, number, 1, b"v")) for number, key in enumerate((b"a1", b"b", b"a2"), 4)]
    data = encode_change_set(ChangeSet(7, 4, 6, {8: 1}, changes))
    part = decode_change_set(OfflineRelation(b"a").filter_change_set(data))
    assert (part.first, part.last, part.needs, part.left_out) == (4, 6, {8: 1}, 1)
    assert [change.key for change in part.changes] == [b"a1", b"a2"]
    assert OfflineRelation(b"a").filter_change_set(encode_change_set(part)) == encode_change_set(part)
    assert (
        OfflineRelation().filter_change_set(data) is data
        and OfflineRelation(b"a", is_home=True).filter_change_set(data) is data
    )


def test_an_offline_leader_keeps_a_tombstone_while_any_leader_lacks_the_delete() -> None:
    """An offline leader does not know the other ones: the cluster reports what all leaders have."""
    cluster = MultileaderCluster(3, 1, {"one": b"", "two": b""}, policy=LAST_WRITER_WINS, collect_after_ms=0)
    one, two = map(NodeId, ("one", "two"))
    cluster.run(500)
    cluster.cut_off(two)
    cluster.write(two, b"a", b"older")
    cluster.run(500)
    cluster.write(one, b"a", None)
    cluster.run(3_000)
    cluster.heal()
    cluster.run(6_000)
    for name in cluster.names:
        assert b"a" not in cluster.tables[name].rows, name


def test_a_write_on_a_single_disk_does_not_block_a_leader_with_a_prefix() -> None:
    """Dependent writes can only be applied after it; so a write that may still be lost is not sent to that leader."""
    cluster = MultileaderCluster(3, 1, {"some": b"a"})
    cluster.run(500)
    cluster.cut_off(N2, N3)  # n1 is alone with the leader outside
    cluster.heal_between(N2, SOME)
    cluster.heal_between(N3, SOME)
    cluster.write(N1, b"a", b"lost with its disk")
    cluster.run(3_000)
    cluster.wipe(N1)
    cluster.heal()
    cluster.start(N1)
    cluster.write(SOME, b"a", b"stays")
    cluster.run(6_000)
    for name in cluster.names:
        assert cluster.tables[name].known(b"a").values == [b"stays"], name


def test_a_leader_with_a_prefix_keeps_its_proof_and_nodes_store_none() -> None:
    cluster = MultileaderCluster(3, 1, {"some": b"a"})
    cluster.write(SOME, b"a", b"1")
    cluster.run(500)
    actor = cluster.replicas[SOME].state.actor
    cluster.crash(SOME)
    cluster.start(SOME)
    proof = cluster.replicas[SOME].state.proof
    assert cluster.replicas[SOME].state.actor == actor == actor_of(proof)
    assert not any(proof.to_bytes(8) in entry for entry in cluster.disks[N1].entries.values())
    assert str(proof) not in repr(Commits(1, [], proof))


def test_the_actor_of_a_proof_is_the_same_in_every_version() -> None:
    assert actor_of(7) == 0x6B851EEEC27E2B7E


@pytest.mark.parametrize("has_written", [False, True])
def test_an_actor_without_a_proof_is_replaced_once_two_nodes_have_its_writes(has_written, monkeypatch) -> None:
    with monkeypatch.context() as older:
        older.setattr(ReplicaState, "is_partial", False)
        cluster = MultileaderCluster(3, 1, {"some": b"a"})
        cluster.write(N1, b"a0", b"0")
        cluster.run(500)
        cluster.cut_off(N2, N3)
        if has_written:
            cluster.write(SOME, b"a1", b"1")
        cluster.run(500)
        cluster.crash(SOME)
    cluster.start(SOME)
    assert bool(cluster.replicas[SOME].state.proof) is not has_written
    cluster.run(500)
    assert bool(cluster.replicas[SOME].state.proof) is not has_written
    cluster.heal()
    cluster.run(500)
    assert cluster.replicas[SOME].state.actor == actor_of(cluster.replicas[SOME].state.proof)
    cluster.write(SOME, b"a2", b"2")
    cluster.run(500)
    assert all_have(cluster, b"a2", b"2") and all_have(cluster, b"a1", b"1") is has_written


@pytest.mark.parametrize("at_n2", [[(1, 1)], [(1, 1), (2, 3)]])
@pytest.mark.detects("overlapping-change-sets-apply")
def test_overlapping_change_sets_of_an_offline_leader_do_not_stop_replication(at_n2, monkeypatch) -> None:
    cluster = MultileaderCluster(3, 1, {"some": b"a"})
    monkeypatch.setattr(cluster, "check", lambda name: None)  # the model lacks these writes
    cluster.run(200)
    for node, ranges in ((N1, [(1, 2)]), (N2, at_n2)):
        for first, last in ranges:
            changes = [Change(b"a%d" % n, Sibling(8, n, 1, b"v")) for n in range(first, last + 1)]
            cluster.handle_event(
                node, Received(SOME, Commits(1, [encode_change_set(ChangeSet(8, first, last, {}, changes))]))
            )
        cluster.write(node, node.encode(), b"after")
    cluster.run(5_000)
    assert all_have(cluster, b"n1", b"after") and all_have(cluster, b"n2", b"after")
    assert all_have(cluster, b"a1", b"v") and all_have(cluster, b"a2", b"v")


@pytest.mark.parametrize("prefix", [b"a", b""])
def test_an_offline_leader_keeps_unsent_writes_although_the_nodes_seem_to_be_behind_its_log(prefix) -> None:
    cluster = MultileaderCluster(3, 1, {"some": prefix})
    for key in (b"a1", b"a2"):
        cluster.write(SOME, key, b"sent")
        cluster.run(500)
    cluster.flush(SOME)
    cluster.cut_off(SOME)
    for key in (b"a3", b"a4"):
        cluster.write(SOME, key, b"unsent")
        cluster.settle()
    for node in (N1, N2, N3):
        cluster.handle_event(SOME, Received(node, Applied(0, encode_context({}))))  # delayed since the start
    cluster.flush(SOME)
    cluster.heal()
    cluster.run(5_000)
    assert all_have(cluster, b"a3", b"unsent")


def test_an_offline_leader_keeps_no_log_for_writes_that_are_in_no_log_any_more() -> None:
    cluster = MultileaderCluster(1, 1, {"some": b""}, log_bytes_max=500)
    cluster.check = lambda name: None  # the lost disk had the only replica
    for key in (b"a1", b"a2"):
        cluster.write(SOME, key, b"v")
        cluster.run(500)
        cluster.flush(SOME)
    cluster.wipe(N1)
    cluster.disks[N1].is_recovering = False  # an operator lets it begin empty
    cluster.start(N1)
    for number in range(50):
        cluster.write(N1, b"b%d" % number, bytes(100))
        cluster.run(100)
        cluster.flush(SOME)
    assert cluster.tables[SOME].record(b"b49") and cluster.replicas[SOME].state.log.bytes_kept <= 500
