"""Whole nodes rebuild the replicas of one that stays down, and keep every acknowledged write when it returns."""

import asyncio
from contextlib import suppress
from itertools import count, takewhile
from random import Random

import pytest

from chaos.simulation.run import run_seed
from kvstore.client.status.cluster_view import combine_reports
from kvstore.core.errors import KvError, QuorumUnreachable
from kvstore.faults import Partition, SlowDisk
from kvstore.node.feeds import feed_delivery
from kvstore.node.metadata import rebuild
from kvstore.partitioning.hand_over import Stage
from kvstore.testing import SimCluster

AFTER_S = 5
SETTINGS = {"replacement": {"after_s": AFTER_S}, "leaderless": {"collect_after_ms": 1_000}}
MODES = ["leader", "leaderless", "multileader"]
CAUSAL_MODES = MODES[1:]


def one_partition(nodes, mode, **options):
    return SimCluster(nodes, settings=SETTINGS, mode=mode, replicas=3, partitions=1, **options)


def view_of(db):
    status = db.status()
    return combine_reports(status.nodes, status.healthy)


def member(db, name):
    return next(each for each in db.cluster.plan().members if each.node == name)


def replicas_of(db):
    return [each.id for each in db.where("key").replicas]


def wait_for(cluster, condition, seconds=60):
    for _ in range(seconds * 10):
        if condition():
            return
        cluster.sleep(0.1)
    pytest.fail("the condition did not come true")


def await_rebuild(cluster, db, victim):
    cluster.sleep(AFTER_S + 3)
    wait_for(cluster, lambda: db.cluster.plan().is_settled and not member(db, victim).replicas)


def cut_off_with_unsent_write(cluster, key="key"):
    """Return the node that alone has a write, a client beside it, and one beside the others."""
    victim, other, _ = replicas_of(cluster.client())
    lonely = cluster.client(near=victim, timeout=2)
    db = cluster.client(near=other)
    db.put("first", b"value")
    lonely.get("first")
    cluster.partition([victim])
    cluster.sleep(3)
    lonely.put(key, b"unsent", write=1)
    return victim, lonely, db


def test_by_default_the_status_counts_down_from_ten_minutes():
    with SimCluster(4) as cluster:
        db = cluster.client()
        cluster.kill("n3")
        cluster.sleep(10)
        (outage,) = view_of(db).outages
        assert 10_000 <= outage.down_ms < 13_000
        assert 585 <= outage.due_in_s <= 595
        assert outage.outlook.startswith("Unless it returns, its replicas will be rebuilt on other nodes in")
        assert outage.command == "kvstore cluster leave n3 --force"


def test_without_a_spare_node_the_status_says_what_to_do():
    with SimCluster(3, settings=SETTINGS) as cluster:
        db = cluster.client()
        cluster.kill("n3")
        cluster.sleep(AFTER_S + 5)
        view = view_of(db)
        (outage,) = view.outages
        assert outage.due_in_s is None
        assert outage.obstacle.endswith("no other node is up that could take a replica; add one")
        assert outage.command == "kvstore cluster replace n3 NEW"
        assert not any(node.is_cut_off for node in view.nodes)


@pytest.mark.parametrize("mode", MODES)
def test_two_of_five_nodes_are_lost_one_after_the_other(mode):
    with one_partition(5, mode) as cluster:
        db = cluster.client()
        db.put("key", b"value")
        for victim in replicas_of(db)[:2]:
            cluster.kill(victim)
            await_rebuild(cluster, db, victim)
            assert member(db, victim).state == "up"
        cluster.sleep(1)
        assert {each.outlook for each in view_of(db).outages} == {"Its replicas have been rebuilt on other nodes."}

        cluster.kill(replicas_of(db)[2])
        assert db.get("key") == b"value"
        db.put("key", b"later")


