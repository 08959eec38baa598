"""The verbs about members, plans and the settings of keyspaces, on simulated clusters."""

import json

import pytest

from kvstore.cli.context import Context
from kvstore.testing import SimCluster
from tests.support.cli.real_client import command_line_on


@pytest.fixture
def cluster():
    with SimCluster(nodes=4, seed=1, partitions=2) as cluster:
        yield cluster


@pytest.fixture
def kvstore(cluster):
    return command_line_on(cluster.client())


def document(kvstore, *words):
    return json.loads(kvstore(*words, "-o", "json").text)


def states(kvstore):
    return {each["node"]: each["state"] for each in document(kvstore, "cluster", "members", "--all")["members"]}


def test_leave_shows_the_plan_asks_and_waits(kvstore):
    run = kvstore("cluster", "leave", "n1", stdin=b"y\n", is_terminal=True)
    assert run.code == 0 and "Commit: leave n1? [y/N]" in run.err and " moves · " in run.err
    assert "n1 (z0)  n4 (z0)" in run.text and "→ 0" in run.text and "OK  n1 has left the cluster" in run.text
    assert states(kvstore)["n1"] == "gone" and "n1" not in kvstore("cluster", "members").text
    assert kvstore("status").code == 0


@pytest.mark.parametrize(
    ("words", "answer", "code", "message"),
    [
        (["leave", "n1"], None, 2, "add --yes"),
        (["leave", "n1"], b"n\n", 1, "cancelled, nothing was changed"),
        (["leave", "n1", "n9", "--yes"], None, 2, "there is no node 'n9'"),
        (["leave", "n1", "n2", "--yes", "--force"], None, 1, "keyspace default needs 3 nodes"),
        (["replace", "n1", "n4", "--yes"], None, 2, "n1 is up"),
        (["weight", "n1", "0", "--yes"], None, 2, "must be from 1"),
        (["weight", "n1", "abc", "--yes"], None, 2, "is not a whole number"),
        (["commit", "--yes"], None, 1, "no change is staged"),
        (["move", "p07", "n1", "n4"], None, 2, "has p00 to p01"),
    ],
)
def test_a_change_that_is_not_committed_leaves_nothing_staged(kvstore, words, answer, code, message):
    run = kvstore("cluster", *words, stdin=answer or b"", is_terminal=answer is not None)
    assert run.code == code and message in run.err
    plan = document(kvstore, "cluster", "plan")
    assert (plan["staged"], plan["committed"], plan["is_settled"]) == ([], [], True)


def test_a_refused_change_leaves_that_of_another_client_staged(cluster, monkeypatch):
    db = cluster.client()
    leave = type(db.cluster).leave
    monkeypatch.setattr(type(db.cluster), "leave", lambda self, node: (self.set_weight("n2", 200), leave(self, node)))
    assert command_line_on(db)("cluster", "leave", "n9", "--yes").code == 2
    assert len(db.cluster.plan().staged) == 1


def test_staged_changes_are_committed_only_together(kvstore):
    assert "cluster commit begins" in kvstore("keyspace", "alter", "default", "-n", "2", "--stage").text
    refused = kvstore("cluster", "leave", "n1", "--yes")
    assert refused.code == 1 and "staged already: set the replicas of default to 2" in refused.err
    assert "cluster of two" in kvstore("cluster", "leave", "n1", "n2", "--stage").text
    assert "n1, n2 have left" in kvstore("cluster", "commit", "--yes").text
    status = kvstore("status")
    assert status.code == 0 and "a cluster of two nodes tolerates no failure" in status.text
    assert document(kvstore, "keyspace", "describe")["n"] == 2


def test_a_change_that_was_staged_during_the_question_is_neither_committed_nor_discarded(cluster, kvstore, monkeypatch):
    monkeypatch.setattr(Context, "confirm", lambda self, question: cluster.client().cluster.rebalance())
    run = kvstore("cluster", "leave", "n1")
    assert run.code == 2 and "have changed since the plan was shown" in run.err
    plan = document(kvstore, "cluster", "plan")
    assert (len(plan["staged"]), plan["committed"]) == (2, [])


def test_force_names_the_partitions_at_risk(cluster, kvstore):
    kvstore("keyspace", "create", "carts", "--mode", "leaderless", "--write-quorum", "1", "--partitions", "4")
    cluster.kill("n2")
    cluster.sleep(5)
    run = kvstore("cluster", "leave", "n2", "--yes")
    assert run.code == 1 and "keyspace carts, partitions 0, 1, 2, 3: acknowledged writes may be lost" in run.err
    assert kvstore("cluster", "leave", "n2", "--yes", "--force").code == 0 and states(kvstore)["n2"] == "gone"


