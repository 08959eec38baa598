"""Nothing that the console reads by itself repairs a stale copy, whichever node serves it."""

import json
from urllib.request import Request, urlopen

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from tests.support.gateway.stale_copies import NODES, stale_copy

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster.create(Topology.plain(3, "looking"), folder=tmp_path_factory.mktemp("looking")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    with Client(cluster.url, timeout=60) as db:
        yield db


def send(cluster, node, path, **body):
    data = json.dumps(body).encode() if body else None
    with urlopen(Request(f"http://{cluster.node(node).http}/page/{path}", data), timeout=60) as answer:
        return json.load(answer)


@pytest.mark.parametrize("stale", NODES)
def test_a_stale_copy_stays_until_it_is_read_and_repaired(cluster, db, stale):
    with stale_copy(cluster, db, stale) as space:
        path = f"keyspaces/{space.info().name}"
        for node in NODES:
            assert wait_until(lambda node=node: send(cluster, node, path)["count"], 60)
            assert len(send(cluster, node, f"{path}/keys")["records"]) == 1
            assert send(cluster, node, f"{path}/keys?siblings_only=true")["records"] == []
            assert len(send(cluster, node, f"{path}/lost")["values"]) == 1
            assert send(cluster, node, f"{path}/open", key="cart")["record"]["exists"]
            assert not send(cluster, node, f"{path}/replicas", key="cart")["agree"]
        assert space.replicas("cart").stale == [stale]

        assert send(cluster, "n1", f"{path}/read-all", key="cart")["repaired"] == [stale]


def test_a_save_from_a_stale_copy_shows_the_present_value_first(cluster, db):
    with stale_copy(cluster, db, "n1") as space:
        path = f"keyspaces/{space.info().name}"
        opened = send(cluster, "n1", f"{path}/open", key="cart")
        saved = send(cluster, "n1", f"{path}/save", key="cart", seen=opened["state"], value="mine")
        assert (opened["record"]["value"], saved["current"]["record"]["value"]) == ("milk", "milk, tea")


@pytest.mark.parametrize("settings", [{}, {"conflicts": "lww"}, {"transactions": True}], ids=["plain", "lww", "tx"])
def test_one_current_copy_has_the_state_that_a_save_expects(cluster, db, settings):
    name = db.create_keyspace("same" + "".join(settings), mode="leaderless", partitions=1, **settings).name
    space = db.keyspace(name).with_options(write="all")
    space.put("renewed", b"old", ttl="1h")
    space.expire("renewed", "2h")
    db.settle()
    seen = send(cluster, "n1", f"keyspaces/{name}/open", key="renewed")["state"]
    assert send(cluster, "n1", f"keyspaces/{name}/save", key="renewed", seen=seen, value="new") == {"current": None}