def test_a_drained_node_keeps_its_replicas_until_its_maintenance_ends():
    with one_partition(4, "leader") as cluster:
        db = cluster.client()
        victim = replicas_of(db)[0]
        cluster.kill(victim)
        db.cluster.drain(victim)
        cluster.sleep(3 * AFTER_S)
        assert member(db, victim).replicas
        assert "drained for maintenance" in view_of(db).outages[0].outlook

        db.cluster.undrain(victim)
        await_rebuild(cluster, db, victim)


@pytest.mark.detects("maintenance-blocks-no-rebuild")
@pytest.mark.parametrize(("mode", "is_drained"), [("multileader", True), ("leaderless", True), ("multileader", False)])
def test_a_node_that_keeps_its_replica_does_not_hold_up_the_rebuild_of_another(mode, is_drained):
    """There is one spare node, so an undrained second node keeps its replica, too."""
    with SimCluster(6, settings=SETTINGS, mode=mode, replicas=5, partitions=1) as cluster:
        before = replicas_of(cluster.client())
        stopped = sorted(before)[-2:]  # the metadata group keeps its majority
        db = cluster.client(near=next(node for node in before if node not in stopped))
        db.put("key", b"value")
        if is_drained:
            db.cluster.drain(stopped[0])
        for node in stopped:
            cluster.kill(node)

        wait_for(cluster, lambda: set(replicas_of(db)) != set(before))
        (kept,) = set(stopped).intersection(replicas_of(db))
        assert kept == stopped[0] or not is_drained

        db.put("later", b"value")
        cluster.start(kept)
        wait_for(cluster, lambda: cluster.client(near=kept).get("later", read=1) == b"value")


@pytest.mark.detects("waiting-deliveries-block-no-others")
def test_a_maintenance_hides_no_write_of_a_node_that_returns(monkeypatch):
    monkeypatch.setattr(rebuild, "DELIVERIES_MAX", 1)
    with SimCluster(5, settings=SETTINGS, mode="multileader", replicas=3, partitions=8) as cluster:
        site, db = cluster.client(near="n1"), cluster.client(near="n2")
        db.cluster.set_balancing(False)
        keys = [key for key in map(str, range(40)) if any(each.id == "n1" for each in site.where(key).replicas)]
        cluster.partition(["n1"])
        cluster.sleep(3)
        site.put_many(dict.fromkeys(keys, b"unsent"))
        await_rebuild(cluster, db, "n1")

        db.cluster.drain("n5")
        cluster.stop("n5")
        db.cluster.pause()  # so that no delivery continues without n5
        cluster.heal()
        wait_for(cluster, lambda: db.get_many(keys) == dict.fromkeys(keys, b"unsent"))

        # The deliveries end without the stopped node, which gets the writes from its peers when it is back.
        db.cluster.resume()
        wait_for(cluster, lambda: not db.cluster.plan().moves)
        cluster.start("n5")
        wait_for(cluster, lambda: db.status().healthy)
        assert cluster.client(near="n5").get_many(keys) == dict.fromkeys(keys, b"unsent")


@pytest.mark.detects("former-replicas-are-kept")
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_a_node_that_returns_delivers_its_writes(mode, restarts):
    with one_partition(4, mode) as cluster:
        victim, lonely, db = cut_off_with_unsent_write(cluster)
        await_rebuild(cluster, db, victim)
        lonely.put("after the rebuild", b"unsent", write=1)
        assert db.get("key") is None

        if restarts:
            cluster.kill(victim)
        cluster.heal()
        if restarts:
            cluster.start(victim)
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        cluster.kill(victim)
        assert db.get_many(["key", "after the rebuild"]) == {"key": b"unsent", "after the rebuild": b"unsent"}


@pytest.mark.detects("health-awaits-deliveries")
@pytest.mark.parametrize("waits_for", ["health", "agreement"])
@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_a_cluster_is_healthy_and_settled_only_after_the_delivery(mode, waits_for):
    with one_partition(4, mode) as cluster:
        victim, _, db = cut_off_with_unsent_write(cluster)
        await_rebuild(cluster, db, victim)
        cluster.heal()
        if waits_for == "health":
            wait_for(cluster, lambda: db.status().healthy)
        else:
            db.settle()
        cluster.kill(victim)
        assert db.get("key") == b"unsent"


