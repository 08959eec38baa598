"""pytest fixtures, available in every project that has kvstore installed. Unused fixtures cost nothing.

    kv_sim       a SimCluster: whole nodes in virtual time, new for each test, in milliseconds
    kv_cluster   a LocalCluster: real processes, started once for all tests that use it
    kv_db        a client of kv_cluster with a keyspace of its own, new for each test

    @pytest.mark.kvstore(nodes=5, seed=7, mode="leaderless")
    def test_carts(kv_sim): ...

The marker takes the arguments of `SimCluster` for `kv_sim`, and those of `create_keyspace` for `kv_db`. The number of
nodes of kv_cluster is an ini option: `kvstore_nodes = 3`. During a test with one of these fixtures,
`kvstore.connect()` reaches its cluster.
"""

from collections.abc import Iterator
from inspect import iscoroutinefunction, unwrap
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from kvstore.client.sync.client import Client
    from kvstore.testing.local_cluster import LocalCluster
    from kvstore.testing.sim_cluster import SimCluster

MARKER = "kvstore(**settings): settings of the fixtures kv_sim and kv_db, for example mode='leaderless'"
CLEANUP_TIMEOUT_S = 30
_SIMULATION = pytest.StashKey["SimCluster"]()
_numbers = count(1)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("kvstore_nodes", "number of nodes of the fixture kv_cluster", default="3")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an `async def` test with kv_sim on the event loop of the simulation, where virtual time passes."""
    cluster = pyfuncitem.stash.get(_SIMULATION, None)
    if cluster is None:
        return None
    test = pyfuncitem.obj
    if pyfuncitem.get_closest_marker("asyncio"):  # pytest-asyncio has wrapped it in a plain function
        test = unwrap(test, stop=iscoroutinefunction)
    if not iscoroutinefunction(test):
        return None
    cluster.run(test(**{name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}))
    return True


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
def kv_sim(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> "Iterator[SimCluster]":
    """A whole cluster in this process, in virtual time. See `kvstore.testing`."""
    from kvstore.testing.redirection import redirect_to_simulation
    from kvstore.testing.sim_cluster import SimCluster

    with SimCluster(**_settings(request)) as cluster:
        redirect_to_simulation(monkeypatch, cluster)
        request.node.stash[_SIMULATION] = cluster
        yield cluster
        del request.node.stash[_SIMULATION]


@pytest.fixture(scope="session")
def kv_cluster(pytestconfig: pytest.Config) -> "Iterator[LocalCluster]":
    """A cluster of real processes on 127.0.0.1, shared by all tests. A test that injects faults must remove them;
    kv_db does.
    """
    from kvstore.testing.local_cluster import LocalCluster

    with LocalCluster(int(pytestconfig.getini("kvstore_nodes"))) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _kv_cluster_url(request: pytest.FixtureRequest) -> None:
    """Redirect to kv_cluster in the tests that use it. That fixture itself lasts beyond them."""
    if "kv_cluster" in request.fixturenames:
        from kvstore.testing.redirection import redirect_to_url

        if url := getattr(request.getfixturevalue("kv_cluster"), "url", None):  # a project may replace the fixture
            redirect_to_url(request.getfixturevalue("monkeypatch"), url)


@pytest.fixture
def kv_db(
    request: pytest.FixtureRequest, kv_cluster: "LocalCluster", monkeypatch: pytest.MonkeyPatch
) -> "Iterator[Client]":
    """A client of kv_cluster with a new keyspace, which the other clients of the test use by default, too.

    All faults are removed before and after the test. So are, after it, the keyspaces, users and roles that it created.
    """
    from kvstore.testing.inventory import remove_additions, take_inventory

    settings = _settings(request)
    if wrong := {"nodes", "seed", "settings"} & settings.keys():
        raise pytest.UsageError(
            f"kv_db: {', '.join(wrong)} are for kv_sim, and kv_cluster is shared: set kvstore_nodes"
        )
    kv_cluster.mend()
    name = f"test-{next(_numbers)}"
    monkeypatch.setenv("KVSTORE_URL", f"{kv_cluster.url}/{name}")
    with kv_cluster._test_scope(name):
        administrator = kv_cluster.client(timeout=CLEANUP_TIMEOUT_S)  # the test may close its own client
        before = take_inventory(administrator)
        db = kv_cluster.client()
        db.create_keyspace(name, **settings)
        yield db
        kv_cluster.mend()
        db.close()
        remove_additions(administrator, before)
