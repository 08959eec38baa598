"""A multi-leader write waits for a second disk while a near replica is in contact, or says that it has not."""

import asyncio
from random import Random

import pytest

from kvstore.errors import DeadlineExceeded
from kvstore.faults import FullDisk, NetworkFaults, Partition, RoomyDisk, SlowDisk, Weather
from kvstore.node.replicas import write_gathering
from kvstore.node.step.requests import CreateKeyspaceRequest
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.nodes import NodeInfo
from kvstore.planning.ring_plan import default_replicas, plan_replica_lists
from kvstore.replication.multileader.inbox import Inbox
from kvstore.replication.multileader.second_copy import SecondCopies
from kvstore.testing import SimCluster
from tests.support.node.multileader import put as put_request
from tests.support.node.three_nodes import SteppedCluster


def timed_write(cluster, db, key="k", **options):
    """Return the disks and the seconds of a put."""
    began = cluster.now
    receipt = db.write(key, b"v", **options).receipt
    return receipt.on_disk, cluster.now - began


def warnings(db):
    return {
        report["node"]: text for report in db.status().nodes for text in report.get("warnings", ()) if "copy" in text
    }


def lose_disk_after(cluster, write):
    """Write at n1 while its messages are lost for a moment, and replace its disk at the answer."""

    async def main():
        db = cluster.async_client(near="n1")
        await db.exists("connect")
        cluster.partition(["n1"])
        asyncio.get_running_loop().call_later(0.1, cluster.heal)
        await write(db)
        cluster.kill("n1")

    cluster.run(main())
    cluster.wipe("n1")
    cluster.start("n1")
    cluster.settle()


async def put(db, key):
    await db.put(key, b"v")


async def put_batch(db, key):
    await db.put_many({key: b"v", f"{key}-other": b"v"})


async def add(db, key):
    await db.counter(key).add(1)


async def commit(db, key):
    async with db.transaction(level="causal") as transaction:
        await transaction.put(key, b"v")


@pytest.mark.detects("writes-wait-for-a-second-copy")
@pytest.mark.parametrize(
    ("write", "conflicts"),
    [(put, "siblings"), (put, "lww"), (put_batch, "siblings"), (add, "crdt"), (commit, "siblings")],
)
def test_the_loss_of_the_disk_that_took_a_write_does_not_lose_it(write, conflicts):
    with SimCluster(mode="multileader", conflicts=conflicts) as cluster:
        lose_disk_after(cluster, lambda db: write(db, "order"))
        assert cluster.client().exists("order")


@pytest.mark.detects("writes-wait-for-a-second-copy")
def test_the_loss_of_the_disk_that_took_a_delete_does_not_undo_it():
    with SimCluster(mode="multileader") as cluster:
        cluster.client().put("k", b"v", write="all")
        lose_disk_after(cluster, lambda db: db.delete("k"))
        assert cluster.client().get("k") is None


@pytest.mark.detects("outcomes-wait-for-the-second-copy")
def test_the_loss_of_a_disk_does_not_lose_a_write_whose_outcome_was_written():
    async def put_and_look_up(db):
        with pytest.raises(DeadlineExceeded) as late:
            await db.put("order", b"v", timeout=0.02)
        assert (await db.outcome(late.value)).written

    with SimCluster(mode="multileader") as cluster:
        lose_disk_after(cluster, put_and_look_up)
        assert cluster.client().exists("order")


def test_a_chosen_quorum_is_neither_raised_nor_lowered():
    with SimCluster(mode="multileader") as cluster:
        db = cluster.client(near="n1")
        assert db.write("k", b"v", write=1).receipt.has_one_copy
        assert not db.write("k", b"v").receipt.has_one_copy

        db.alter_keyspace("default", write_quorum=1)
        assert db.write("k", b"v").receipt.has_one_copy
        assert not db.describe_keyspace("default").wants_second_copy and not warnings(db)

        cluster.partition(["n1"])
        cluster.sleep(3)
        with pytest.raises(DeadlineExceeded, match="2 replicas are needed"):
            db.put("k", b"v", write=2, timeout=1)


