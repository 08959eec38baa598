"""Changes of the replicas of a leaderless partition, on simulated nodes with the real client."""

import pytest
from msgspec import msgpack, structs

from chaos.mutations.rules import RULES
from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.encoding import encode
from kvstore.core.errors import InvalidRequest
from kvstore.faults import CopyDisk, Restart, RestoreDisk
from kvstore.node.step.cluster_requests import RestorePageRequest
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import log_range
from kvstore.storage.replica_metadata import delete_metadata, load_metadata, put_metadata
from kvstore.testing import SimCluster
from tests.support.node.leaderless_moves import Moving


def test_all_replicas_move_and_the_old_ones_are_deleted():
    with Moving(nodes=4, replicas=2) as moving:
        moving.db.put_many({f"k{n}": b"v" for n in range(50)})
        moving.move(*moving.spare)
        assert moving.replicas == moving.spare
        assert [moving.host(name) for name in moving.old] == [None, None]
        assert all(moving.values_on(name, "k49") == [b"v"] for name in moving.spare)
        assert moving.db.get("k7") == b"v"


def test_one_replica_becomes_three_and_one_again():
    with Moving(nodes=3, replicas=1) as moving:
        moving.db.put("a", b"1")
        moving.set_replicas(3)
        moving.db.put("b", b"2")
        assert sum(moving.values_on(name, "b") == [b"2"] for name in moving.cluster.nodes) >= 2
        moving.set_replicas(1)
        assert len(moving.replicas) == 1
        assert (moving.db.get("a"), moving.db.get("b")) == (b"1", b"2")


@pytest.mark.parametrize(("quorum", "why"), [(2, "at most 3 replicas"), (0, "keyspace alter moving -n 4")])
def test_more_replicas_than_the_quorums_cover_are_refused(quorum, why):
    with Moving(nodes=4, read_quorum=quorum, write_quorum=quorum) as moving:
        with pytest.raises(InvalidRequest, match=why):
            moving.begin(*moving.old, *moving.spare)
        assert moving.step is None


def test_the_advice_for_fixed_quorums_leads_to_more_replicas():
    with SimCluster(5, mode="leaderless", replicas=3, partitions=1, read_quorum=2, write_quorum=2) as cluster:
        db = cluster.client()
        with pytest.raises(InvalidRequest, match="keyspace alter default --read-quorum 0 --write-quorum 0"):
            db.cluster.set_replicas("default", 5)
        db.alter_keyspace("default", read_quorum=0, write_quorum=0)
        db.cluster.set_replicas("default", 5)
        db.cluster.commit()
        db.cluster.wait()
        info = db.describe_keyspace("default")
        assert (info.replicas, info.read_quorum, info.write_quorum) == (5, 3, 3)


def test_a_move_copies_each_row_about_once_also_across_a_restart():
    with Moving(nodes=4, leaderless={"exchange_keys_per_s": 1_000}, storage={"flush_interval_ms": 100}) as moving:
        moving.db.put_many({f"key-{n:08}": bytes(100) for n in range(4_000)})
        (new,) = moving.spare
        moving.begin(new, *moving.old[1:])
        moving.wait(lambda: moving.host(new) and moving.host(new).replica.state.copied_bytes)
        moving.cluster.sleep(1.3)
        assert moving.waits_for() == [f"{new}: copies the records of {moving.old[0]}"]
        copied = moving.host(new).replica.state.copied_bytes
        moving.cluster.kill(new)
        moving.cluster.start(new)
        moving.finish()
        state = moving.host(new).state
        least = sum(len(key) + len(state.record(key)) for key in (b"key-%08d" % n for n in range(4_000)))
        assert least / 4 < copied < least / 2, "the throttle lets 1,000 keys a second pass"
        assert least <= copied + moving.host(new).replica.state.copied_bytes <= 1.1 * least


def test_a_retried_increment_counts_once_after_the_move():
    with Moving(nodes=3, replicas=1, conflicts="crdt") as moving:
        sent = []
        machine = moving.simulator.machines[moving.old[0]]
        host = moving.host(machine.name)
        write = host.write
        host.write = lambda out, request_id, request, *rest: (
            sent.append(request),
            write(out, request_id, request, *rest),
        )
        for _ in range(3):
            moving.db.counter("hits").add(1)
        moving.move(moving.spare[0])
        moving.request(structs.replace(sent[0], expires_at=0, only_node=""))
        assert moving.db.counter("hits").value() == 3