def test_a_move_that_hangs_names_its_partition_and_can_be_cancelled(cluster, kvstore):
    kvstore("keyspace", "create", "carts", "--mode", "leaderless", "-n", "1", "--partitions", "1")
    (source,) = document(kvstore, "keyspace", "describe", "carts")["layout"][0]["replicas"]
    target = "n3" if source == "n4" else "n4"
    assert kvstore("cluster", "move", "p00", source, target, "-k", "carts", "--no-wait").code == 0
    cluster.kill(target)
    run = kvstore("cluster", "plan", "--wait", "--timeout", "10s")
    assert run.code == 5 and "waiting: partition 0 of carts (" in run.err and f"{target} is down" in run.err
    assert f"partition 0 of carts moves from {source} to {target}" in kvstore("status").text
    assert "cancelled: 1 running move" in kvstore("cluster", "cancel", "--yes").text
    cluster.start(target)
    assert kvstore("cluster", "plan", "--wait").code == 0
    assert document(kvstore, "cluster", "move", "0", source, target, "-k", "carts")["replicas"] == [target]


def test_a_move_that_is_switching_is_not_reported_as_cancelled(cluster, kvstore):
    db = cluster.client()
    db.create_keyspace("carts", mode="leaderless", replicas=1, partitions=1)
    (partition,) = db.keyspace("carts").partitions()
    target = "n3" if "n4" in partition.replicas else "n4"
    db.cluster.move(partition.group, [target])
    while db.cluster.plan().running[0].can_cancel:
        cluster.sleep(0.005)
    cluster.pause(target)
    run = kvstore("cluster", "cancel", "--yes")
    assert run.code == 1 and "1 running move cannot be cancelled any more" in run.err


def test_pause_resume_drain_and_balance(kvstore):
    kvstore("cluster", "pause")
    run = kvstore("cluster", "leave", "n1", "--yes")
    assert run.code == 5 and "committed, but moves are paused" in run.err
    assert "leaving" in kvstore("status").text
    kvstore("cluster", "cancel", "--yes")
    assert kvstore("cluster", "resume").code == 0 and states(kvstore)["n1"] == "up"
    leader = document(kvstore, "where", "a")[0]["leader"]
    assert kvstore("cluster", "drain", leader).code == 0
    (node,) = (each for each in document(kvstore, "status")["nodes"] if each["id"] == leader)
    assert (node["leads"], node["is_drained"]) == (0, True)
    assert kvstore("cluster", "undrain", leader).code == 0 and "drained" not in kvstore("cluster", "members").text
    assert [kvstore("cluster", "balance", *words).text for words in ([], ["off"], [])] == ["on\n", "off\n", "off\n"]


def test_the_hub_can_be_unset(kvstore):
    star = ("--mode", "multileader", "--topology", "star", "--hub", "n1")
    assert document(kvstore, "keyspace", "create", "logs", *star)["hub"] == "n1"
    assert kvstore("keyspace", "alter", "logs", "--hub", "").code == 2
    assert not document(kvstore, "keyspace", "alter", "logs", "--no-hub")["hub"]


def test_hash_tags(kvstore):
    assert document(kvstore, "keyspace", "create", "shop", "--partitions", "1", "--hash-tags")["hash_tags"]
    for words in (["keyspace", "list"], ["keyspace", "describe", "shop"], ["explain", "shop"]):
        assert "hash tags" in kvstore(*words, "-o", "table").text.lower()
    assert "hash tags yes → no" in kvstore("keyspace", "alter", "shop", "--no-hash-tags", "-o", "table").text
    assert "hash tags no → yes" in kvstore("keyspace", "alter", "shop", "--hash-tags", "-o", "table").text
    assert kvstore("keyspace", "alter", "shop", "--hash-tags", "--no-hash-tags").code == 2
    assert "one partition, and default has 2" in kvstore("keyspace", "alter", "default", "--hash-tags").err


def test_a_quorum_of_zero_returns_to_a_majority(kvstore):
    kvstore("keyspace", "create", "carts", "--mode", "leaderless", "--read-quorum", "1", "--write-quorum", "3")
    changed = document(kvstore, "keyspace", "alter", "carts", "--read-quorum", "0", "--write-quorum", "0")
    assert (changed["read_quorum"], changed["write_quorum"]) == (2, 2)


def test_alter(cluster, kvstore):
    run = kvstore("keyspace", "alter", "default", "--history", "1h", "--ttl", "10min", "--quota", "100", "-o", "table")
    assert "history 1 min → 1 h, ttl none → 10 min, quota none → 100 B" in run.text
    assert "the longer history begins now" in run.err
    for key in "abcdefgh":
        kvstore("put", key, "x" * 100)
    cluster.sleep(8)
    assert "writes may not add data" in kvstore("status").text
    assert "raise it with `kvstore keyspace alter`" in kvstore("put", "new", "1").err
    changed = document(kvstore, "keyspace", "alter", "default", "--ttl", "0", "--quota", "0")
    assert (changed["ttl_ms"], changed["quota_bytes"], changed["history_seconds"]) == (None, None, 3600)
    for words, message in [
        ([], "no setting is given"),
        (["--partitions", "4"], "cannot be merged"),
        (["-n", "2", "--ttl", "1"], "separate commands"),
        (["--read-quorum", "2"], "for mode leaderless"),
    ]:
        run = kvstore("keyspace", "alter", "default", *words)
        assert run.code == 2 and message in run.err