@pytest.mark.detects("silent-replicas-become-overdue")
def test_a_site_that_is_cut_off_pauses_once_and_says_that_its_writes_have_one_copy():
    # With slow heartbeats, the failure detector does not end the pause.
    slow_detection = {"raft": {"election_timeout_ms_min": 3_000, "election_timeout_ms_max": 4_000}}
    with SimCluster(mode="multileader", settings=slow_detection) as cluster:
        db = cluster.client(near="n1")
        assert timed_write(cluster, db)[0] == 2
        assert not warnings(db) and "one copy" not in str(db.explain())

        cluster.partition(["n1"])
        (first, paused_s), (second, took_s) = timed_write(cluster, db), timed_write(cluster, db)
        assert (first, second) == (1, 1) and 0.5 < paused_s < 1 and took_s < 0.02

        cluster.heal()
        cluster.settle()
        assert timed_write(cluster, db)[0] == 2 and not warnings(db)


@pytest.mark.parametrize("seed", range(4))
def test_the_pause_at_a_cut_sends_no_later_write_to_the_other_side(seed):
    with SimCluster(mode="multileader", seed=seed) as cluster:
        for node in cluster.nodes:
            db = cluster.client(near=node)
            db.put("warm", b"v")
            cluster.partition([node])
            assert {db.write(f"{node}-{nth}", b"v").receipt.node for nth in range(10)} == {node}
            cluster.heal()
            cluster.settle()


def test_the_pause_at_a_cut_sends_no_concurrent_write_to_the_other_side():
    async def add_after(db, delay_s):
        await asyncio.sleep(delay_s)
        await db.counter("visits").add(1, timeout=1)

    async def main():
        db = cluster.async_client(near="n2")
        await add_after(db, 0)
        cluster.partition(["n2"])
        await asyncio.gather(*(add_after(db, nth / 2_000 + 0.09 * bool(nth)) for nth in range(80)))

    with SimCluster(mode="multileader", conflicts="crdt") as cluster:
        cluster.run(main())


def test_the_status_is_not_healthy_before_the_writes_with_one_copy_have_their_second():
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        db.put("connect", b"")
        for node in ("n2", "n3"):
            cluster.inject(FullDisk(node))
        for number in range(50):
            db.put(f"key:{number}", bytes(100_000))
            cluster.sleep(0.1)
        for node in ("n2", "n3"):
            cluster.inject(RoomyDisk(node))

        until = cluster.now + 30
        while not db.status().healthy:
            assert cluster.now < until
            cluster.sleep(0.1)
        cluster.kill("n1")
        cluster.wipe("n1")
        cluster.start("n1")
        cluster.settle()
        assert len(list(db.scan(prefix="key:"))) == 50


def test_that_also_holds_if_the_writer_restarts_before_it_has_delivered_them():
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1", timeout=10)
        db.put("connect", b"")
        cluster.partition(["n1"])
        for number in range(60):
            db.put(f"key:{number}", Random(number).randbytes(200_000))
        cluster.kill("n1")
        cluster.heal()
        cluster.inject(Weather(NetworkFaults(bytes_per_s=5_000_000)))
        cluster.start("n1")

        until = cluster.now + 30
        while not db.status().healthy:
            assert cluster.now < until
            cluster.sleep(0.1)
        cluster.kill("n1")
        cluster.wipe("n1")
        cluster.heal()
        cluster.start("n1")
        cluster.settle()
        assert len(list(db.scan(prefix="key:"))) == 60


def test_status_and_explain_name_the_node_that_is_alone():
    with SimCluster(mode="multileader") as cluster:
        db = cluster.client(near="n1")
        cluster.kill("n2", "n3")
        cluster.sleep(3)

        assert db.write("k", b"v").receipt.has_one_copy
        assert "writes to default have only one copy" in warnings(db)["n1"]
        assert "! one copy: No near replica is in contact with n1" in str(db.explain())


@pytest.mark.parametrize("lost", ["n2", "n3"])
def test_one_paused_replica_of_three_delays_no_write(lost):
    with SimCluster(mode="multileader") as cluster:
        db = cluster.client(near="n1")
        db.put("k", b"v")
        cluster.pause(lost)

        disks, took_s = timed_write(cluster, db)
        assert disks == 2 and took_s < 0.02


def test_writes_wait_for_replicas_whose_disks_are_slow():
    async def load(db, name):
        return [(await db.write(f"{name}-{nth}", b"v")).receipt.on_disk for nth in range(8)]

    async def main(cluster):
        return await asyncio.gather(*(load(cluster.async_client(near="n1"), name) for name in range(4)))

    with SimCluster(mode="multileader") as cluster:
        cluster.inject(SlowDisk("n2", 150_000, 200_000))
        cluster.inject(SlowDisk("n3", 150_000, 200_000))
        assert min(map(min, cluster.run(main(cluster)))) == 2


