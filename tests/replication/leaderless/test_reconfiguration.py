"""Changes of the replicas: quorums of neighbouring steps, catch-up, and tombstone collection."""

from random import Random

import pytest

from kvstore.clocks.causality import Dot, covers
from kvstore.core.errors import NotReady, QuorumUnreachable
from kvstore.partitioning.replica_change import STEPS, Kind
from kvstore.replication.events import Received, TimePassed
from kvstore.replication.leaderless.configuration import Configuration, ReplicaChangeStep
from kvstore.replication.leaderless.effects import ReadDone, WriteDone
from kvstore.replication.leaderless.messages import PageFetched, Store
from tests.support.leaderless.changing_cluster import ChangingCluster
from tests.support.seeds import heavy_after

MAJORITY = 0
END = ReplicaChangeStep.NONE


def deliver_among(cluster, *nodes):
    """Let these nodes finish their work; all other messages are lost."""
    for _ in range(6):
        for name in nodes:
            cluster.sync(name)
        cluster.in_flight = [each for each in cluster.in_flight if each[1] in nodes]
        for _ in range(len(cluster.in_flight)):
            cluster.deliver()
    cluster.drop()


def lose_hints(cluster, name):
    cluster.crash(name)
    cluster.start(name)


def values(cluster, name, key=b"k"):
    return list(cluster.tables[name].known(key).values)


def test_the_steps_are_those_of_the_metadata():
    for step, logged in zip(list(ReplicaChangeStep)[1:], STEPS[Kind.LEADERLESS], strict=True):
        assert (step.name.lower(), Configuration((), step=step).is_switched) == (logged.name, logged.is_switched)


# ── quorums ──


@pytest.mark.parametrize("step", [ReplicaChangeStep.JOINT, ReplicaChangeStep.COPYING])
@pytest.mark.detects("moving-writes-need-both", "moving-quorums-count-apart")
def test_a_write_needs_a_quorum_of_the_old_and_one_of_the_new_replicas(step):
    cluster = ChangingCluster("123", "345")
    cluster.reach(step)
    for nodes, is_enough in [("n1 n2 n4", False), ("n1 n4 n5", False), ("n1 n3 n4", True)]:
        write = cluster.write("n1", b"k", b"v", needed=MAJORITY)
        deliver_among(cluster, *nodes.split())
        assert (write in cluster.answers) == is_enough


@pytest.mark.detects("open-writes-follow-the-step", "receipts-count-both")
def test_a_write_that_is_open_when_the_joint_step_begins_goes_to_the_new_replicas():
    cluster = ChangingCluster("123", "145")
    cluster.reach(ReplicaChangeStep.PREPARING)
    write = cluster.write("n1", b"k", b"v", needed=MAJORITY)
    cluster.advance()
    cluster.learn("n4", "n1")
    cluster.settle()
    assert cluster.wrote(write).on_disk == 2
    assert values(cluster, "n4") == [b"v"]


def test_a_write_without_a_quorum_of_the_new_replicas_is_refused_until_the_change_is_cancelled():
    cluster = ChangingCluster("123", "145")
    cluster.reach(ReplicaChangeStep.JOINT)
    cluster.crash("n4")
    cluster.crash("n5")
    error = cluster.answers[cluster.write("n1", b"k", b"v", needed=MAJORITY)].error
    assert isinstance(error, QuorumUnreachable) and "also needs 2 of n1 n4 n5" in str(error)
    cluster.cancel()
    cluster.learn()
    write = cluster.write("n1", b"k", b"v", needed=MAJORITY)
    cluster.settle()
    assert cluster.is_confirmed() and cluster.wrote(write).on_disk == 2


def test_a_quorum_above_the_present_replicas_holds_for_the_new_ones():
    cluster = ChangingCluster("1", "123")
    cluster.reach(ReplicaChangeStep.JOINT)
    write = cluster.write("n1", b"k", b"v", needed=3)
    deliver_among(cluster, "n1", "n2")
    assert write not in cluster.answers
    cluster.run(400)
    assert cluster.wrote(write)