@pytest.mark.detects("deliveries-compare-records")
def test_a_leaderless_delivery_reaches_every_replica():
    with one_partition(4, "leaderless") as cluster:
        victim, _, db = cut_off_with_unsent_write(cluster)
        db.cluster.set_balancing(False)
        await_rebuild(cluster, db, victim)
        cluster.heal()
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        for node in replicas_of(db):
            assert cluster.client(near=node).get("key", read=1) == b"unsent"


@pytest.mark.detects("deliveries-await-the-journal")
def test_a_former_replica_delivers_the_entries_that_only_the_journal_has():
    """In this seed, a node that was cut off closes its replica and opens it again without a row write in between."""
    assert not run_seed(91470005, 20, mode="multileader").check


def read_events(cluster, db):
    """Return the values that the consumer group gets within some seconds. That of a delete is None."""
    until = cluster.now + 5
    with db.watch(group="ledger", progress=0.5) as events:
        return [event.value for event in takewhile(lambda _: cluster.now < until, events) if event.key]


def write_in_isolation(cluster, db, values):
    """Overwrite one key on a replica that is cut off, and return its node after the rebuild."""
    victim, lonely, _ = cut_off_with_unsent_write(cluster, "other")
    version = None
    for value in values:
        version = lonely.put("key", value, context=version, write=1)
    await_rebuild(cluster, db, victim)
    return victim


@pytest.mark.detects("deliveries-include-the-feed")
@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_a_group_gets_every_event_of_a_node_that_returns(mode):
    values = [b"placed", b"paid", b"shipped"]
    with one_partition(4, mode) as cluster:
        db = cluster.client(near=replicas_of(cluster.client())[1])
        db.cluster.set_balancing(False)
        read_events(cluster, db)
        write_in_isolation(cluster, db, values)
        assert set(read_events(cluster, db)) == {b"value"}

        cluster.heal()
        db.settle()
        for node in replicas_of(db):  # each replays its log, which now has the earlier writes behind the last one
            cluster.kill(node)
            cluster.start(node)
            assert cluster.client(near=node).get("key", read=1) == b"shipped"

        events = [each for each in read_events(cluster, db) if each != b"unsent"]
        assert set(events) == set(values)
        assert events[-1] == b"shipped"


@pytest.mark.detects("delivered-feeds-are-not-trimmed")
def test_a_returning_node_delivers_events_that_are_older_than_the_retention(monkeypatch):
    values = [bytes([number]) * 4_000 for number in range(40)]
    settings = SETTINGS | {"leaderless": {"log_bytes_max": 4_096}, "storage": {"flush_interval_ms": 100}}
    retention = {"feed_retention": "5s", "feed_bytes_max": 1_000_000}
    with SimCluster(4, settings=settings, mode="leaderless", partitions=1, **retention) as cluster:
        db = cluster.client(near=replicas_of(cluster.client())[1])
        db.cluster.set_balancing(False)
        write_in_isolation(cluster, db, values)

        monkeypatch.setattr(feed_delivery, "PAGES_AT_ONCE", 0)  # a large feed takes this long
        cluster.heal()
        cluster.sleep(8)
        with db.watch(progress=0.5) as events:
            next(events)
            monkeypatch.setattr(feed_delivery, "PAGES_AT_ONCE", 1)
            until = cluster.now + 3
            assert {event.value for event in takewhile(lambda _: cluster.now < until, events)} >= set(values)


@pytest.mark.detects("missed-changes-keep-tombstones")
@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_a_delivered_write_does_not_undo_a_later_delete(mode):
    with one_partition(4, mode, conflicts="lww") as cluster:
        victim, _, db = cut_off_with_unsent_write(cluster)
        await_rebuild(cluster, db, victim)
        db.put("key", b"later")
        db.delete("key")
        cluster.sleep(5)

        cluster.heal()
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        assert db.get("key") is None


