"""`settle` returns only when the replicas agree, in every mode, and otherwise says what is missing."""

import runpy
from pathlib import Path

import pytest

from kvstore.core.errors import Unavailable
from kvstore.testing import SimCluster

ROOT = Path(__file__).parents[2]
KEYS = [f"k{number}" for number in range(12)]


def values_at_replicas(db, key):
    return [list(copy.values) for copy in db.replicas(key).copies]


@pytest.mark.parametrize(
    ("nodes", "settings"),
    [
        (3, {"mode": "leader"}),
        (3, {"mode": "multileader"}),
        (3, {"mode": "multileader", "topology": "ring"}),
        (3, {"mode": "leaderless"}),
        (9, {"mode": "leaderless", "sloppy": True, "partitions": 4}),
    ],
)
def test_after_a_partition_every_replica_has_every_write(nodes, settings):
    with SimCluster(nodes=nodes, seed=3, **settings) as cluster:
        db = cluster.client(near="n1", timeout=30)
        cluster.partition(["n3"])
        for key in KEYS:
            db.put(key, b"new")
        with pytest.raises(Unavailable, match=r"do not agree yet: .*n3"):
            cluster.settle(timeout=1)

        cluster.heal()
        cluster.settle()
        for key in KEYS:
            assert values_at_replicas(db, key) == [[b"new"]] * 3


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
def test_a_node_that_is_down_is_not_awaited(mode):
    with SimCluster(seed=1, mode=mode) as cluster:
        db = cluster.client(near="n2", timeout=30)
        cluster.kill("n1")
        db.put("k", b"new")
        cluster.settle(timeout=20)
        with pytest.raises(Unavailable, match="n1 is down"):
            db.settle(timeout=1)

        cluster.start("n1")
        cluster.settle()
        assert values_at_replicas(db, "k") == [[b"new"]] * 3


def test_a_stale_replica_is_awaited_while_repair_is_paused():
    with SimCluster(seed=1, mode="leaderless") as cluster:
        cluster.pause_repair()
        cluster.partition(["n3"])
        cluster.client(near="n1").put("k", b"new")
        cluster.sleep(5)
        cluster.heal()
        with pytest.raises(Unavailable, match=r"n3 lacks 1 write .* while repair is paused"):
            cluster.settle(timeout=5)
        cluster.resume_repair()
        cluster.settle()


def test_the_example_with_siblings(capsys):
    runpy.run_path(str(ROOT / "docs/examples/siblings.py"), run_name="__main__")
    assert capsys.readouterr().out.splitlines() == [
        "sibling ['milk', 'tea'] has the dot n1:2",
        "sibling ['milk', 'jam'] has the dot n3:1",
        "concurrent: True",
        "the key's clock {n1: 2, n3: 1} descends from {n1: 1} True",
        "Bob reads ['jam', 'milk', 'tea']",
    ]
