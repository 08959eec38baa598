"""`replicas(key)`, `route_to` and paused repair, on simulated nodes."""

import pytest

from kvstore.core.errors import InvalidRequest, NotConnected
from kvstore.testing import SimCluster

ANTI_ENTROPY_S = 15
"""A node that is up again is compared with the others within this time."""


def states(found):
    return [copy.state for copy in found]


def client_at(cluster, node, **options):
    db = cluster.client(**options)
    db.route_to(node=node)
    return db


def make_n3_stale(cluster):
    db = client_at(cluster, "n1")
    first = db.with_options(write="all").put("cart", b"milk")
    cluster.pause_repair()
    cluster.partition(["n3"])
    db.put("cart", b"tea", context=first)
    cluster.sleep(3)
    cluster.heal()
    cluster.sleep(ANTI_ENTROPY_S)
    return db


@pytest.mark.parametrize(("coordinator", "quorum"), [("n1", "all"), ("n3", "quorum")])
def test_a_stale_replica_stays_so_until_a_read_repairs_it(coordinator, quorum):
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        db = make_n3_stale(cluster)
        for _ in range(2):
            assert str(db.replicas("cart")).splitlines() == [
                "n1  current     {n1: 2}  b'tea'",
                "n2  current     {n1: 2}  b'tea'",
                "n3  stale       {n1: 1}  b'milk'  hint on n1",
                "n3 is stale: {n1: 2} on n1 descends from its {n1: 1}.",
            ]
        record = client_at(cluster, coordinator, read=quorum).read("cart")
        assert (record.receipt.node, record.receipt.repaired_nodes) == (coordinator, ("n3",))
        assert {coordinator, "n3"} <= set(record.receipt.answered_by)
        assert len(record.receipt.answered_by) == record.receipt.acknowledged
        assert "clock={n1: 2}" in repr(record)
        assert db.replicas("cart").agree


def test_hints_are_delivered_when_repair_is_resumed():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        db = make_n3_stale(cluster)
        cluster.resume_repair()
        cluster.sleep(0.5)
        found = db.replicas("cart")
        assert found.agree and not found["n3"].hints_on and not found.is_repair_paused


@pytest.mark.detects("paused-repair-sends-nothing")
def test_the_pause_outlasts_a_restart_and_anti_entropy_follows_it():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        db = make_n3_stale(cluster)
        cluster.kill("n1")
        cluster.start("n1")
        cluster.sleep(ANTI_ENTROPY_S)
        copy = db.replicas("cart")["n3"]
        assert (copy.state, copy.hints_on) == ("stale", ())
        cluster.resume_repair()
        cluster.sleep(ANTI_ENTROPY_S)
        assert db.replicas("cart").agree


def test_a_requested_repair_runs_during_the_pause():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        db = make_n3_stale(cluster)
        db.repair("default")
        assert db.replicas("cart").agree


def test_the_hint_of_a_fallback_node_is_shown_and_waits():
    with SimCluster(4, mode="leaderless", partitions=1, sloppy=True) as cluster:
        first, second, down = (node.id for node in cluster.client().where("cart").replicas)
        db = client_at(cluster, first, write=3)
        cluster.pause_repair()
        cluster.kill(down)
        cluster.sleep(3)
        db.put("cart", b"milk")
        copy = db.replicas("cart")[down]
        assert (copy.state, set(copy.hints_on)) == ("unknown", set(cluster.nodes) - {second, down})
        cluster.start(down)
        cluster.sleep(3)
        assert db.replicas("cart").stale == [down]
        cluster.resume_repair()
        cluster.sleep(1)
        assert not db.replicas("cart")[down].hints_on


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_both_sides_of_a_partition_are_concurrent_and_become_siblings(mode):
    with SimCluster(mode=mode, partitions=1, replicas=3) as cluster:
        cluster.sleep(1)
        cluster.partition(["n3"])
        db = client_at(cluster, "n1", write=2)
        assert str(db.put("cart", b"milk").clock) == "{n1: 1}"
        client_at(cluster, "n3", write=1).put("cart", b"tea")
        found = db.replicas("cart")
        assert states(found) == ["concurrent"] * 3
        assert found["n3"].concurrent_with == ("n1", "n2")
        assert found.findings()[0].startswith("{n1: 1} on n1 n2 and {n3: 1} on n3 are concurrent")
        cluster.heal()
        cluster.sleep(5)
        assert {(copy.state, copy.position, copy.values) for copy in db.replicas("cart")} == {
            ("current", "{n1: 1, n3: 1}", (b"milk", b"tea"))
        }
        milk, tea = db.read("cart").siblings
        assert milk.clock.is_concurrent_with(tea.clock)


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_a_replica_that_missed_a_delete_is_stale_only_for_that_key(mode):
    with SimCluster(mode=mode, partitions=1, replicas=3) as cluster:
        db = client_at(cluster, "n1")
        db.put_many({"gone": b"1", "kept": b"2"})
        cluster.sleep(1)
        cluster.partition(["n3"])
        cluster.sleep(3)
        db.delete("gone")
        cluster.sleep(1)
        found = db.replicas("gone")
        assert states(found) == ["current", "current", "stale"]
        assert [copy.values for copy in found] == [(), (), (b"1",)]
        assert sum(copy.is_leader for copy in found) == (mode == "leader")
        assert db.replicas("kept").agree and db.replicas("never").agree


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_replica_that_missed_a_removal_from_a_set_is_stale(mode):
    with SimCluster(mode=mode, partitions=1, replicas=3, conflicts="crdt") as cluster:
        db = client_at(cluster, "n1")
        db.set("tags").add("a")
        db.set("tags").add("b")
        cluster.sleep(1)
        cluster.partition(["n3"])
        db.set("tags").remove("b")
        cluster.sleep(1)
        found = db.replicas("tags")
        assert states(found) == ["current", "current", "stale"]
        assert (found["n1"].values, found["n3"].values) == ((b'["a"]',), (b'["a","b"]',))


def test_requests_go_to_the_chosen_zone_or_only_to_the_chosen_node():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        db = cluster.client()
        for node in db.nodes():
            db.route_to(zone=node.zone)
            assert db.read("cart").receipt.node == node.id
        with pytest.raises(InvalidRequest, match="no node 'n9'; known: n1, n2, n3"):
            db.route_to(node="n9")
        with pytest.raises(InvalidRequest, match="no zone 'mars'"):
            db.route_to(zone="mars")
        db.route_to(node="n2")
        cluster.kill("n2")
        cluster.sleep(10)
        with pytest.raises(NotConnected, match="n2"):
            db.put("cart", b"milk")
        db.route_to()
        assert db.get("cart") is None


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
@pytest.mark.parametrize("other_node", ["n1", "n3"])
def test_a_sibling_descends_from_no_write_of_another_client(mode, other_node):
    with SimCluster(mode=mode, partitions=1, replicas=3) as cluster:
        west, east = client_at(cluster, "n1", write=1), client_at(cluster, other_node, write=1)
        west.put("lunch", b"pizza")
        soup = east.put("lunch", b"soup")
        east.put("lunch", b"sushi", context=soup)
        cluster.settle()

        record = west.read("lunch")
        pizza, sushi = record.siblings
        assert (pizza.dot, sushi.dot) == ("n1:1", "n1:3" if other_node == "n1" else "n3:2")
        assert pizza.clock == pizza.version.clock == {"n1": 1}
        assert pizza.clock.is_concurrent_with(soup.clock) and pizza.clock.is_concurrent_with(sushi.clock)
        assert record.clock > pizza.clock and record.clock > sushi.clock
