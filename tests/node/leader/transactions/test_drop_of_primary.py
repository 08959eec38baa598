"""A transaction that was acknowledged stays whole in the keyspaces that remain."""

import asyncio
from contextlib import suppress

import pytest
from msgspec.structs import replace

from kvstore.core.errors import ChangeIncomplete, NotReady, TransactionConflict
from kvstore.faults import NetworkFaults, Weather
from kvstore.node.leader.transactions.drop_fence import check_drop_fence
from kvstore.node.metadata import abandoned_drops
from kvstore.node.metadata.commands.recovery import recovered
from kvstore.partitioning.keyspaces import Keyspace, Partition, Settings
from kvstore.server.admin import drop_keyspace
from kvstore.testing import SimCluster
from kvstore.transactions.messages import DecisionForgotten, PrepareRequest


@pytest.mark.parametrize("drop", ["none", "patient", "hasty"])
def test_participants_commit_after_the_primary_was_dropped(drop):
    with SimCluster(3) as cluster:
        db = cluster.client()
        for name, node in (("scratch", "n2"), ("checking", "n1"), ("savings", "n3")):
            db.create_keyspace(name, partitions=1)
            cluster.sleep(1)
            (partition,) = db.keyspace(name).partitions()
            if partition.leader != node:
                db.hand_over(partition.group, node)
        cluster.slow("n3", 50)
        with db.transaction() as transaction:
            for name in ("scratch", "checking", "savings"):
                transaction.keyspace(name).put("key", b"value")
        cluster.partition(["n3"], ["n1", "n2"])
        cluster.kill("n2")
        cluster.sleep(0.1)
        cluster.heal()
        if drop == "hasty":  # its time ends during the election
            with pytest.raises(ChangeIncomplete, match=r"nothing was dropped.*longer timeout"):
                db.drop_keyspace("scratch", if_exists=True, timeout=1)
        if drop != "none":
            db.drop_keyspace("scratch", if_exists=True)
        cluster.sleep(5)
        assert [db.keyspace(name).get("key") for name in ("checking", "savings")] == [b"value", b"value"]


def test_a_drop_is_refused_while_a_participant_is_down(tmp_path):
    with SimCluster(3) as cluster:
        db = cluster.client()
        for name in "ab":
            db.create_keyspace(name, partitions=1, replicas=1)
        cluster.sleep(1)
        db.backup(tmp_path, keyspaces=["a"])
        primary, participant = (db.keyspace(name).partitions()[0].leader for name in "ab")
        cluster.inject(Weather(NetworkFaults(delay_us_min=50_000, delay_us_max=51_000), ((primary, participant),)))
        with db.transaction() as transaction:
            for name in "ab":
                transaction.keyspace(name).put("key", b"value")
        cluster.partition([participant])
        cluster.kill(participant)
        cluster.sleep(3)
        cluster.heal()
        with pytest.raises(ChangeIncomplete, match="nothing was dropped"):
            db.drop_keyspace("a")
        with pytest.raises(ChangeIncomplete, match=r"nothing was changed$"):
            db.restore(tmp_path, replace=True, timeout=10)
        cluster.start(participant)
        cluster.sleep(3)
        with db.transaction() as transaction:  # the refused drops have removed their flags
            for name in "ab":
                transaction.keyspace(name).put("later", b"value")
        db.drop_keyspace("a", timeout=10)
        assert db.keyspace("b").get("key") == b"value"


@pytest.mark.detects("drops-need-every-partition")
def test_a_keyspace_without_a_majority_is_dropped_only_by_force():
    with SimCluster(3) as cluster:
        db = cluster.client()
        db.create_keyspace("lost", partitions=1, replicas=1)
        cluster.sleep(1)
        cluster.kill(db.keyspace("lost").partitions()[0].leader)
        cluster.sleep(3)
        with pytest.raises(ChangeIncomplete, match=r"nothing was dropped.*has not answered.*--force"):
            db.drop_keyspace("lost")
        db.drop_keyspace("lost", force=True)
        assert [each.name for each in db.list_keyspaces()] == ["default"]


