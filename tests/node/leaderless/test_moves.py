"""Changes of the replicas of a leaderless partition, on simulated nodes with the real client."""

import pytest

from kvstore.core.errors import InvalidRequest
from tests.node.leaderless.moving import Moving


def test_all_replicas_move_and_the_old_ones_are_deleted():
    with Moving(nodes=4, replicas=2) as moving:
        moving.db.put_many({f"k{n}": b"v" for n in range(50)})
        moving.move(*moving.spare)
        assert moving.replicas == moving.spare
        assert [moving.host(name) for name in moving.old] == [None, None]
        assert all(moving.values_on(name, "k49") == [b"v"] for name in moving.spare)
        assert moving.db.get("k7") == b"v"


def test_one_replica_becomes_three_and_one_again():
    with Moving(nodes=3, replicas=1) as moving:
        moving.db.put("a", b"1")
        moving.move(*moving.old, *moving.spare)
        moving.db.put("b", b"2")
        assert sum(moving.values_on(name, "b") == [b"2"] for name in moving.cluster.nodes) >= 2
        moving.move(moving.spare[0])
        assert (moving.db.get("a"), moving.db.get("b")) == (b"1", b"2")


def test_more_replicas_than_the_quorums_cover_are_refused():
    with Moving(nodes=4, read_quorum=2, write_quorum=2) as moving:
        with pytest.raises(InvalidRequest, match="at most 3 replicas"):
            moving.begin(*moving.old, *moving.spare)
        assert moving.step is None
