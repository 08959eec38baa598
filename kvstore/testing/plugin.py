"""pytest fixtures, available in every project that has kvstore installed. Unused fixtures cost nothing.

    kv_sim       a SimCluster: whole nodes in virtual time, new for each test, in milliseconds
    kv_cluster   a LocalCluster: real processes, started once for all tests that use it
    kv_db        a client of kv_cluster with a keyspace of its own, new for each test

    @pytest.mark.kvstore(nodes=5, seed=7, mode="leaderless")
    def test_carts(kv_sim): ...

The marker takes the arguments of `SimCluster` for `kv_sim`, and those of `create_keyspace` for `kv_db`. The number of
nodes of kv_cluster is an ini option: `kvstore_nodes = 3`.
"""

from collections.abc import Iterator
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from kvstore.client.sync.client import Client
    from kvstore.testing.local_cluster import LocalCluster
    from kvstore.testing.sim_cluster import SimCluster

MARKER = "kvstore(**settings): settings of the fixtures kv_sim and kv_db, for example mode='leaderless'"
_numbers = count(1)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("kvstore_nodes", "number of nodes of the fixture kv_cluster", default="3")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)


def _settings(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Combine the markers of the test, its class and its module; the closest one wins."""
    settings: dict[str, Any] = {}
    for marker in reversed(list(request.node.iter_markers("kvstore"))):
        if marker.args:
            raise pytest.UsageError(
                f"the marker kvstore takes keyword arguments, such as mode='leaderless', not {marker.args}"
            )
        settings |= marker.kwargs
    return settings


@pytest.fixture
def kv_sim(request: pytest.FixtureRequest) -> "Iterator[SimCluster]":
    """A whole cluster in this process, in virtual time. See `kvstore.testing`."""
    from kvstore.testing.sim_cluster import SimCluster

    with SimCluster(**_settings(request)) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def kv_cluster(pytestconfig: pytest.Config) -> "Iterator[LocalCluster]":
    """A cluster of real processes on 127.0.0.1, shared by all tests. A test that injects faults must remove them;
    kv_db does.
    """
    from kvstore.testing.local_cluster import LocalCluster

    with LocalCluster(int(pytestconfig.getini("kvstore_nodes"))) as cluster:
        yield cluster


@pytest.fixture
def kv_db(request: pytest.FixtureRequest, kv_cluster: "LocalCluster") -> "Iterator[Client]":
    """A client of kv_cluster with a new keyspace. All faults are removed before and after the test."""
    settings = _settings(request)
    if wrong := {"nodes", "seed", "settings"} & settings.keys():
        raise pytest.UsageError(
            f"kv_db: {', '.join(wrong)} are for kv_sim, and kv_cluster is shared: set kvstore_nodes"
        )
    kv_cluster.mend()
    name = f"test-{next(_numbers)}"
    with kv_cluster.client(keyspace=name) as db:
        db.create_keyspace(name, **settings)
        yield db
        kv_cluster.mend()
        db.drop_keyspace(name, if_exists=True, force=True)
