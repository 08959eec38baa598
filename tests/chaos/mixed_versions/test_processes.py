"""Real nodes of an earlier revision and of today's serve together, and each takes over the other one's data."""

from collections.abc import Iterator

import pytest

import kvstore
from chaos.mixed_versions.processes import MixedCluster, mixed_cluster
from chaos.mixed_versions.revisions import RELEASES
from kvstore.core.errors import ConfigError
from kvstore.local.topology import Topology
from tests.support.seeds import heavy_after

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MODES = ("leader", "leaderless", "multileader")


@pytest.fixture
def cluster(release) -> Iterator[MixedCluster]:
    try:
        with mixed_cluster(release, Topology.plain(3, "mixed")) as made:
            yield made
    except ConfigError as error:
        pytest.skip(str(error))


@pytest.mark.parametrize("release", heavy_after(1, reversed(RELEASES)))  # test_nodes.py simulates each release
def test_all_modes_are_served_while_a_cluster_is_upgraded_and_back(cluster: MixedCluster, release) -> None:
    """In one session: it reads what it wrote, whichever version answers."""
    assert [cluster.is_upgraded(node) for node in cluster.nodes] == [True, False, True]
    with kvstore.Client(cluster.url, timeout=30) as db, db.session() as session:
        for mode in MODES:
            db.create_keyspace(mode, mode=mode)
        if release == "2c0d979":  # its nodes do not know the call
            for _ in range(6):  # whichever node gets it first
                assert db.hold_level() == ["n2"]
        written: dict[str, bytes] = {}
        for turn, node in enumerate(cluster.nodes):
            written[f"turn:{turn}"] = b"%d" % turn
            for mode in MODES:
                session.keyspace(mode).put(f"turn:{turn}", b"%d" % turn)
            cluster.restart(node)
            for mode in MODES:
                assert session.keyspace(mode).get_many(written) == written
    assert [cluster.is_upgraded(node) for node in cluster.nodes] == [False, True, False]