def test_the_receipt_counts_the_copies_that_remain_after_the_change():
    cluster = ChangingCluster("12345", "123")
    cluster.reach(ReplicaChangeStep.JOINT)
    write = cluster.write("n1", b"k", b"v", needed=MAJORITY)
    deliver_among(cluster, "n1", "n2", "n5")
    assert cluster.wrote(write).on_disk == 2


@pytest.mark.detects("moving-reads-store-on-both")
def test_what_a_read_of_the_old_replicas_returned_is_found_on_the_new_ones():
    cluster = ChangingCluster("123", "345")
    cluster.reach(ReplicaChangeStep.COPYING)
    cluster.run(3_000)
    cluster.write("n1", b"k", b"v", needed=MAJORITY)
    deliver_among(cluster, "n1", "n2")
    lose_hints(cluster, "n1")
    assert cluster.settled_read("n1", b"k").values == [b"v"]
    cluster.reach(END)
    assert sum(values(cluster, name) == [b"v"] for name in cluster.after) >= 2


@pytest.mark.detects("open-reads-follow-the-step")
def test_an_open_read_begins_again_with_the_next_replicas_or_is_refused_by_one_that_leaves():
    cluster = ChangingCluster("123", "345")
    cluster.reach(ReplicaChangeStep.COPYING)
    cluster.run(3_000)
    staying, leaving = cluster.read("n3", b"k"), cluster.read("n1", b"k")
    cluster.drop()
    cluster.reach(ReplicaChangeStep.SWITCHING)
    deliver_among(cluster, "n3", "n4")
    assert isinstance(cluster.answers[staying], ReadDone)
    assert isinstance(cluster.answers[leaving].error, NotReady)


# ── catch-up ──


@pytest.mark.parametrize(("before", "after"), [("123", "234"), ("123", "3"), ("123", "45")])
@pytest.mark.detects("new-replicas-catch-up", "catch-up-compares-all", "staying-replicas-catch-up")
def test_the_new_replicas_get_writes_that_one_old_replica_alone_has(before, after):
    cluster = ChangingCluster(before, after)
    for name in cluster.before:
        cluster.write(name, name.encode(), b"v", needed=1)
        deliver_among(cluster, name)
        lose_hints(cluster, name)
    cluster.reach(END)
    assert sorted(cluster.tables[cluster.after[-1]].rows) == [b"n1", b"n2", b"n3"]


@pytest.mark.detects("copy-after-all-are-joint")
def test_the_copy_begins_when_no_coordinator_writes_to_the_old_replicas_alone():
    cluster = ChangingCluster("123", "234")
    cluster.reach(ReplicaChangeStep.PREPARING)
    cluster.advance()
    cluster.learn("n4")
    cluster.run(3_000)
    write = cluster.write("n1", b"k", b"v", needed=MAJORITY)
    deliver_among(cluster, "n1", "n2")
    assert cluster.wrote(write)
    lose_hints(cluster, "n1")
    cluster.learn()
    cluster.reach(END)
    assert values(cluster, "n4") == [b"v"]


def test_a_catch_up_waits_for_a_replica_that_is_down_until_it_is_declared_dead():
    cluster = ChangingCluster("123", "234")
    cluster.write("n1", b"k", b"v")
    deliver_among(cluster, "n1", "n3")
    cluster.reach(ReplicaChangeStep.COPYING)
    cluster.crash("n1")
    cluster.drop()
    cluster.run(2_000)
    assert (
        cluster.replicas["n4"].recovery.unfinished_work(cluster.replicas["n4"].state)
        == "waits for n1 to be up, or to be declared dead"
    )
    cluster.declare_dead("n1")
    cluster.learn()
    cluster.reach(END)
    assert values(cluster, "n4") == [b"v"]


@pytest.mark.parametrize("loses_disk", [False, True])
def test_the_remaining_replicas_compare_with_the_leaving_ones_if_one_of_them_is_dead(loses_disk):
    cluster = ChangingCluster("123", "145")
    cluster.write("n2", b"k", b"v")
    deliver_among(cluster, "n2", "n3")
    lose_hints(cluster, "n2")
    cluster.reach(ReplicaChangeStep.SWITCHING)
    assert not values(cluster, "n1")
    for name in ("n4", "n5"):
        cluster.crash(name)
        cluster.declare_dead(name)
    if loses_disk:
        cluster.wipe("n2")
        cluster.start("n2")
    cluster.reach(END)
    assert values(cluster, "n1") == [b"v"]