@pytest.mark.detects("missed-changes-end-quorums")
def test_a_node_that_has_missed_its_rebuild_forms_no_quorum_with_a_replica():
    with one_partition(4, "leaderless") as cluster:
        victim, lonely, db = cut_off_with_unsent_write(cluster)
        staying = replicas_of(db)[1:]
        await_rebuild(cluster, db, victim)

        # It reaches one replica again, but not the leader of the metadata group.
        neighbour = next(node for node in staying if node != cluster._cluster.leader_of(0))
        cluster.heal()
        cut = [node for node in cluster.nodes if node not in (victim, neighbour)]
        links = [link for node in cut for link in ((victim, node), (node, victim))]
        cluster.inject(Partition("bridge", tuple(links)))
        cluster.pause_repair()
        cluster.sleep(2)
        acknowledged = False
        with suppress(KvError):
            lonely.put("quorum", b"value")
            acknowledged = True

        cluster.kill(neighbour, victim)
        assert not acknowledged or db.get("quorum") == b"value"


def test_a_node_that_is_cut_off_and_answers_reads_alone_misses_no_acknowledged_write():
    with one_partition(4, "leaderless", read_quorum=1, write_quorum=3) as cluster:
        victim, other, _ = replicas_of(cluster.client())
        lonely = cluster.client(near=victim, timeout=2)
        db = cluster.client(near=other, timeout=2)
        db.put("key", b"old")
        assert lonely.get("key") == b"old"
        cluster.partition([victim])
        cluster.sleep(AFTER_S + 20)

        latest = b"old"
        with suppress(KvError):
            db.put("key", b"new", replace=True)
            latest = b"new"
        assert lonely.get("key") == latest


@pytest.mark.detects("replaced-nodes-count-for-all")
@pytest.mark.parametrize("mode", CAUSAL_MODES)
@pytest.mark.parametrize("end", ["returned", "removed"])
def test_a_write_to_all_is_refused_while_a_replaced_node_may_answer_reads(mode, end):
    with one_partition(4, mode) as cluster:
        victim, lonely, db = cut_off_with_unsent_write(cluster)
        await_rebuild(cluster, db, victim)

        for quorum in ("all", 3):
            with pytest.raises(QuorumUnreachable, match=f"kvstore cluster leave {victim} --force"):
                db.put("everywhere", b"value", write=quorum, timeout=1)
        assert lonely.get("everywhere", read=1) is None
        assert db.get("everywhere") is None
        db.put("majority", b"value", write=2)

        if end == "returned":
            cluster.heal()
        else:
            cluster.kill(victim)
            db.cluster.leave(victim)
            db.cluster.commit(force=True)
        db.put("everywhere", b"value", write="all", timeout=30)


@pytest.mark.detects("reads-of-all-await-deliveries")
def test_a_read_of_all_is_refused_until_a_replaced_node_has_delivered_its_writes():
    with one_partition(4, "leaderless") as cluster:
        victim, _, db = cut_off_with_unsent_write(cluster)
        await_rebuild(cluster, db, victim)

        complete = db.with_options(read="all", timeout=1)
        with pytest.raises(QuorumUnreachable, match=f"also needs {victim}"):
            complete.get("key")
        with pytest.raises(QuorumUnreachable, match=f"also needs {victim}"):
            list(complete.scan())
        db.put("sloppy", b"value", write="all", sloppy=True)

        # A slow disk prolongs the delivery, during which the node already knows that it was replaced.
        cluster.inject(SlowDisk(victim, 300_000, 300_000))
        cluster.heal()
        for _ in range(200):
            with suppress(KvError):
                assert complete.get("key", timeout=0.1) == b"unsent"
            cluster.sleep(0.05)
        assert complete.get("key", timeout=30) == b"unsent"


