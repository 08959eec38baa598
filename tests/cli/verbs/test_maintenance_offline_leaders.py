"""Offline leaders in status, and cluster forget, against a fake client."""

import json
from typing import Any

import pytest

from kvstore.cli.formats import local_time
from tests.support.cli.fake_client import CommandLine, report

HEARD_MS = 1_700_000_000_000


@pytest.fixture
def kvstore() -> CommandLine:
    return CommandLine()


def laptop(**changes: Any) -> dict[str, Any]:
    return {
        "name": "laptop", "keyspace": "notes", "prefix": "ada:", "connected": False, "lag": 7, "heard_ms": HEARD_MS,
        "waiting": 2, "refused": False, "problem": "",
    } | changes  # fmt: skip


def test_status_shows_last_contact_and_lag_of_offline_leaders(kvstore: CommandLine) -> None:
    never = laptop(lag=None, heard_ms=0)
    kvstore.client.store.reports = [report("n1", outside=[laptop()]), report("n2", outside=[never]), report("n3")]
    lines = kvstore("status", "-o", "table").text.splitlines()
    assert lines[-2].split() == ["offline", "leader", "state", "keyspace", "prefix", "lag", "heard", "waiting"]
    assert lines[-1].split() == ["laptop", "away", "notes", "ada:", "7", *local_time(HEARD_MS).split(), "2"]
    [document] = json.loads(kvstore("status", "-o", "json").out)["offline_leaders"]
    assert document == laptop()


def test_a_leader_that_is_connected_to_any_node_counts_as_connected(kvstore: CommandLine) -> None:
    there = laptop(name="other", connected=True, lag=0, prefix="")
    kvstore.client.store.reports = [report("n1", outside=[laptop(name="other")]), report("n2", outside=[there])]
    rows = [line.split()[:3] for line in kvstore("status", "-o", "table").text.splitlines() if "other" in line]
    assert rows == [["other", "connected", "notes"]]


def test_a_refused_leader_is_not_shown_as_away(kvstore):
    kvstore.client.store.reports = [report("n1", outside=[laptop()]), report("n2", outside=[laptop(refused=True)])]
    assert ["laptop", "refused"] in [line.split()[:2] for line in kvstore("status", "-o", "table").text.splitlines()]


def test_forget(kvstore: CommandLine) -> None:
    run = kvstore("cluster", "forget", "laptop", "-o", "table")
    assert (run.code, run.text) == (0, "OK  offline leader laptop was removed\n")
    assert kvstore.client.store.forgotten == ["laptop"]