@pytest.mark.parametrize(
    ("undelivered", "timeout_s", "why"), [(0, 5, "not reached"), (63, 30, "not reached"), (63, 5, "longer timeout")]
)
def test_partitions_that_are_asked_late_do_not_count_as_lost(monkeypatch, undelivered, timeout_s, why):
    async def answer_slowly(host, partition, revision, ends_at):
        left_s = ends_at - drop_keyspace.now()
        if partition == groups[undelivered]:
            return await asyncio.sleep(left_s, False)
        return await asyncio.sleep(min(0.3, left_s), left_s > 0.3 or None)

    with SimCluster(3) as cluster:
        db = cluster.client()
        db.create_keyspace("wide", partitions=64)
        groups = [each.group for each in db.keyspace("wide").partitions()]
        monkeypatch.setattr(drop_keyspace, "PARTITIONS_AT_ONCE", 2)  # as if there were thousands
        monkeypatch.setattr(drop_keyspace, "_has_delivered", answer_slowly)
        with pytest.raises(ChangeIncomplete, match=why):
            db.drop_keyspace("wide", timeout=timeout_s)


@pytest.mark.parametrize("is_abandoned", [False, True])
@pytest.mark.detects("drops-fence-commits", "drops-name-the-revision")
def test_a_commit_during_a_drop_is_refused_or_stays(monkeypatch, is_abandoned):
    prepare = drop_keyspace.DropPreparation.run
    committed = []

    async def commit_before_the_last_step(*args, **options):
        monkeypatch.setattr(drop_keyspace.DropPreparation, "run", prepare)
        revision = await prepare(*args, **options)
        await asyncio.sleep(4 if is_abandoned else 0)
        with suppress(TransactionConflict):
            async with db._inner.transaction() as transaction:
                for name in "ab":
                    await transaction.keyspace(name).put("key", b"value")
            committed.append(True)
        cluster.partition([participant])
        return revision

    with SimCluster(3) as cluster:
        db = cluster.client(timeout=20)
        for name in "ba":  # in this order the participant is not the metadata leader, which the drop needs
            db.create_keyspace(name, partitions=1, replicas=1)
        cluster.sleep(1)
        primary, participant = (db.keyspace(name).partitions()[0].leader for name in "ab")
        cluster.inject(Weather(NetworkFaults(delay_us_min=50_000, delay_us_max=51_000), ((primary, participant),)))
        monkeypatch.setattr(abandoned_drops, "DROP_MS_MAX", 2_000)
        monkeypatch.setattr(drop_keyspace.DropPreparation, "run", commit_before_the_last_step)
        with suppress(ChangeIncomplete):
            cluster.client(near=primary).drop_keyspace("a", if_exists=True, timeout=20)
        cluster.sleep(6)
        cluster.mend()
        assert db.keyspace("b").get("key") == (b"value" if committed else None)
        assert bool(committed) == is_abandoned


def test_the_fence_holds_at_a_leader_with_an_older_ring():
    keyspace = Keyspace(1, Settings("a"), (Partition(5, ("n1",)), Partition(6, ("n2",))))
    inside, outside = (PrepareRequest(1, 0, 1, 0, [], [], [], participants=[group]) for group in (6, 7))
    check_drop_fence(outside, keyspace, applied_revision=0)
    check_drop_fence(inside, keyspace, applied_revision=1)
    with pytest.raises(NotReady):
        check_drop_fence(outside, keyspace, applied_revision=1)
    with pytest.raises(NotReady):
        check_drop_fence(DecisionForgotten([], revision=1), keyspace, applied_revision=0)


def test_the_fence_opens_after_a_recovery_has_lost_changes_of_the_settings(monkeypatch):
    def without_the_changes(state, command):
        first = state.keyspaces.get("a")
        first = replace(first, settings=first.created, revision=0)
        return recovered(replace(state, keyspaces=state.keyspaces.with_keyspace(first)), command)

    with SimCluster(3) as cluster:
        db = cluster.client()
        for name in "ab":
            db.create_keyspace(name, partitions=1)
        for size in (30, 20, 10):
            db.alter_keyspace("a", value_bytes_max=size)
        cluster.sleep(1)
        cluster.kill("n2", "n3")
        cluster.sleep(3)
        monkeypatch.setattr("kvstore.node.metadata.commands.apply.recovered", without_the_changes)
        db.cluster.recover("n2", "n3")
        db = cluster.client()
        with db.transaction() as transaction:
            for name in "ab":
                transaction.keyspace(name).put("key", b"value")
        assert db.keyspace("b").get("key") == b"value"