@pytest.mark.detects("replaced-nodes-count-together")
def test_two_replaced_nodes_that_answer_a_read_together_miss_no_write_to_four_of_five():
    with SimCluster(7, settings=SETTINGS, mode="leaderless", replicas=5, partitions=1) as cluster:
        first, second, other, *_ = replicas_of(cluster.client())
        db = cluster.client(near=other)
        db.put("key", b"old")
        cluster.partition([first, second])
        await_rebuild(cluster, db, first)
        await_rebuild(cluster, db, second)

        with pytest.raises(QuorumUnreachable, match="a quorum of 4 also needs"):
            db.put("key", b"new", write=4, timeout=1)
        db.put("key", b"new", write=3)


@pytest.mark.detects("lost-disks-wait-for-nodes-that-are-away")
@pytest.mark.parametrize(("mode", "lost_disks"), [("leaderless", 1), ("multileader", 2)])
def test_lost_disks_are_not_filled_without_the_node_that_has_the_last_copy(mode, lost_disks):
    with one_partition(7, mode) as cluster:
        db = cluster.client(timeout=3)
        victim, *others = replicas_of(db)
        cluster.pause_repair()
        for node in others[lost_disks:]:
            cluster.kill(node)
        db.put("key", b"value", write=1 + lost_disks)
        cluster.kill(victim)
        for node in others[lost_disks:]:
            cluster.start(node)
        cluster.kill(*others[:lost_disks])
        for node in others[:lost_disks]:
            cluster.wipe(node)
            cluster.start(node, wait=False)
        cluster.resume_repair()
        cluster.sleep(AFTER_S + 10)
        with pytest.raises(KvError):
            db.get("key")

        cluster.start(victim)
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        assert db.get("key") == b"value"


@pytest.mark.detects("deliveries-readmit-replicas")
@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_a_delivery_ends_although_a_lost_disk_waits_for_a_node_that_it_ignores(mode):
    with one_partition(7, mode) as cluster:
        db = cluster.client(near=replicas_of(cluster.client())[1])
        db.cluster.set_balancing(False)
        read_events(cluster, db)
        write_in_isolation(cluster, db, [b"placed", b"paid"])
        _, absent, wiped = replicas_of(db)
        db.put("later", b"value")

        cluster.kill(absent, wiped)
        cluster.wipe(wiped)
        cluster.start(wiped, wait=False)
        cluster.heal()
        cluster.sleep(AFTER_S + 10)

        cluster.start(absent)
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        assert db.get_many(["key", "later"]) == {"key": b"paid", "later": b"value"}
        assert {b"placed", b"paid"} <= set(read_events(cluster, db))


@pytest.mark.detects("moves-end-before-lost-disks")
def test_a_move_ends_although_a_lost_disk_waits_for_a_node_that_it_ignores():
    with one_partition(7, "leaderless") as cluster:
        db = cluster.client()
        db.cluster.set_balancing(False)
        db.put("key", b"value")
        leaving, absent, wiped = replicas_of(db)
        arriving = next(node for node in cluster.nodes if node not in replicas_of(db))
        db.cluster.move(db.where("key").group, [arriving, absent, wiped])
        cluster.kill(absent)
        wait_for(cluster, lambda: leaving not in replicas_of(db))

        cluster.kill(wiped)
        cluster.wipe(wiped)
        cluster.start(wiped, wait=False)
        cluster.start(absent)
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        assert db.get("key") == b"value"


@pytest.mark.parametrize("mode", MODES)
def test_a_node_that_returns_gets_a_share_again(mode):
    with SimCluster(4, settings=SETTINGS, mode=mode, replicas=3, partitions=4) as cluster:
        db = cluster.client()
        rows = {f"key:{number}": b"value" for number in range(20)}
        db.put_many(rows)
        cluster.kill("n2")
        await_rebuild(cluster, db, "n2")
        db.create_keyspace("later", mode=mode, replicas=3, partitions=4)
        assert not member(db, "n2").replicas

        cluster.start("n2")
        cluster.sleep(2)
        db.cluster.wait(timeout=120)
        assert member(db, "n2").replicas
        assert db.get_many(rows) == rows
        assert db.status().healthy


