"""cluster repair against a fake client: its table, its document and its exit code."""

import json

import pytest

from kvstore.client.values.results import RepairResult, ScrubResult
from tests.support.cli.fake_client import NODES, CommandLine, report


@pytest.fixture
def kvstore() -> CommandLine:
    return CommandLine()


def pair(peer: str, failed: str = "", differing: int = 0, pulled: int = 0, pushed: int = 0) -> RepairResult:
    return RepairResult(
        keyspace="carts", partition=3, asker="n1", peer=peer, failed=failed, differing=differing, pulled=pulled,
        pushed=pushed, skipped=0, bytes=2048, ms=7,
    )  # fmt: skip


def test_equal_replicas(kvstore: CommandLine) -> None:
    kvstore.client.store.comparisons = [pair("n2"), pair("n3")]
    run = kvstore("cluster", "repair", "carts", "-o", "table")
    assert run.code == 0
    assert run.text == (
        "keyspace  partition  replica  with  result  differ  pulled  pushed  bytes  ms\n"
        "carts     p03        n1       n2    equal        0       0       0  2 KiB   7\n"
        "carts     p03        n1       n3    equal        0       0       0  2 KiB   7\n"
        "\n"
        "2 pairs equal\n"
    )
    assert kvstore.client.store.requested[-1] == ("carts", {"partition": None, "check": False})


def test_repaired_keys_are_reported(kvstore: CommandLine) -> None:
    kvstore.client.store.comparisons = [pair("n2"), pair("n3", differing=5, pulled=1, pushed=4)]
    run = kvstore("cluster", "repair", "-o", "table", "--partition", "3", "--timeout", "9s")
    assert run.code == 0 and "n3    mended" in run.text
    assert run.text.endswith("1 pair equal · 5 keys differed, 5 updated\n")
    assert kvstore.client.store.requested[-1] == ("", {"partition": 3, "check": False, "timeout": 9.0})


def test_a_check_that_finds_something_ends_with_1(kvstore: CommandLine) -> None:
    kvstore.client.store.comparisons = [pair("n2", differing=5)]
    run = kvstore("cluster", "repair", "--check", "-o", "table")
    assert run.code == 1 and "DIFFERENT" in run.text and "nothing was changed" in run.text


def test_a_replica_that_is_down_ends_with_5(kvstore: CommandLine) -> None:
    kvstore.client.store.comparisons = [pair("n2", differing=5, pushed=5), pair("n3", "n3 is down")]
    run = kvstore("cluster", "repair", "-o", "table")
    assert run.code == 5
    assert run.text.splitlines()[2].split()[:6] == ["carts", "p03", "n1", "n3", "NOT", "COMPARED"]
    assert "1 pair NOT COMPARED\n  n3 is down\n" in run.text
    document = json.loads(kvstore("cluster", "repair", "-o", "json").text)
    assert (document["complete"], document["differing"]) == (False, 5)
    assert document["pairs"][1]["failed"] == "n3 is down" and document["pairs"][0]["pushed"] == 5


def test_nothing_to_compare(kvstore: CommandLine) -> None:
    run = kvstore("cluster", "repair", "-o", "table")
    assert run.code == 0 and "nothing to compare" in run.text


def node(name: str, failed: str = "", damaged: int = 0) -> ScrubResult:
    return ScrubResult(node=name, failed=failed, rows=1200, bytes=4096, damaged=damaged, mending=damaged, ms=3)


def test_undamaged_disks(kvstore: CommandLine) -> None:
    kvstore.client.store.scrubbings = [node("n1"), node("n2")]
    run = kvstore("cluster", "scrub", "-o", "table")
    assert run.code == 0 and run.text.endswith("\n2,400 rows read, no damage found\n")
    assert run.text.splitlines()[1].split() == ["n1", "sound", "1,200", "4", "KiB", "0", "0", "3"]


def test_damage_and_nodes_that_are_down(kvstore: CommandLine) -> None:
    kvstore.client.store.scrubbings = [node("n1"), node("n2", damaged=2)]
    run = kvstore("cluster", "scrub", "n2", "-o", "table")
    assert run.code == 1 and "DAMAGED" in run.text and "2,400 rows read, 2 damaged" in run.text
    kvstore.client.store.scrubbings.append(node("n3", "n3 is down"))
    run = kvstore("cluster", "scrub", "-o", "table")
    assert run.code == 5 and "n3    NOT READ" in run.text and "  n3: n3 is down\n" in run.text
    document = json.loads(kvstore("cluster", "scrub", "-o", "json").text)
    assert (document["complete"], document["damaged"], document["nodes"][2]["rows"]) == (False, 2, None)


def test_an_incomplete_scrub_does_not_say_that_there_is_no_damage(kvstore: CommandLine) -> None:
    kvstore.client.store.scrubbings = [node("n1"), node("n2", "the connection to n2 was lost before it answered")]
    run = kvstore("cluster", "scrub", "-o", "table")
    assert run.code == 5 and " rows read, 1 node NOT READ\n" in run.text and "read the log" in run.text
    assert "no damage found" not in run.text


def test_damaged_rows_without_a_copy_are_not_said_to_be_restored(kvstore: CommandLine) -> None:
    kvstore.client.store.scrubbings = [ScrubResult(node="n1", failed="", rows=9, bytes=99, damaged=2, mending=0, ms=3)]
    text = kvstore("cluster", "scrub", "-o", "table").text
    assert "2 rows cannot be restored: kvstore node verify" in text and "being restored" not in text


def test_hints_of_all_nodes(kvstore: CommandLine) -> None:
    none = {"waiting": {}, "kept": {}, "returned": 0, "dropped": 0, "refused": 0}
    kvstore.client.store.reports = [report(name, hints=dict(none)) for name in NODES]
    run = kvstore("cluster", "hints", "-o", "table")
    assert run.code == 0 and run.text == "no pending hints\n0 returned, 0 dropped since the nodes started\n"
    kvstore.client.store.reports[0]["hints"] = none | {"waiting": {"n3": 17}, "kept": {"n3": 2}, "returned": 5}
    kvstore.client.store.reports[1] = {"node": "n2", "healthy": False, "problems": ["it does not answer"]}
    run = kvstore("cluster", "hints", "-o", "table")
    assert run.code == 5 and run.text == (
        "node  keeps for  waiting  kept\n"
        "n1    n3              17     2\n"
        "\n"
        "5 returned, 0 dropped since the nodes started\n"
        "no answer from n2: the hints that are kept there are missing\n"
    )
    document = json.loads(kvstore("cluster", "hints", "-o", "json").text)
    assert document["hints"] == [{"node": "n1", "target": "n3", "waiting": 17, "kept": 2}]
    assert "1 partition · 2 hints\n" in kvstore("status", "-o", "table").text


def test_why_not_gc_names_the_nodes_that_keep_a_tombstone(kvstore: CommandLine) -> None:
    run = kvstore("why-not-gc", "cart:42", "-o", "table")
    assert (run.code, run.text) == (0, "deleted, and its tombstone has now been removed from all replicas\n")
    kvstore.client.store.objections = {"n2": "is down", "n3": "knows something else of it"}
    run = kvstore("why-not-gc", "cart:42", "-o", "table")
    assert run.code == 1
    assert run.text == "deleted, and its tombstone is kept\n  n2 is down\n  n3 knows something else of it\n"
    document = json.loads(kvstore("why-not-gc", "cart:42", "-o", "json").text)
    assert document == {"state": "kept", "objections": {"n2": "is down", "n3": "knows something else of it"}}
