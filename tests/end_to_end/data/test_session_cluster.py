"""Sessions on real processes: a client of a lagging node gets no stale data, in any mode."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("patient_clients")]

TIMEOUT_S = 60.0
MODES = ("leader", "leaderless", "multileader")
KEYS = [f"k{number}" for number in range(20)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="trial"), folder=tmp_path / "trial") as made:
        yield made


def near(cluster: ProcessCluster, zone: str) -> Client:
    """A client that accepts any replica, and prefers the one in this zone."""
    return Client(f"{cluster.url}?zone={zone}", timeout=TIMEOUT_S)


def test_a_token_that_moves_to_a_node_that_is_behind_finds_what_it_has_seen(cluster: ProcessCluster) -> None:
    with near(cluster, "z1") as here, near(cluster, "z3") as there:
        for mode in MODES:
            here.create_keyspace(mode, mode=mode, partitions=4)
            everywhere = {"acks": "all"} if mode == "leader" else {"write": "all"}
            here.keyspace(mode).with_options(**everywhere).put_many(dict.fromkeys(KEYS, b"old"))
        with here.session() as session:
            for mode in MODES:
                session.keyspace(mode).get_many(KEYS)
            cluster.partition([1, 2], [3])
            for mode in MODES:
                session.keyspace(mode).put_many(dict.fromkeys(KEYS, b"new"))
            token = session.token
        moved = there.session(token)
        for mode in MODES:
            assert moved.keyspace(mode).get_many(KEYS) == dict.fromkeys(KEYS, b"new"), mode
        with near(cluster, "z3") as newcomer:  # `there` stays with the leader that it has read
            alone = newcomer.keyspace("multileader").get_many(KEYS)
        assert alone == dict.fromkeys(KEYS, b"old"), "the node was behind, as a client without a session sees"
        cluster.heal()
        for mode in MODES:
            moved.keyspace(mode).put_many(dict.fromkeys(KEYS, b"newer"))
            back = here.session(moved.token).keyspace(mode)
            assert back.get_many(KEYS) == dict.fromkeys(KEYS, b"newer"), "its writes replace what it has seen"
