"""Watches, cursors and sessions of the real client, while replicas move in a simulated cluster."""

import pytest

from kvstore import EventKind
from kvstore.core import change_feed
from kvstore.core.errors import FeedCompacted
from kvstore.testing import SimCluster

MODES = ["leader", "leaderless", "multileader"]


def move(cluster, db, count=1):
    """Replace the first replicas of the only partition by nodes that have none."""
    (partition,) = db.partitions()
    spare = [node for node in cluster.nodes if node not in partition.replicas]
    after = (*partition.replicas[count:], *spare[:count])
    db.cluster.move(partition.group, after)
    for _ in range(100):
        cluster.sleep(0.3)
        if not any(machine.node.ring.changes for machine in cluster._cluster.up()):
            break
    assert set(db.partitions()[0].replicas) == set(after)


def keys_until(watch, *wanted):
    """Return the keys of the next events, until they include these."""
    keys = set()
    while not keys >= set(wanted):
        event = next(watch)
        keys |= {event.key} if event.kind is EventKind.PUT else set()
    return keys


@pytest.mark.parametrize("mode", MODES)
def test_watches_cursors_and_sessions_continue(mode):
    with SimCluster(nodes=4, seed=1, mode=mode, partitions=1, replicas=3) as cluster:
        db = cluster.client()
        with db.watch() as watch, db.session() as session:
            first_cursor = watch.cursor
            session.put("before", b"1")
            move(cluster, db)
            assert session.get("before") == b"1"
            session.put("after", b"2")
            assert keys_until(watch, b"before", b"after") == {b"before", b"after"}
        with db.watch(since=first_cursor) as resumed:
            assert keys_until(resumed, b"before", b"after") == {b"before", b"after"}


def test_a_leaderless_watch_outlives_all_replicas_that_it_began_with(monkeypatch):
    monkeypatch.setattr(change_feed, "PROPAGATION_S", 3.0)
    with SimCluster(nodes=3, seed=2, mode="leaderless", partitions=1, replicas=2) as cluster:
        db = cluster.client()
        with db.watch(progress=1) as watch:
            for key in (b"a", b"b"):
                move(cluster, db)
                db.put(key, b"1")
                assert keys_until(watch, key) == {key}
                until = cluster.now + 4
                while key == b"a" and cluster.now < until:
                    next(watch)


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_leaderless_watch_reports_the_gap_if_all_replicas_move_at_once(is_resumed):
    with SimCluster(nodes=4, seed=3, mode="leaderless", partitions=1, replicas=2) as cluster:
        db = cluster.client()
        with db.watch() as watch, db.watch(snapshot=True, progress=1) as restarting:
            move(cluster, db, 2)
            db.put("a", b"1")
            with pytest.raises(FeedCompacted):
                next(db.watch(since=watch.cursor) if is_resumed else watch)
            kinds = [next(restarting).kind for _ in range(4)]
            assert EventKind.COMPACTED in kinds and EventKind.SNAPSHOT in kinds


@pytest.mark.parametrize("mode", ["leader", "multileader"])
def test_a_client_outlives_all_nodes_of_its_url(mode):
    with SimCluster(nodes=1, seed=4, mode=mode, partitions=2) as cluster:
        db = cluster.client()
        with db.watch() as watch, db.session() as session:
            session.put("before", b"1")
            assert keys_until(watch, b"before") == {b"before"}
            cluster.add_node()
            cluster.sleep(2)  # until it is no longer joining
            db.cluster.leave("n1")
            db.cluster.commit()
            db.cluster.wait(timeout=60)
            cluster.sleep(3)
            assert [node.id for node in db.nodes()] == ["n2"]
            assert session.get("before") == b"1"
            session.put("after", b"2")
            assert keys_until(watch, b"after") == {b"after"}
        runtime = db._inner._runtime
        attempts = {each.address: each.failures for each in runtime.pool.connections}
        for number in range(20):
            db.put(f"k{number}", b"v")
            db.status()
            cluster.sleep(0.2)
        assert {each.address: each.failures for each in runtime.pool.connections} == attempts