def test_a_drop_needs_force_while_a_former_replica_may_accept_writes():
    with one_partition(4, "multileader") as cluster:
        victim, _, db = cut_off_with_unsent_write(cluster)
        await_rebuild(cluster, db, victim)
        with pytest.raises(KvError, match=f"no answer from {victim}"):
            db.drop_keyspace("default")


@pytest.mark.parametrize("mode", CAUSAL_MODES)
@pytest.mark.parametrize("end", ["wiped", "removed", "dropped"])
def test_no_delivery_is_awaited_that_cannot_come(mode, end):
    with SimCluster(4, settings=SETTINGS) as cluster:
        db = cluster.client()
        db.create_keyspace("notes", mode=mode, replicas=3, partitions=1)
        victim = replicas_of(db.keyspace("notes"))[0]
        cluster.kill(victim)
        await_rebuild(cluster, db, victim)

        if end == "removed":
            db.cluster.leave(victim)
            db.cluster.commit(force=True)
        else:
            if end == "wiped":
                cluster.wipe(victim)
            else:
                db.drop_keyspace("notes", force=True)
            cluster.start(victim)
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        assert member(db, victim).state == ("gone" if end == "removed" else "up")
        assert db.status().healthy


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    "role", ["leaving", *(pytest.param(each, marks=pytest.mark.heavy) for each in ("staying", "arriving"))]
)
def test_a_node_that_is_lost_during_a_move_does_not_block_it(mode, role):
    with one_partition(6, mode) as cluster:
        db = cluster.client()
        group = db.write("key", b"value", **({} if mode == "leader" else {"write": "all"})).receipt.group
        leaving, *staying = replicas_of(db)
        [arriving] = {node for node in cluster.nodes if cluster.zone_of(node) == cluster.zone_of(leaving)} - {leaving}
        db.cluster.move(group, [*staying, arriving])
        victim = {"leaving": leaving, "staying": staying[0], "arriving": arriving}[role]
        cluster.kill(victim)
        db.put("later", b"value")
        await_rebuild(cluster, db, victim)

        cluster.start(victim)
        cluster.sleep(2)
        db.cluster.wait(timeout=60)
        assert db.get_many(["key", "later"]) == {"key": b"value", "later": b"value"}


@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_a_node_that_is_lost_in_the_last_stage_of_a_hand_over_does_not_block_it(is_rebuilt):
    with SimCluster(3, settings=SETTINGS, partitions=4) as cluster:
        db = cluster.client()
        rows = {f"key:{number}": b"value" for number in range(20)}
        db.put_many(rows)
        cluster.add_node()
        simulator = cluster._cluster

        def metadata():
            return simulator.machines[simulator.leader_of(0)].node.replicas.metadata

        def is_adopting():
            return metadata().hand_over is not None and metadata().hand_over.stage == Stage.ADOPTING

        assert any(simulator.run_for(1_000_000, is_adopting) for _ in range(100))
        victim = next(node for node in metadata().hand_over.replicas if node != simulator.leader_of(0))
        cluster.kill(victim)
        if is_rebuilt:
            await_rebuild(cluster, db, victim)
        else:
            wait_for(cluster, lambda: not is_adopting())

        cluster.start(victim)
        cluster.sleep(2)
        db.cluster.wait(timeout=120)
        cluster.settle()
        assert db.get_many(rows) == rows
        assert db.status().healthy


@pytest.mark.parametrize("victim", ["n1", "n2", "n3"])
def test_a_node_that_only_the_client_reaches_is_cut_off(victim):
    with SimCluster(3) as cluster:
        db = cluster.client()
        cluster.partition([victim])
        cluster.sleep(3)
        assert [node.id for node in view_of(db).nodes if node.is_cut_off] == [victim]


async def write_until(done, space, prefix, acknowledged, **options):
    for number in count():
        with suppress(KvError):
            await space.put(f"{prefix}:{number}", b"value", **options)
            acknowledged.append(f"{prefix}:{number}")
        if done.done():
            return
        await asyncio.sleep(0.2)


