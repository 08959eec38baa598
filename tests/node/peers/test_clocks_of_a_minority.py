"""The clocks or logs of a minority do not move the time of leader mode on the other nodes."""

import pytest

from kvstore.testing import SimCluster


def create_with_key_at(db, name, nodes):
    """Create a keyspace. Return it, and a key whose replicas are these nodes, of which the first one leads."""
    db.create_keyspace(name, replicas=len(nodes), partitions=8)
    space = db.keyspace(name)
    return space, next(key for key in map(str, range(100)) if [each.id for each in space.where(key).replicas] == nodes)


@pytest.mark.detects("running-time-needs-a-majority")
def test_clocks_that_differ_steadily_move_no_time_and_cause_no_warning():
    with SimCluster(3) as cluster:
        db = cluster.client()
        pairs, visit = create_with_key_at(db, "pairs", ["n1", "n2"])
        single, session = create_with_key_at(db, "single", ["n3"])
        cluster.shift_clock("n1", 8)
        cluster.shift_clock("n2", -3)
        cluster.sleep(32)  # a peer takes half a minute to believe that a time was set back

        # The clock that is ahead stamps a log of the node that is behind.
        single.put(session, b"", ttl=10)
        pairs.put(visit, b"")
        cluster.sleep(0.5)
        nodes = db.status().nodes

        cluster.sleep(9)
        assert single.get(session) == b""
        assert [node["time_ahead_ms"] for node in nodes] == [0, 0, 0]
        assert "time of leader mode" not in str([node["warnings"] for node in nodes])


@pytest.mark.parametrize("is_corrected", [False, True])
def test_a_node_that_has_written_with_a_wrong_clock_while_cut_off_deletes_nothing_elsewhere(is_corrected):
    with SimCluster(3) as cluster:
        db = cluster.client()
        _, visit = create_with_key_at(db, "single", ["n3"])
        sessions = {f"session:{number}": b"" for number in range(20)}
        db.put_many(sessions, ttl=3_600)

        cluster.kill("n3")
        cluster.partition(["n1", "n2"], ["n3"])
        cluster.shift_clock("n3", 7_200)
        cluster.start("n3", wait=False)
        cluster.sleep(5)
        cluster.client(near="n3").keyspace("single").put(visit, b"")

        if is_corrected:
            cluster.shift_clock("n3", -7_200)
        cluster.heal()
        cluster.sleep(40)
        assert db.get_many(list(sessions)) == sessions
        assert [node["time_ahead_ms"] for node in db.status().nodes] == [0, 0, 0]
