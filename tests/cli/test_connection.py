"""Names of the cluster and keyspace that a command is connected to."""

from typing import cast

import pytest

from kvstore.cli import connection
from kvstore.cli.connection import Connection, connect, describe_automatic_choice
from kvstore.cli.global_options import GlobalOptions
from kvstore.client.routes import discovery
from kvstore.client.routes.discovery import RunningCluster
from kvstore.client.sync.client import Client
from kvstore.core.errors import NotConnected, UnknownKeyspace
from kvstore.local import clusters
from kvstore.local.clusters import ClusterInfo
from tests.support.cli.fake_client import FakeClient


@pytest.fixture
def client() -> FakeClient:
    return FakeClient()


@pytest.fixture
def here(client: FakeClient) -> Connection:
    return Connection(cast(Client, client), ("127.0.0.1:1", "127.0.0.1:2"))


def test_views_take_keyspace_and_levels(client: FakeClient, here: Connection) -> None:
    assert cast(FakeClient, here.view(GlobalOptions())) is client
    assert cast(FakeClient, here.view(GlobalOptions(keyspace="carts"))).name == "carts"
    here.view(GlobalOptions(keyspace="carts", consistency="leader"))
    assert client.store.requested == [("carts", {"consistency": "leader"})]


def test_names_are_fetched_once(client: FakeClient, here: Connection) -> None:
    assert (here.cluster_name(), here.keyspace_name(GlobalOptions()), here.mode_of("default")) == (
        "fake",
        "default",
        "leader",
    )
    client.store.error = NotConnected("gone")
    assert (here.cluster_name(), here.keyspace_name(GlobalOptions()), here.mode_of("default")) == (
        "fake",
        "default",
        "leader",
    )
    assert here.keyspace_name(GlobalOptions(keyspace="carts")) == "carts"


def test_an_unknown_keyspace_has_no_mode(here: Connection) -> None:
    with pytest.raises(UnknownKeyspace):
        here.mode_of("none")


def test_a_local_cluster_is_known_by_its_addresses(here: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    def info(name: str, url: str, state: str = "killed") -> ClusterInfo:
        return ClusterInfo(name, url, "somewhere", (("n1", state),), False, 0.0)

    monkeypatch.setattr(clusters, "list_clusters", lambda: [info("other", "kv://127.0.0.1:9")])
    assert here.local_name() is None
    known = [info("other", "kv://127.0.0.1:9"), info("demo", "kv://127.0.0.1:2,127.0.0.1:3")]
    monkeypatch.setattr(clusters, "list_clusters", lambda: known)
    assert here.local_name() == "demo"
    known.append(info("its-heir", "kv://127.0.0.1:2", "up"))
    assert here.local_name() == "its-heir", "it has the port now"


def test_http_addresses_come_from_the_ring(here: Connection) -> None:
    assert here.http_addresses() == {"n1": "127.0.0.1:1", "n2": "127.0.0.1:2"}  # n3 has none


def test_of_several_local_clusters_the_one_that_is_taken_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    def running(name: str) -> RunningCluster:
        return RunningCluster(name, f"kv://127.0.0.1:{len(name)}", 1, "somewhere", 0.0)

    found = [running("newer"), RunningCluster("demo", "kv://127.0.0.1:4", 0, "somewhere", 0.0)]
    monkeypatch.setattr(discovery, "registered", lambda: found)
    assert describe_automatic_choice(GlobalOptions(), ("127.0.0.1:4",)) == "", "a profile chose"
    assert describe_automatic_choice(GlobalOptions(cluster="newer"), ("127.0.0.1:5",)) == ""
    output = "the local cluster demo is down; using newer; `kvstore local start -c demo` starts its nodes again, with"
    assert describe_automatic_choice(GlobalOptions(), ("127.0.0.1:5",)).startswith(output)
    found.pop()
    assert describe_automatic_choice(GlobalOptions(), ("127.0.0.1:5",)) == ""


def test_connecting_to_a_closed_port_fails_fast() -> None:
    with pytest.raises(NotConnected):
        connect(GlobalOptions(cluster="kv://127.0.0.1:1", timeout=20.0))
    assert connection.HEALTH_TIMEOUT_S < 5
