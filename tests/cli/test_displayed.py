"""Writes of the shell and `resolve` replace what was shown, and nothing else."""

import pytest

from kvstore.cli import displayed
from kvstore.testing import SimCluster
from tests.support.cli.fake_shell import ShellDriver
from tests.support.cli.real_client import command_line_on


@pytest.fixture(params=["leaderless", "multileader"])
def cluster(request, monkeypatch):
    monkeypatch.setattr(displayed, "ARRIVAL_CHECK_S", 0)
    with SimCluster(mode=request.param, seed=1) as made:
        yield made


@pytest.fixture
def db(cluster):
    return cluster.client().with_options(write="all")


@pytest.fixture
def shell(cluster):
    return ShellDriver(command_line_on(cluster.client()), is_terminal=True)


def values(cluster):
    cluster.settle()
    return sorted(one.value for one in cluster.client().read("k").siblings)


@pytest.mark.parametrize("listing", ["siblings k", "get k", "\\peek k"])
def test_a_later_sibling_stays(cluster, db, shell, listing):
    db.put("k", b"tea")
    db.put("k", b"jam")
    shell.run_line(listing)
    db.put("k", b"late")
    shell.run_line("resolve k --pick 2")
    assert values(cluster) == [b"jam", b"late"]


def test_numbers_that_have_shifted_are_refused(cluster, db, shell):
    tea = db.put("k", b"tea")
    db.put("k", b"jam")
    shell.run_line("siblings k")
    token = shell.line("siblings", "k", is_terminal=True).text.split()[-1]
    db.put("k", b"tea and milk", context=tea)

    assert "nothing was written" in shell.run_line("resolve k --pick 1")
    assert shell.line("resolve", "k", "--pick", "1", "--context", token).code == 4
    assert shell.line("resolve", "k", "--value", "rye", "--context", token).code == 0
    assert values(cluster) == [b"rye", b"tea and milk"]


@pytest.mark.parametrize(("choice", "seconds"), [("--pick 1", 10), ("--pick 2", 20), ("--merge json-union", 20)])
def test_the_expiry_stays(cluster, db, shell, choice, seconds):
    db.put("k", b"[1]", ttl=10)
    db.put("k", b"[2]", ttl=20)
    cluster.sleep(5)
    assert "replaced: [1] | [2]" in shell.run_line(f"resolve k {choice}")
    cluster.sleep(seconds - 6)
    assert db.get("k")
    cluster.sleep(2)
    assert db.get("k") is None


def test_puts_at_two_nodes_conflict_only_across_a_network_partition(cluster, shell):
    shell.run_line("put k soup --node n1 --write all")
    shell.run_line("put k salad --node n3")
    assert values(cluster) == [b"salad"]

    cluster.partition(["n3"])
    shell.run_line("put k pizza --node n1")
    assert "n3 does not have the value that was shown" in shell.run_line("put k sushi --node n3 --write 1")
    cluster.heal()
    assert values(cluster) == [b"pizza", b"sushi"]


@pytest.mark.parametrize(("is_interactive", "left"), [(True, [b"both", b"late"]), (False, [b"a", b"both", b"late"])])
def test_a_put_replaces_the_siblings_that_a_person_has_seen(cluster, db, shell, is_interactive, left):
    shell.shell.is_interactive = is_interactive
    shell.run_line("put k b --write all")
    db.put("k", b"a")
    assert "put k VALUE --replace" in shell.run_line("get k")
    db.put("k", b"late")
    shell.run_line("put k both")
    assert values(cluster) == left

    shell.run_line("put k one --replace --ttl 1h")
    assert values(cluster) == [b"one"]


def test_a_put_replaces_the_value_that_was_shown_before_a_split(cluster, db, shell):
    shell.run_line("put k first --write all")
    for partitions in (2, 4):
        shell.run_line("get k")
        shell.run_line(f"keyspace alter default --partitions {partitions} --yes")
        assert cluster.client().info().partitions == partitions
        shell.run_line(f"put k {partitions}")
        assert values(cluster) == [b"%d" % partitions]


def test_a_put_prints_its_dot(cluster, db, shell):
    for number, options in enumerate(["n1", "n1", "n2", "n3 --replace", "n1 --replace"]):
        printed = shell.line(*f"put k {number} -v --write all --node {options}".split(), is_terminal=True)
        assert f"  {db.read('k').siblings[-1].dot}" in printed.text
        assert "{" not in printed.text + printed.err
