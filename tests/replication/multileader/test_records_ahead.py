"""A repaired record that depends on writes which its leader has not applied yet."""

import pytest

from kvstore.core.ids import NodeId
from kvstore.crdt.state import decode
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.replication.events import RowDamaged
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


def lose_change_sets(cluster, monkeypatch):
    """Cut off n2, and lose the change sets that n3 sends."""
    cluster.check = lambda name: None  # it compares the rows with the vector
    cluster.cut_off_pair(N2, N3)
    cluster.cut_off_pair(N1, N2)
    deliver = cluster.deliver

    def without_change_sets():
        sender, _, message = cluster.in_flight[0]
        if sender == N3 and isinstance(message, Commits):
            del cluster.in_flight[0]
        else:
            deliver()

    monkeypatch.setattr(cluster, "deliver", without_change_sets)


def leave_only_records_ahead(cluster, monkeypatch):
    """Repair n2 from n3 as well, and then wipe n3."""
    cluster.heal_between(N2, N3)
    damage(cluster, N2)
    cluster.run(1_500)
    assert cluster.tables[N2].known(b"k") == cluster.tables[N3].known(b"k")
    cluster.wipe(N3)
    monkeypatch.undo()
    cluster.start(N3)
    cluster.heal()
    cluster.run(30_000)


@pytest.fixture
def cluster(monkeypatch):
    """Leader n1 has the record of `k` from n3, whose change sets are lost until the patches are undone."""
    cluster = MultileaderCluster(3, 1)
    cluster.write(N3, b"k", b"old")
    cluster.run(500)
    lose_change_sets(cluster, monkeypatch)
    cluster.write(N3, b"cause", b"1")
    cluster.write(N3, b"k", b"effect", dict(cluster.replicas[N3].state.vector))
    cluster.settle()
    damage(cluster, N1)
    cluster.run(1_500)
    assert cluster.tables[N1].known(b"k").values == [b"effect"] and read(cluster, N1, b"k") is None
    return cluster


@pytest.mark.parametrize("loses_disk", [False, True])
@pytest.mark.detects("records-ahead-are-not-copied")
def test_another_leader_does_not_serve_it_before_its_causes(cluster, monkeypatch, loses_disk):
    cluster.cut_off_pair(N1, N3)
    cluster.heal_between(N1, N2)
    if loses_disk:
        cluster.wipe(N2)
        cluster.start(N2)
    else:
        damage(cluster, N2)
    cluster.run(5_000)
    assert read(cluster, N2, b"k") is None
    monkeypatch.undo()
    cluster.heal()
    cluster.run(5_000)
    assert [read(cluster, name, b"k") for name in (N1, N2, N3)] == [[b"effect"]] * 3


def test_it_is_repaired_again_if_its_causes_are_lost(cluster, monkeypatch):
    cluster.wipe(N3)
    monkeypatch.undo()
    cluster.start(N3)
    cluster.heal()
    cluster.run(10_000)
    assert [read(cluster, name, b"k") for name in (N1, N2, N3)] == [[b"old"]] * 3


def test_the_key_is_lost_if_only_such_records_are_left(cluster, monkeypatch):
    leave_only_records_ahead(cluster, monkeypatch)
    assert cluster.replicas[N1].state.row_repair.is_lost(cluster.replicas[N1].state, b"k")
    cluster.write(N1, b"k", None)
    cluster.run(5_000)
    assert [read(cluster, name, b"k") for name in (N1, N2, N3)] == [[]] * 3


@pytest.mark.parametrize("policy", [SIBLINGS, CRDT])
def test_the_applied_writes_of_such_records_are_kept(policy, monkeypatch):
    cluster = MultileaderCluster(3, 1, policy=policy)

    def add(name, element):
        if policy is CRDT:
            cluster.update(name, b"k", Update(Type.SET, Verb.ADD, (element,)))
        else:
            cluster.write(name, b"k", element)
        cluster.run(500)

    add(N1, b"applied")
    lose_change_sets(cluster, monkeypatch)
    add(N3, b"ahead")
    damage(cluster, N1)
    cluster.run(1_500)
    leave_only_records_ahead(cluster, monkeypatch)
    for name in (N1, N2, N3):
        [value] = read(cluster, name, b"k")
        assert (set(decode(value).fields[Type.SET]) if policy is CRDT else {value}) == {b"applied"}
