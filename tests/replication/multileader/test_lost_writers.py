"""Tombstones when a leader ends with writes that not all others have."""

import pytest

from kvstore.clocks.encoding import encode_context
from kvstore.core.ids import NodeId
from kvstore.replication.events import Received
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS
from kvstore.replication.multileader.messages import Applied
from tests.support.multileader.cluster import MultileaderCluster

N1, N2, N3, LAPTOP = map(NodeId, ("n1", "n2", "n3", "laptop"))


@pytest.mark.detects("new-vectors-after-lost-writers")
def test_a_write_that_outlives_the_disk_of_its_leader_does_not_undo_a_later_delete() -> None:
    cluster = MultileaderCluster(policy=LAST_WRITER_WINS)
    cluster.write(N1, b"k", b"first")
    cluster.run(1_000)
    cluster.cut_off(N3)
    cluster.write(N3, b"k", b"old")
    cluster.run(1_000)
    cluster.write(N1, b"k", None)
    cluster.run(1_000)
    cluster.cut_off_pair(N1, N2)
    cluster.heal_between(N2, N3)
    cluster.run(5_000)
    cluster.cut_off(N2)
    cluster.wipe(N3)
    cluster.start(N3)
    cluster.heal_between(N1, N3)
    cluster.run(10_000)
    cluster.heal()
    cluster.run(10_000)
    assert [table.record(b"k") for table in cluster.tables.values()] == [b""] * 3


def test_tombstones_are_removed_after_an_offline_leader_with_announced_writes_is_forgotten() -> None:
    cluster = MultileaderCluster(1, offline_leaders={LAPTOP: b""}, policy=LAST_WRITER_WINS)
    cluster.run(1_000)
    cluster.cut_off(LAPTOP)
    actor = cluster.replicas[LAPTOP].state.actor
    cluster.handle_event(N1, Received(LAPTOP, Applied(0, encode_context({actor: 1}), wants_reply=True, actor=actor)))
    cluster.replicas[N1].set_offline_leaders({})
    cluster.write(N1, b"k", b"v")
    cluster.write(N1, b"k", None)
    cluster.run(10_000)
    assert not cluster.tables[N1].record(b"k")


def test_a_leader_that_is_away_while_a_disk_is_lost_is_named_as_the_reason() -> None:
    cluster = MultileaderCluster(offline_leaders={LAPTOP: b""}, policy=LAST_WRITER_WINS, collect_after_ms=5_000)
    cluster.write(N1, b"k", b"v")
    cluster.write(N1, b"k", None)
    cluster.run(500)
    cluster.cut_off(LAPTOP)
    cluster.wipe(N3)
    cluster.start(N3)
    cluster.run(2_000)
    assert list(cluster.replicas[N1].tombstone_collector.objections(cluster.replicas[N1].state, b"k")) == [LAPTOP]
