"""Watching replication on the command line: `replicas`, `--node`, clocks and read repair, on simulated nodes."""

import json

import pytest

from kvstore.testing import SimCluster
from tests.support.cli.real_client import command_line_on


@pytest.fixture
def cluster():
    with SimCluster(mode="leaderless", partitions=1) as made:
        made.pause_repair()
        yield made


@pytest.fixture
def kvstore(cluster):
    return command_line_on(cluster.client())


def test_a_stale_replica_is_shown_and_get_says_that_it_repaired_it(cluster, kvstore):
    kvstore("put", "cart", "milk", "--node", "n1", "--write", "all")
    cluster.partition(["n3"])
    kvstore("--node", "n2", "resolve", "cart", "--value", "tea")
    cluster.heal()
    assert kvstore("replicas", "cart", "-o", "table").text.splitlines() == [
        "cart is in partition p00 of default (leaderless, n=3 r=2 w=2)",
        "node  zone  state    value  vector clock    hint waits on",
        "n1    z0    current  tea    {n1: 1, n2: 1}  -",
        "n2    z1    current  tea    {n1: 1, n2: 1}  -",
        "n3    z2    stale    milk   {n1: 1}         n2",
        "n3 is stale: {n1: 1, n2: 1} on n1 descends from its {n1: 1}.",
        "A read repairs the replicas that it asks: get cart -k default --read all -v",
        "Hinted handoff and anti-entropy are paused until `local resume-repair`.",
    ]
    run = kvstore("get", "cart", "--read", "all", "-v", "--zone", "z0")
    assert run.text == "tea\n"
    assert run.err.startswith("vector clock {n1: 1, n2: 1}, read at n1 from 3 replicas, repaired n3\n")
    assert "All 3 replicas agree." in kvstore("replicas", "cart").text


def test_get_also_reports_the_repair_of_a_delete(cluster, kvstore):
    kvstore("put", "cart", "milk", "--node", "n1", "--write", "all")
    cluster.partition(["n3"])
    kvstore("del", "cart", "--node", "n1")
    cluster.heal()
    run = kvstore("get", "cart", "--node", "n3", "-v")
    assert run.code == 3 and "repaired n3" in run.err


def test_siblings_have_clocks_and_a_pipe_gains_only_a_column(kvstore):
    kvstore("put", "cart", "milk", "--node", "n1")
    kvstore("put", "cart", "tea", "--node", "n2")
    assert [row.split("\t")[4] for row in kvstore("siblings", "cart").text.splitlines()] == [
        "clock",
        "{n1: 1}",
        "{n2: 1}",
    ]
    document = json.loads(kvstore("siblings", "cart", "-o", "json").text)
    assert [each["clock"] for each in [document, *document["siblings"]]] == [{"n1": 1, "n2": 1}, {"n1": 1}, {"n2": 1}]
    assert "vector clock is {n1: 1, n2: 1}" in kvstore("siblings", "cart", "-o", "table").text


def test_a_replica_that_is_down_is_unknown(cluster, kvstore):
    cluster.kill("n2")
    run = kvstore("replicas", "cart", "-o", "json")
    assert run.code == 5
    assert [copy["state"] for copy in json.loads(run.text)["replicas"]] == ["current", "unknown", "current"]
    assert "--node n2 allows no other node" in kvstore("get", "cart", "--node", "n2").err


def test_an_unknown_node_is_refused(kvstore):
    run = kvstore("put", "cart", "milk", "--node", "n9")
    assert run.code == 2 and "there is no node 'n9'" in run.err


def test_a_key_that_no_replica_has_is_said_to_be_missing(kvstore):
    assert "No replica has a value of this key." in kvstore("replicas", "mistyped").text