@pytest.mark.detects("catch-up-needs-whole-sources")
def test_a_replica_that_is_being_rebuilt_is_compared_again():
    cluster = ChangingCluster("123", "234")
    cluster.reach(ReplicaChangeStep.JOINT)
    cluster.advance()
    cluster.wipe("n3")
    cluster.known["n3"] = cluster.logged
    cluster.start("n3")
    cluster.learn()
    for _ in range(40):
        cluster.now += 100
        for name in cluster.alive:
            cluster.handle_event(name, TimePassed())
            cluster.sync(name)
        while cluster.in_flight:
            is_for_rebuild = cluster.in_flight[0][1] == "n3" and isinstance(cluster.in_flight[0][2], PageFetched)
            cluster.in_flight.pop(0) if is_for_rebuild else cluster.deliver()
    assert (
        cluster.replicas["n4"]
        .recovery.unfinished_work(cluster.replicas["n4"].state)
        .startswith("compares its records with n3")
    )
    cluster.reach(END)


def test_a_lost_disk_is_rebuilt_from_the_living_replicas_when_the_collector_is_dead():
    cluster = ChangingCluster("123", "234")
    cluster.write("n2", b"k", b"v")
    cluster.settle()
    cluster.crash("n1")
    cluster.wipe("n3")
    cluster.start("n3")
    cluster.declare_dead("n1")
    cluster.learn("n2", "n3")
    cluster.reach(END)
    assert values(cluster, "n3") == values(cluster, "n4") == [b"v"]


def test_the_only_replica_is_rebuilt_from_the_old_one_until_the_change_ends():
    cluster = ChangingCluster("1", "2")
    cluster.write("n1", b"k", b"v", needed=1)
    cluster.reach(ReplicaChangeStep.SWITCHING)
    cluster.wipe("n2")
    cluster.start("n2")
    cluster.reach(END)
    assert values(cluster, "n2") == [b"v"]


@pytest.mark.detects("operations-are-copied")
def test_a_new_replica_recognises_the_retry_of_a_write_that_was_replaced():
    cluster = ChangingCluster("1", "2", lww=True)
    cluster.write("n1", b"k", b"old", needed=1, sequence=1)
    cluster.write("n1", b"k", b"new", needed=1, sequence=2)
    cluster.settle()
    cluster.reach(END)
    lose_hints(cluster, "n2")
    cluster.write("n2", b"k", b"old", needed=1, sequence=1)
    assert values(cluster, "n2") == [b"new"]


@pytest.mark.detects("operations-after-records")
def test_a_new_replica_remembers_no_operation_whose_record_it_lacks():
    cluster = ChangingCluster("1", "2")
    cluster.write("n1", b"other", b"v", needed=1)
    cluster.reach(ReplicaChangeStep.COPYING)
    while "outcomes" not in cluster.replicas["n2"].recovery.unfinished_work(cluster.replicas["n2"].state):
        cluster.sync("n1")
        cluster.deliver() if cluster.in_flight else cluster.handle_event("n2", TimePassed())
        cluster.now += 10
    cluster.misses = "n2"
    cluster.write("n1", b"k", b"v", needed=1)
    cluster.run(100)
    assert cluster.is_confirmed()
    assert len(cluster.tables["n2"].operations) == len(cluster.tables["n2"].rows) == 1
    cluster.misses = None
    cluster.run(400)
    assert values(cluster, "n2") == [b"v"]


# ── tombstones ──


def delete(cluster, at):
    cluster.write(at, b"k", None, cluster.tables[at].known(b"k").context)
    cluster.settle()


