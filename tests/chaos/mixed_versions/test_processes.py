"""Real nodes of the last release and of today's serve together, and each takes over the other one's data."""

from collections.abc import Iterator

import pytest

import kvstore
from chaos.mixed_versions.processes import MixedCluster, mixed_cluster
from chaos.mixed_versions.revisions import LAST_RELEASE
from kvstore.core.errors import ConfigError
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MODES = ("leader", "leaderless", "multileader")


@pytest.fixture
def cluster() -> Iterator[MixedCluster]:
    try:
        with mixed_cluster(LAST_RELEASE, Topology.plain(3, "mixed")) as made:
            yield made
    except ConfigError as error:
        pytest.skip(str(error))


def test_all_modes_are_served_while_a_cluster_is_upgraded_and_back(cluster: MixedCluster) -> None:
    """In one session: it reads what it wrote, whichever version answers."""
    assert [cluster.is_upgraded(node) for node in cluster.nodes] == [True, False, True]
    with kvstore.Client(cluster.url, timeout=30) as db, db.session() as session:
        for mode in MODES:
            db.create_keyspace(mode, mode=mode)
        written: dict[str, bytes] = {}
        for turn, node in enumerate(cluster.nodes):
            written[f"turn:{turn}"] = b"%d" % turn
            for mode in MODES:
                session.keyspace(mode).put(f"turn:{turn}", b"%d" % turn)
            cluster.restart(node)
            for mode in MODES:
                assert session.keyspace(mode).get_many(written) == written
    assert [cluster.is_upgraded(node) for node in cluster.nodes] == [False, True, False]