@pytest.mark.detects("hints-before-the-replica")
def test_a_node_with_hints_returns_them_before_it_becomes_a_replica():
    with Moving(nodes=4, write_quorum=3, read_quorum=1, sloppy=True) as moving:
        (new,), away = moving.spare, moving.old[1]
        moving.cluster.kill(away)
        moving.cluster.sleep(2)
        moving.db.put("k", b"v")
        moving.begin(new, *moving.old[1:])
        moving.cluster.sleep(1)
        assert moving.host(new) is None and f"{away} is down" in moving.waits_for()
        moving.cluster.start(away)
        moving.finish()
        assert moving.node(new).replicas.hint_stores.budget.returned == 1
        assert moving.values_on(new, "k") == moving.values_on(away, "k") == [b"v"]


@pytest.mark.detects("replicas-wait-for-deleted-hints")
def test_a_new_replica_does_not_read_the_log_of_hints_whose_deletion_is_not_on_disk():
    with Moving(nodes=4, write_quorum=3, read_quorum=1, sloppy=True) as moving:
        (new,), away = moving.spare, moving.old[1]
        moving.cluster.kill(away)
        moving.cluster.sleep(2)
        moving.db.put("k", b"v")
        engine, rows, deletion = moving.simulator.machines[new].disk.engine, DiskBatch(), DiskBatch()
        put_metadata(rows, moving.partition_id, load_metadata(engine, moving.partition_id))
        for key, row in engine.scan(*log_range(moving.partition_id)):
            rows.put(key, row)
        moving.cluster.start(away)
        moving.wait(lambda: load_metadata(engine, moving.partition_id) is None)
        engine.commit(rows)  # as if their deletion were still on its way to the disk
        moving.begin(new, *moving.old[1:])
        moving.cluster.sleep(1)
        assert moving.host(new) is None
        entry_log.reset(deletion, moving.partition_id)
        delete_metadata(deletion, moving.partition_id)
        engine.commit(deletion)
        moving.finish()
        assert moving.values_on(new, "k") == [b"v"]


@pytest.mark.detects("hints-outlive-their-owner")
def test_hints_for_a_replica_that_has_left_go_to_the_present_ones():
    with Moving(write_quorum=3, read_quorum=1, sloppy=True) as moving:
        leaving = moving.old[1]
        moving.cluster.kill(leaving)
        moving.cluster.sleep(2)
        moving.db.put("k", b"v")
        (holder,) = (name for name in moving.spare if moving.node(name).replicas.hint_stores.hints())
        moving.cluster.kill(holder)
        moving.cluster.start(leaving)
        moving.move(*(name for name in moving.cluster.nodes if name not in (leaving, holder)))
        moving.cluster.start(holder)
        stores = moving.node(holder).replicas.hint_stores
        moving.wait(lambda: stores.budget.returned == 3 and not stores.hints())


def test_a_cancelled_change_waits_for_no_new_replica_and_leaves_no_rows():
    with Moving(nodes=4) as moving:
        (new,) = moving.spare
        moving.db.put("k", b"v")
        moving.begin(new, *moving.old[1:])
        moving.wait(lambda: moving.step == "copying")
        moving.cluster.kill(new)
        moving.cancel()
        moving.finish()
        assert (moving.replicas, moving.db.get("k")) == (moving.old, b"v")
        moving.cluster.start(new)
        moving.wait(lambda: load_metadata(moving.simulator.machines[new].disk.engine, moving.partition_id) is None)


@pytest.mark.detects("old-rings-are-not-used")
def test_a_replica_on_an_older_disk_takes_no_part_until_it_has_the_present_metadata():
    with Moving(replicas=1) as moving:
        (first,), cluster = moving.old, moving.cluster
        moving.db.put("k", b"v")
        cluster.sleep(6)
        cluster.inject(CopyDisk(first))
        moving.set_replicas(3)
        cluster.inject(RestoreDisk(first))
        cluster.inject(Restart((first,)))
        moving.wait(
            lambda: moving.node(first) and moving.host(first) and moving.host(first).replica.state.is_recovering
        )
        moving.wait(lambda: not moving.host(first).replica.state.is_recovering)
        assert moving.values_on(first, "k") == [b"v"]


def test_a_session_finds_its_writes_at_every_step():
    with Moving(read_quorum=1, write_quorum=1) as moving, moving.db.session() as session:
        moving.begin(moving.old[2], *moving.spare)
        count = 0
        while moving.step is not None:
            count += 1
            session.put("k", b"%d" % count)
            moving.cluster.sleep(0.02)
            assert session.get("k") == b"%d" % count
        assert count > 10