@pytest.mark.detects("new-replicas-have-a-floor")
def test_a_new_replica_rejects_a_value_whose_tombstone_was_collected():
    cluster = ChangingCluster("123", "423", collect_after_ms=0)
    cluster.write("n2", b"k", b"v")
    late = next(message for _, _, message in cluster.in_flight if isinstance(message, Store))
    cluster.settle()
    delete(cluster, "n2")
    cluster.run(1_000)
    assert not cluster.tables["n2"].rows
    cluster.reach(END)
    cluster.handle_event("n4", Received("n2", late))
    assert not cluster.tables["n4"].rows


@pytest.mark.detects("no-collection-while-moving")
def test_no_tombstone_is_collected_during_a_change_and_the_next_collector_goes_on():
    cluster = ChangingCluster("123", "423", collect_after_ms=0)
    cluster.reach(ReplicaChangeStep.JOINT)
    cluster.write("n2", b"k", b"v")
    cluster.settle()
    delete(cluster, "n2")
    cluster.run(6_000)
    assert all(b"k" in table.rows for table in cluster.tables.values())
    cluster.reach(END)
    cluster.run(6_000)
    assert not any(cluster.tables[name].rows for name in cluster.after)


# ── random runs ──

CHANGES = [("123", "234"), ("123", "345"), ("123", "456"), ("1", "123"), ("123", "2"), ("1", "2"), ("12345", "135")]


@pytest.mark.parametrize("seed", heavy_after(5, range(14)))
def test_reads_find_what_was_acknowledged_or_read_before(seed):
    """Messages are lost and late, replicas restart, and each learns of a step at a time of its own."""
    rng, cluster = Random(seed), ChangingCluster(*CHANGES[seed % len(CHANGES)], seed=seed)
    known, required, writes, checked = set(), {}, {}, 0
    cluster.advance()
    while cluster.logged.is_changing or cluster.alive != [
        each for each in cluster.alive if each in cluster.logged.nodes
    ]:
        assert cluster.now < 60_000, {
            name: each.recovery.unfinished_work(each.state) for name, each in cluster.replicas.items()
        }
        name, draw = rng.choice(cluster.names), rng.random()
        replica = cluster.replicas.get(name)
        if draw < 0.55:
            if cluster.in_flight:
                position = rng.randrange(len(cluster.in_flight))
                cluster.in_flight.pop(position) if rng.random() < 0.15 else cluster.deliver(position)
        elif draw < 0.57 and (replica is not None or name not in cluster.known):
            cluster.learn(name)
        elif draw < 0.58 and cluster.logged.is_changing and cluster.is_confirmed():
            cancels = seed % 3 == 2 and cluster.logged.step == ReplicaChangeStep.COPYING
            cluster.cancel() if cancels else cluster.advance()
        elif replica is None:
            continue
        elif draw < 0.582 and cluster.logged.step != ReplicaChangeStep.COPYING:
            lose_hints(cluster, name)
        elif draw < 0.63 and len(cluster.in_flight) > 10:
            continue
        elif draw < 0.6 and replica.state.is_coordinator:
            key = b"%d" % (len(writes) // 3)
            request_id = cluster.write(name, key, b"v", needed=MAJORITY)
            writes[request_id] = (key, Dot(replica.state.actor, replica.state.counter))
        elif draw < 0.63 and replica.state.is_coordinator and writes:
            key, _ = rng.choice(list(writes.values())[-6:])
            required[cluster.read(name, key, MAJORITY)] = (key, {dot for each, dot in known if each == key})
        elif draw < 0.9:
            cluster.sync(name)
        elif len(cluster.in_flight) < 10:
            cluster.now += 20
            cluster.handle_event(name, TimePassed())
        for request_id, answer in cluster.answers.items():
            if isinstance(answer, WriteDone):
                known.add(writes[request_id])
            elif isinstance(answer, ReadDone):
                (key, dots), found = required[request_id], cluster.found(request_id)
                assert all(covers(found.context, dot) for dot in dots)
                checked += bool(dots)
                if len(cluster.before) > 1 and len(cluster.after) > 1:  # one replica answers from its memory
                    known.update((key, each.dot) for each in found.siblings)
        cluster.answers.clear()
    assert checked
    replicas = cluster.logged.replicas
    for key, dot in known:
        assert sum(covers(cluster.tables[name].known(key).context, dot) for name in replicas) > len(replicas) // 2
