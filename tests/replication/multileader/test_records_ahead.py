"""A repaired record that depends on writes which its leader has not applied yet."""

import pytest

from kvstore.core.ids import NodeId
from kvstore.crdt.state import decode
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.replication.events import RowDamaged, TimePassed
from kvstore.replication.multileader.conflict_policies import CRDT, SIBLINGS
from kvstore.replication.multileader.effects import Refused
from kvstore.replication.multileader.messages import Commits
from tests.support.multileader.cluster import MultileaderCluster

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


def damage(cluster, name):
    cluster.tables[name].damaged.add(b"k")
    cluster.handle_event(name, RowDamaged(b"k"))


def read(cluster, name, key):
    """Return the values; None if the read is refused."""
    request_id = cluster.read(name, key)
    cluster.settle()
    return None if isinstance(cluster.answers[request_id], Refused) else cluster.found(request_id).values


def repair_from_n3(cluster, name):
    """Damage `k`, and connect to n3 only until its record has come. The change sets sent meanwhile are lost."""
    cluster.heal_between(name, N3)
    damage(cluster, name)
    cluster.now += cluster.settings.retry_ms
    cluster.handle_event(name, TimePassed())

    while b"k" in cluster.tables[name].damaged:
        cluster.in_flight = [each for each in cluster.in_flight if not isinstance(each[2], Commits)]
        cluster.deliver()
    cluster.cut_off_pair(name, N3)
    cluster.settle()

    assert cluster.tables[name].record(b"k") == cluster.tables[N3].record(b"k")
    assert read(cluster, name, b"k") is None


def leave_only_records_ahead(cluster):
    """Repair n2 from n3 as well, and then wipe n3."""
    repair_from_n3(cluster, N2)
    cluster.wipe(N3)
    cluster.start(N3)
    cluster.heal()
    cluster.run(30_000)


@pytest.fixture
def cluster():
    """No leader reaches another. Leader n1 has the record of `k` from n3, without the writes that it depends on."""
    cluster = MultileaderCluster(3, 1)
    cluster.write(N3, b"k", b"old")
    cluster.run(500)

    cluster.cut_off(N1)
    cluster.cut_off(N2)
    cluster.write(N3, b"cause", b"1")
    cluster.write(N3, b"k", b"effect", dict(cluster.replicas[N3].state.vector))
    cluster.settle()

    repair_from_n3(cluster, N1)
    assert cluster.tables[N1].known(b"k").values == [b"effect"]
    return cluster


@pytest.mark.parametrize("loses_disk", [False, True])
@pytest.mark.detects("records-ahead-are-not-copied")
def test_another_leader_does_not_serve_it_before_its_causes(cluster, loses_disk):
    cluster.heal_between(N1, N2)
    if loses_disk:
        cluster.wipe(N2)
        cluster.start(N2)
    else:
        damage(cluster, N2)
    cluster.run(5_000)
    assert read(cluster, N2, b"k") is None

    cluster.heal()
    cluster.run(5_000)
    assert [read(cluster, name, b"k") for name in (N1, N2, N3)] == [[b"effect"]] * 3


def test_it_is_repaired_again_if_its_causes_are_lost(cluster):
    cluster.wipe(N3)
    cluster.start(N3)
    cluster.heal()
    cluster.run(10_000)
    assert [read(cluster, name, b"k") for name in (N1, N2, N3)] == [[b"old"]] * 3


def test_the_key_is_lost_if_only_such_records_are_left(cluster):
    leave_only_records_ahead(cluster)
    assert cluster.replicas[N1].state.row_repair.is_lost(cluster.replicas[N1].state, b"k")
    cluster.write(N1, b"k", None)
    cluster.run(5_000)
    assert [read(cluster, name, b"k") for name in (N1, N2, N3)] == [[]] * 3


@pytest.mark.parametrize("policy", [SIBLINGS, CRDT])
def test_the_applied_writes_of_such_records_are_kept(policy):
    cluster = MultileaderCluster(3, 1, policy=policy)

    def add(name, element):
        if policy is CRDT:
            cluster.update(name, b"k", Update(Type.SET, Verb.ADD, (element,)))
        else:
            cluster.write(name, b"k", element)
        cluster.run(500)

    add(N1, b"applied")
    cluster.cut_off(N1)
    cluster.cut_off(N2)
    add(N3, b"ahead")
    repair_from_n3(cluster, N1)
    leave_only_records_ahead(cluster)
    for name in (N1, N2, N3):
        [value] = read(cluster, name, b"k")
        assert (set(decode(value).fields[Type.SET]) if policy is CRDT else {value}) == {b"applied"}
