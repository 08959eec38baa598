"""`keyspace alter --partitions` and `keyspace cancel-split`, on simulated clusters."""

import json
import re

import pytest

from kvstore.cli import plan_view
from kvstore.testing import SimCluster
from tests.support.cli.real_client import command_line_on

SPLIT = ("keyspace", "alter", "notes", "--partitions", "4")


@pytest.fixture
def cluster():
    with SimCluster(nodes=4, seed=1, partitions=2) as cluster:
        db = cluster.client()
        db.create_keyspace("notes", mode="multileader", replicas=3, partitions=1)
        db.keyspace("notes").put_many({f"key:{number}": b"v" for number in range(30)}, write="all")
        yield cluster


@pytest.fixture
def kvstore(cluster):
    return command_line_on(cluster.client())


def document(kvstore, *words):
    return json.loads(kvstore(*words, "-o", "json").text)


def test_it_shows_the_plan_asks_and_waits_for_the_spreading(cluster, kvstore):
    notes = cluster.client().keyspace("notes")
    with notes.watch(prefix="", group="mailer"):
        cluster.sleep(2)
    assert "kvstore keyspace alter notes --partitions 8" in kvstore("status").text
    run = kvstore(*SPLIT, stdin=b"y\n", is_terminal=True)
    assert run.code == 0 and "Split notes into 4 partitions? They cannot be merged again. [y/N]" in run.err
    for text in ("1 → 4 partitions · about 30 keys", "Atomic batches", "Causal order", "mailer", "--hash-tags"):
        assert text in run.text
    assert "OK  keyspace notes has 4 partitions on 4 nodes" in run.text
    assert document(kvstore, "status")["advice"] == []
    assert document(kvstore, *SPLIT)["nodes"] == cluster.nodes, "a repetition succeeds without a question"


def test_nothing_begins_without_consent(cluster, kvstore):
    for words, answer, code, message in [
        (SPLIT, None, 2, "add --yes"),
        (SPLIT, b"n\n", 1, "cancelled, nothing was changed"),
        ((*SPLIT, "--yes", "--dry-run"), None, 0, ""),
        ((*SPLIT, "--yes", "--stage"), None, 2, "cannot be staged"),
        ((*SPLIT, "--yes", "--ttl", "1h"), None, 2, "separate commands"),
        (("keyspace", "alter", "notes", "--ttl", "1h", "--dry-run"), None, 2, "is for --partitions"),
        (("keyspace", "cancel-split", "notes"), None, 1, "no split of notes is running"),
    ]:
        run = kvstore(*words, stdin=answer or b"", is_terminal=answer is not None)
        assert run.code == code and message in run.err, words
    cluster.kill("n4")
    cluster.sleep(5)
    refused = kvstore(*SPLIT, "--yes")
    assert refused.code == 1 and "nothing was changed:\n  n4 is down" in refused.err
    assert kvstore(*SPLIT, "--dry-run").code == 1
    assert "n4 is down" in document(kvstore, *SPLIT, "--dry-run")["refusals"][0]
    assert cluster.client().splits.show().last is None


def test_a_running_split_is_shown_followed_and_cancelled(cluster, kvstore, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    assert kvstore(*SPLIT, "--yes", "--no-wait").code == 0
    cluster.kill("n4")
    cluster.sleep(5)
    for words in (["status"], ["cluster", "plan"]):
        assert "notes is being split into 4 partitions" in kvstore(*words).text
        assert "n4 is down" in document(kvstore, *words)["split"]["waits_for"]
    assert "into 4 partitions: copying" in kvstore("keyspace", "describe", "notes", "-o", "table").text
    assert document(kvstore, "keyspace", "describe", "notes")["split"] == document(kvstore, "status")["split"]
    late = kvstore(*SPLIT, "--timeout", "2s")
    assert late.code == 5 and "running already" in late.err and "after the timeout: n4 is down" in late.err
    monkeypatch.setattr(plan_view._ProgressLines, "show", interrupt)
    for words in (SPLIT, ("cluster", "plan", "--wait")):
        run = kvstore(*words)
        assert run.code == 130 and "the split continues" in run.err and "keyspace cancel-split notes" in run.err
    assert "keyspace cancel-split notes" in kvstore("cluster", "cancel", "--yes").err
    assert document(kvstore, "keyspace", "cancel-split", "notes")["partitions"] == 1
    cluster.sleep(1)
    for words in (["status"], ["cluster", "plan"]):
        assert "the split of notes was cancelled, and nothing was changed" in kvstore(*words).text
    assert document(kvstore, "keyspace", "describe", "notes")["split"] is None


def test_without_balancing_the_status_says_how_to_spread(kvstore):
    kvstore("cluster", "balance", "off")
    split = document(kvstore, *SPLIT, "--hash-tags", "--yes")
    assert (split["partitions"], split["hash_tags"], len(split["nodes"])) == (4, True, 3)
    (advice,) = document(kvstore, "status")["advice"]
    assert kvstore(*advice["command"].split()[1:], "--yes").code == 0
    assert document(kvstore, "status")["advice"] == []


def test_the_advised_command_keeps_the_hash_tags_after_a_cancellation(cluster, kvstore):
    started = kvstore(*SPLIT, "--hash-tags", "--yes", "--no-wait", "-o", "table")
    advised = re.search("follow it: kvstore (.*)", started.text)[1]
    cluster.kill("n4")  # or the split may end before the cancellation arrives
    cluster.sleep(5)
    assert kvstore("keyspace", "cancel-split", "notes").code == 0
    cluster.start("n4")
    cluster.sleep(5)
    assert document(kvstore, *advised.split(), "--yes")["hash_tags"]
    assert "keyspace copy" in kvstore(*SPLIT, "--no-hash-tags").err


def test_a_split_cannot_be_forced(kvstore):
    refused = kvstore(*SPLIT, "--yes", "--force")
    assert refused.code and "leave out --force" in refused.err


def test_other_changes_are_refused_at_once_during_a_split(cluster, kvstore):
    kvstore(*SPLIT, "--yes", "--no-wait")
    cluster.kill("n4")
    cluster.sleep(5)
    refused = kvstore("keyspace", "alter", "notes", "--ttl", "1h")
    assert refused.code == 5 and "while it is being split" in refused.err
    assert "without hash tags: wait for that, or run `keyspace cancel-split" in kvstore(*SPLIT, "--hash-tags").err
    assert "less safe\n" in kvstore("cluster", "plan").text
    assert kvstore("keyspace", "cancel-split", "notes").code == 0
    assert kvstore("keyspace", "alter", "notes", "--ttl", "1h").code == 0


def test_a_move_that_has_just_ended_counts_once(cluster):
    db = cluster.client()
    db.alter_keyspace("notes", partitions=8)
    totals = set()
    while not (plan := db.cluster.plan()).is_settled:
        if plan.moves_done:
            totals.add(plan.moves_done + len(plan.running) + len(plan.moves))
        cluster.sleep(0.03)
    assert len(totals) == 1


def test_guessed_verbs_lead_to_the_command(kvstore):
    for verb in ("split", "spread"):
        for words in (["keyspace", verb, "notes"], ["shell", "-e", f"keyspace {verb} notes"]):
            assert "keyspace alter notes --partitions N" in kvstore(*words).err