def test_a_dead_node_is_replaced_and_tombstones_are_collected_again():
    with Moving(nodes=4, leaderless={"collect_after_ms": 0}) as moving:
        moving.db.put_many({"kept": b"v", "deleted": b"v"})
        moving.cluster.kill(moving.old[0])
        moving.cluster.sleep(2)
        moving.db.delete("deleted")
        moving.client.cluster.replace(moving.old[0], moving.spare[0])
        moving.client.cluster.commit()
        moving.client.cluster.wait(timeout=60)
        assert sorted(moving.replicas) == sorted(moving.old[1:] + moving.spare)
        assert moving.values_on(moving.spare[0], "kept") == [b"v"]
        moving.wait(lambda: not any(moving.host(name).state.record(b"deleted") for name in moving.replicas))


@pytest.mark.parametrize("step", ["copying", "switching"])
@pytest.mark.detects("dead-replicas-replace-none")
def test_the_old_replica_stays_if_the_only_new_one_is_declared_dead(step):
    with Moving(nodes=4, replicas=1) as moving:
        moving.db.put("k", b"v")
        moving.begin(moving.spare[0])
        moving.wait(lambda: moving.step == step)
        moving.cluster.kill(moving.spare[0])
        moving.cluster.sleep(2)
        moving.client.cluster.leave(moving.spare[0])
        moving.client.cluster.commit(force=True)
        moving.client.cluster.wait(timeout=60)
        assert moving.db.get("k") == b"v"


@pytest.mark.detects("lost-copies-are-replaced", "confirmations-know-the-dead")
def test_a_write_that_only_a_leaving_replica_has_survives_the_death_of_the_new_one_in_the_last_step():
    with Moving(nodes=4, replicas=2, write_quorum=1, leaderless={"exchange_interval_ms": 3_600_000}) as moving:
        (stays, leaves), new = moving.old, moving.spare[-1]
        record = encode(Versions({7: 1}, (Sibling(7, 1, 1, b"v"),)))  # written without a hint for the other replica
        moving.request(RestorePageRequest(moving.partition_id, leaves, msgpack.encode([(b"k", record)]), b""))
        moving.begin(stays, new)
        moving.wait(lambda: moving.step == "retiring")
        moving.cluster.kill(new)
        moving.cluster.sleep(2)
        assert moving.waits_for() == [f"{new} is down"] and not moving.values_on(stays, "k")
        moving.client.cluster.leave(new)
        moving.client.cluster.commit(force=True)
        moving.client.cluster.wait(timeout=60)
        assert moving.db.get("k") == b"v"


@pytest.mark.detects("rounds-are-not-reused")
def test_a_hint_from_before_a_move_does_not_restore_a_deleted_value():
    """The mutated collector asks only the present fallback nodes, so the tombstone goes."""
    with RULES["all-members-vote-on-tombstones"].broken(), Moving(5, 2, sloppy=True, conflicts="lww") as moving:
        cluster, db = moving.cluster, moving.db
        if moving.old != ["n1", "n2"]:
            moving.move("n1", "n2")
        db.put("other", b"v")
        db.delete("other")
        cluster.kill("n2")
        cluster.sleep(5)
        assert "n2 is down" in str(db.why_not_gc("other"))  # n1 votes in a round that fails
        cluster.sleep(0.1)
        db.put("k", b"old")
        assert moving.node("n3").replicas.hint_stores.hints() == {"n2": 1}
        cluster.kill("n3")
        cluster.start("n2")
        moving.move("n4", "n5")  # n1 and n2 are the fallback nodes now
        db.delete("k")
        db.why_not_gc("k")
        moving.wait(lambda: not moving.host("n5").state.record(b"k"))
        cluster.start("n3")
        moving.wait(lambda: not moving.node("n3").replicas.hint_stores.hints())
        assert db.get("k", read="all") is None


@pytest.mark.detects("lost-rounds-are-skipped")
def test_a_collector_that_lost_its_disk_does_not_repeat_the_number_of_a_round():
    with Moving(3, 2, sloppy=True) as moving:
        cluster, (collector, other) = moving.cluster, moving.old
        moving.db.put("k", b"v")
        moving.db.delete("k")
        cluster.kill(other)
        cluster.sleep(5)
        assert f"{other} is down" in str(moving.db.why_not_gc("k"))  # hints may have this round as their GC epoch
        lost_round = moving.host(collector).replica.state.gc_epochs.voted
        cluster.start(other)
        cluster.kill(collector)
        cluster.wipe(collector)
        cluster.start(collector)
        moving.wait(lambda: not moving.host(collector).replica.state.is_recovering)
        assert moving.host(collector).replica.state.gc_epochs.voted >= lost_round
