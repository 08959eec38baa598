"""-v tells people what the nodes did."""

import pytest

from kvstore.node.leader.transactions.transaction_coordinator import TransactionCoordinators
from kvstore.testing import SimCluster
from tests.support.cli.real_client import command_line_on


@pytest.mark.parametrize(("nodes", "mode"), [(3, "leader"), (9, "leader"), (3, "leaderless")])
def test_two_phases_are_named_exactly_if_a_coordinator_ran(monkeypatch, nodes, mode):
    begun = []
    begin = TransactionCoordinators.begin
    monkeypatch.setattr(TransactionCoordinators, "begin", lambda *given: begun.append(begin(*given)))

    with SimCluster(nodes=nodes, seed=1) as cluster:
        kvstore = command_line_on(cluster.client())
        kvstore("keyspace", "create", "k", "--mode", mode, *["--transactions"] * (mode == "leaderless"))
        for script in (b"get ann", b"put ann 1", b"put ann 1\nput bob 1", b"get bob\nput ann 2", b"del ann\ndel dee"):
            for options in ([], ["--acks", "all"] * (mode == "leader")):
                begun.clear()
                run = kvstore("txn", "-vk", "k", "-o", "table", *options, stdin=script)
                assert run.code == 0 and ("two-phase" in run.err) == bool(begun), (script, run.err)


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
def test_answers_fit_a_terminal_and_pipes_keep_the_version(mode):
    with SimCluster(nodes=9, mode=mode, seed=1) as cluster:
        db = cluster.client()
        kvstore = command_line_on(db)
        assert kvstore("put", "a", "1").text.strip() == str(db.read("a").version)
        assert kvstore("put", "ann", "1", "-o", "table").text.startswith("OK  p01 at n")
        assert "p00\t0\t" in (counts := kvstore("count", "--by-partition").text) and "p01\t1\t" in counts

        story = kvstore("get", "ann", "-v", "-o", "table").err.splitlines()
        assert "p01" in story[0] and len(story) <= 4 and max(map(len, story)) <= 80
        assert len(str(db.status()).splitlines()) == 10

        cluster.kill("n9")
        cluster.sleep(5)
        assert "can lose" not in kvstore("status").text