def slow_down_near_disks(cluster, seconds):
    for node in ("n2", "n3"):
        cluster.inject(SlowDisk(node, seconds * 1_000_000, seconds * 1_000_000))


@pytest.mark.detects("slow-replicas-are-awaited")
@pytest.mark.parametrize("fsync_s", [1, 4])
def test_a_write_waits_for_a_replica_in_contact_however_slow_its_disk_is(fsync_s):
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1", timeout=60)
        db.put("connect", b"")
        slow_down_near_disks(cluster, fsync_s)

        assert min(timed_write(cluster, db, f"order-{nth}")[0] for nth in range(3)) >= 2


def test_the_error_of_a_write_beside_a_disk_that_hangs_names_the_node_of_that_disk():
    with SimCluster(2, mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        db.put("connect", b"")
        cluster.inject(SlowDisk("n2", 30_000_000, 30_000_000))

        with pytest.raises(DeadlineExceeded, match="may wait for its disk or that of n2"):
            db.put("order", b"v")


def test_writes_beside_disks_that_hang_time_out_and_do_not_pile_up(monkeypatch):
    def note(self, write):
        add_write(self, write)
        waiting.append(len(self.waiting))

    waiting, add_write = [], SecondCopies.add
    monkeypatch.setattr(SecondCopies, "add", note)
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        db.put("connect", b"")
        slow_down_near_disks(cluster, 30)

        errors = []
        for nth in range(8):
            with pytest.raises(DeadlineExceeded) as late:
                db.put(f"order-{nth}", b"v", timeout=0.5)
            errors.append(late.value)
        assert max(waiting) <= 3

        cluster.mend()
        cluster.sleep(35)
        assert db.outcome(errors[0]).written
        assert timed_write(cluster, db)[0] >= 2


@pytest.mark.detects("contact-needs-both-directions")
@pytest.mark.parametrize("links", [(("n1", "n2"), ("n1", "n3")), (("n2", "n1"), ("n3", "n1"))], ids=["out", "in"])
def test_a_cut_in_one_direction_pauses_writes_once(links):
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        db.put("connect", b"")
        cluster.inject(Partition("one way", links))

        began = cluster.now
        receipts = [db.write(f"order-{nth}", b"v").receipt for nth in range(5)]
        assert {(each.node, each.on_disk) for each in receipts} == {("n1", 1)}
        assert cluster.now - began < 2


@pytest.mark.detects("full-replicas-become-overdue")
def test_replicas_whose_disks_are_full_pause_writes_once():
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        db.put("connect", b"")
        for node in ("n2", "n3"):
            cluster.inject(FullDisk(node))
        for nth in range(30):
            db.put(f"filler-{nth}", bytes(200_000), write=1)
        cluster.sleep(5)  # without their reserve, the disks also count as stalled

        (first, paused_s), (second, took_s) = timed_write(cluster, db), timed_write(cluster, db)
        assert (first, second) == (1, 1) and paused_s < 1 and took_s < 0.02


@pytest.mark.detects("refusing-replicas-become-overdue")
def test_replicas_that_get_writes_and_apply_none_pause_them_once(monkeypatch):
    with SimCluster(mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1", timeout=20)
        db.put("connect", b"")
        monkeypatch.setattr(Inbox, "accept", lambda *arguments, **options: False)

        (first, paused_s), (second, took_s) = timed_write(cluster, db), timed_write(cluster, db)
        assert (first, second) == (1, 1) and 2 < paused_s < 5 and took_s < 0.02


@pytest.mark.detects("second-copies-get-their-causes")
def test_a_write_gets_its_second_copy_although_its_cause_came_from_a_leader_that_has_failed():
    with SimCluster(mode="multileader") as cluster:
        first, third = cluster.client(near="n1"), cluster.client(near="n3")
        first.put("k", b"v")
        third.put("k", b"v")
        cluster.inject(Partition("link", (("n3", "n2"), ("n2", "n3"))))
        third.put("cause", b"v")
        cluster.kill("n3")

        disks, took_s = timed_write(cluster, first)
        assert disks == 2 and took_s < 0.2


@pytest.mark.detects("writes-wait-for-no-distant-replica")
def test_a_replica_that_is_alone_in_its_zone_waits_for_no_other():
    with SimCluster(mode="multileader") as cluster:
        cluster.set_distance(round_trip_ms=80)
        cluster.sleep(2)
        db = cluster.client(near="n1")
        db.put("k", b"v")

        disks, took_s = timed_write(cluster, db)
        assert disks == 1 and took_s < 0.02
        assert "no other replica is near" in warnings(db)["n1"]


@pytest.mark.detects("zones-get-two-replicas")
@pytest.mark.parametrize("topology", ["all-to-all", "ring", "star"])
def test_each_zone_with_two_nodes_makes_its_own_second_copies(topology):
    with SimCluster(6, mode="multileader", topology=topology) as cluster:
        cluster.set_distance(round_trip_ms=300)
        cluster.sleep(2)
        for node in cluster.nodes:
            db = cluster.client(near=node)
            db.put("warm", b"v")
            for nth in range(3):
                disks, took_s = timed_write(cluster, db, f"{node}-{nth}")
                assert disks == 2 and took_s < 0.15


def test_a_retry_waits_for_the_second_copy_of_its_first_attempt():
    cluster = SteppedCluster()
    cluster.run(3_000)
    cluster.answer("n1", CreateKeyspaceRequest(Settings("notes", "multileader", 3, 1)))
    cluster.run(500)
    request = put_request(cluster, cluster.partition_id_of(b"k", "notes"), b"v")

    attempts = []
    for _ in range(2):
        cluster.request("n1", request)
        attempts.append(cluster.last_request_id)
        while cluster.inbox:
            to, event = cluster.inbox.popleft()
            if to == "n1":
                cluster.step(to, [event])
        assert attempts[-1] not in cluster.answers

    # The messages were lost, so the leader also has to send the write again.
    cluster.run(200)
    assert [cluster.answers[each].receipt.on_disk for each in attempts] == [2, 2]


def test_writes_that_arrive_during_the_wait_for_a_second_copy_share_one_entry():
    cluster = SteppedCluster()
    cluster.run(3_000)
    cluster.answer("n1", CreateKeyspaceRequest(Settings("notes", "multileader", 3, 1)))
    cluster.run(500)
    partition = cluster.partition_id_of(b"k", "notes")

    # Each write could reach the disk of n1 before the next arrives, but the messages to the others are under way.
    requests, under_way = [], []
    for key in b"a", b"b", b"c", b"d":
        requests.append(cluster.request("n1", put_request(cluster, partition, b"v", key)))
        while cluster.inbox:
            to, event = cluster.inbox.popleft()
            if to == "n1":
                cluster.step(to, [event])
            else:
                under_way.append((to, event))

    before = cluster.nodes["n1"].replicas.by_id(partition).replica.state.log.last
    cluster.inbox += under_way
    cluster.settle()
    receipts = [cluster.answers[each].receipt for each in requests]
    assert [(each.on_disk, each.index - before) for each in receipts] == [(2, 0), (2, 1), (2, 1), (2, 1)]


def test_a_node_remembers_few_proposals_although_some_write_always_waits(monkeypatch):
    def note(self, *arguments):
        finish(self, *arguments)
        lengths.append(len(self._proposed))

    async def write_steadily():
        db = cluster.async_client(near="n1")
        await db.exists("connect")
        async with asyncio.TaskGroup() as writes:
            for _ in range(50):
                writes.create_task(db.put("k", b"v"))
                await asyncio.sleep(0.004)

    lengths, finish = [], write_gathering.WriteGathering.finish
    monkeypatch.setattr(write_gathering, "PROPOSALS_MAX", 10)
    monkeypatch.setattr(write_gathering.WriteGathering, "finish", note)
    with SimCluster(mode="multileader", conflicts="lww") as cluster:
        cluster.slow("n2", 10)
        cluster.slow("n3", 10)
        cluster.run(write_steadily())
    assert max(lengths) == 10


@pytest.mark.parametrize("nodes_per_machine", [1, 2])
def test_the_default_placement_has_two_machines_of_each_zone_that_has_them(nodes_per_machine):
    machines = {"a": 4, "b": 2, "c": 1}
    nodes = [
        NodeInfo(f"{zone}{machine}-{nth}", zone=zone, machine=f"{zone}{machine}")
        for zone, count in machines.items()
        for machine in range(count)
        for nth in range(nodes_per_machine)
    ]

    plan = plan_replica_lists(nodes, partitions=16, replicas=default_replicas("multileader", nodes))
    for replicas in plan.replica_lists:
        assert sorted(machine[0] for machine in {name[:2] for name in replicas}) == ["a", "a", "b", "b", "c"]