async def outage_with_faults(cluster, rng, victim):
    """The victim returns about when it is due, or later. Another node may fail meanwhile, perhaps the leader."""
    await asyncio.sleep(1)
    if rng.random() < 0.7:
        cluster.partition([victim])
    else:
        cluster.kill(victim)
    if rng.random() < 0.5:
        await asyncio.sleep(rng.uniform(2, AFTER_S + 2))
        others = [name for name in cluster.nodes if name != victim]
        leader = cluster._cluster.leader_of(0)
        second = leader if leader in others else rng.choice(others)
        cluster.kill(second)
        await asyncio.sleep(rng.uniform(0.1, 2))
        cluster.start(second)
    await asyncio.sleep(AFTER_S + rng.choice([rng.uniform(0, 0.3), rng.uniform(1, 4), 8]))
    cluster.heal()
    if cluster.state(victim) == "killed":
        cluster.start(victim)
    await asyncio.sleep(3)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(12))
def test_no_write_is_lost_whenever_the_node_returns(seed):
    rng = Random(seed)
    with SimCluster(rng.choice([4, 5]), seed=seed, settings=SETTINGS) as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("carts", mode="leaderless", partitions=2, sloppy=rng.random() < 0.5)
        db.create_keyspace("notes", mode="multileader", partitions=2, replicas=3)
        acknowledged = {"default": [], "carts": [], "notes": []}
        victim, other = rng.sample(cluster.nodes, 2)

        async def run():
            faults = asyncio.ensure_future(outage_with_faults(cluster, rng, victim))
            writers = []
            for side in (victim, other):
                client = cluster.async_client(near=side, timeout=1)
                for name, keys in acknowledged.items():
                    options = {} if name == "default" else {"write": 1}
                    writers.append(write_until(faults, client.keyspace(name), side, keys, **options))
            await asyncio.gather(faults, *writers)

        cluster.run(run())
        db.cluster.wait(timeout=120)
        cluster.sleep(3)
        for name, keys in acknowledged.items():
            assert keys
            assert db.keyspace(name).get_many(keys) == dict.fromkeys(keys, b"value"), name
        assert {each.state for each in db.cluster.plan().members} == {"up"}
        assert db.status().healthy


async def overlapping_outages(cluster, rng):
    """Nodes fail and return during the rebuilds and deliveries of others. At most two are down at a time."""
    down = []
    for _ in range(8):
        if len(down) == 2 or (down and rng.random() < 0.5):
            cluster.start(down.pop(rng.randrange(len(down))), wait=False)
            await asyncio.sleep(rng.uniform(0.3, 3))
        else:
            down.append(rng.choice([name for name in cluster.nodes if name not in down]))
            cluster.kill(down[-1])
            await asyncio.sleep(AFTER_S + rng.uniform(0, 4))
    for name in down:
        cluster.start(name, wait=False)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(6))
def test_overlapping_outages_lose_no_write_and_end_in_a_healthy_cluster(seed):
    rng = Random(seed)
    with SimCluster(rng.choice([5, 6]), seed=seed, settings=SETTINGS, partitions=2) as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("carts", mode="leaderless", partitions=2, replicas=rng.choice([3, 5]))
        db.create_keyspace("notes", mode="multileader", partitions=2, replicas=rng.choice([2, 3]), write_quorum=1)
        acknowledged = {"default": [], "carts": [], "notes": []}

        async def run():
            faults = asyncio.ensure_future(overlapping_outages(cluster, rng))
            client = cluster.async_client(timeout=1)
            writers = [write_until(faults, client.keyspace(name), name, keys) for name, keys in acknowledged.items()]
            await asyncio.gather(faults, *writers)

        cluster.run(run())
        cluster.sleep(3)
        db.cluster.wait(timeout=120)
        cluster.settle()
        for name, keys in acknowledged.items():
            assert keys
            assert db.keyspace(name).get_many(keys) == dict.fromkeys(keys, b"value"), name
        assert db.status().healthy
