"""A vector that the network has delayed does not count as the answer to a later request."""

import pytest

from kvstore.crdt.updates import Type, Update, Verb
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.events import Received, TimePassed
from kvstore.replication.multileader.conflict_policies import CRDT, LAST_WRITER_WINS
from kvstore.replication.multileader.effects import WriteRequested, WritesRequested
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.steps import N1, N2, N3, same_rows


def expire(cluster, at, key, ttl_ms):
    cluster.last_request_id += 1
    cluster.sequence += 1
    command = Command(cluster.sequence, Kind.EDIT.value, key, edits.encode(edits.Expire(ttl_ms=ttl_ms)))
    cluster.handle_event(
        at, WritesRequested([WriteRequested(cluster.last_request_id, 7, [command], 1, cluster.now + 5_000)])
    )


def run_without_messages_of(cluster, silent, ms):
    """The others do not notice that this leader's messages are lost."""
    for _ in range(ms // 100):
        cluster.now += 100
        for name in cluster.names:
            cluster.handle_event(name, TimePassed())
            cluster.sync(name)
        while cluster.in_flight:
            sender, _, _ = cluster.in_flight[0]
            if sender == silent:
                del cluster.in_flight[0]
            else:
                cluster.deliver()


@pytest.mark.detects("new-vectors-answer-a-probe")
def test_the_deletion_of_an_expired_crdt_does_not_beat_its_renewal():
    cluster = MultileaderCluster(policy=CRDT)
    cluster.update(N1, b"cart", Update(Type.SET, Verb.ADD, ("tea",)))
    expire(cluster, N1, b"cart", 2_000)
    cluster.run(1_000)
    delayed = cluster.replicas[N3].state.applied()

    expire(cluster, N3, b"cart", 3_600_000)
    run_without_messages_of(cluster, N3, 12_000)
    cluster.handle_event(N1, Received(N3, delayed))
    run_without_messages_of(cluster, N3, 2_000)

    cluster.run(5_000)
    assert same_rows(cluster)
    assert b"tea" in cluster.tables[N1].record(b"cart")


def test_a_write_that_outlives_the_disk_of_its_leader_does_not_undo_a_later_delete():
    cluster = MultileaderCluster(policy=LAST_WRITER_WINS)
    cluster.write(N1, b"k", b"first")
    cluster.run(1_000)
    cluster.cut_off(N3)
    cluster.write(N3, b"k", b"old")
    cluster.run(1_000)
    cluster.write(N1, b"k", None)
    cluster.run(1_000)
    delayed = cluster.replicas[N2].state.applied()

    # Only n2 gets the old write before n3 loses its disk.
    cluster.cut_off_pair(N1, N2)
    cluster.heal_between(N2, N3)
    cluster.run(5_000)
    cluster.cut_off(N2)
    cluster.wipe(N3)
    cluster.start(N3)
    cluster.heal_between(N1, N3)
    cluster.run(3_000)

    cluster.handle_event(N1, Received(N2, delayed))
    cluster.run(5_000)
    cluster.heal()
    cluster.run(10_000)
    assert [table.record(b"k") for table in cluster.tables.values()] == [b""] * 3
