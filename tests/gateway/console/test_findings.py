"""The verdict, the findings and the map of partitions, from the reports of nodes."""

import pytest

from kvstore.client.status.cluster_view import ClusterView, PartitionView, combine_reports
from kvstore.gateway.console.findings import FINDINGS_MAX, Health, LocalNodes, findings_of, health_of
from kvstore.gateway.console.overview import MAPPED_KEYSPACES_MAX, MAPPED_PARTITIONS_MAX, links_of, partition_map
from tests.support.cli.fake_client import NODES, report


def findings(unserved=(), **changed):
    reports = [changed.get(node, report(node)) for node in NODES]
    return findings_of(combine_reports(reports, healthy=not changed), unserved)


def silent(node):
    return {"node": node, "healthy": False, "ready": False, "problems": ["it does not answer"]}


def test_a_healthy_cluster_has_no_findings():
    assert findings() == [] and health_of([]) is Health.HEALTHY


def test_a_node_that_is_down_is_named_once():
    (found,) = findings(**{node: report(node, problems=["n3 is down"]) for node in ("n1", "n2")}, n3=silent("n3"))
    assert (found.health, found.text) == (Health.DEGRADED, "n3 is down")
    assert found.advice.startswith("Start it again")
    assert (found.command, found.last_resort) == ("", "kvstore cluster replace n3 NEW")


@pytest.mark.parametrize(
    ("process", "cut_off", "text", "verb"),
    [
        ("killed", [], "down", "start n3"),
        ("paused", [], "down", "resume n3"),
        ("up", ["n3"], "cut off from this node", "heal"),
    ],
)
def test_a_local_cluster_gets_the_command_that_brings_the_node_back(process, cut_off, text, verb):
    reports = [*(report(node, problems=["n3 is down"]) for node in ("n1", "n2")), silent("n3")]
    (found,) = findings_of(combine_reports(reports, False), (), LocalNodes("demo", {"n3": process}, cut_off, True))
    assert (found.text, found.command) == (f"n3 is {text}", f"kvstore local {verb} -c demo")


def test_a_link_is_down_if_one_end_says_so_and_unknown_if_neither_reports():
    view = combine_reports([report(node) for node in NODES], True)
    first = {"node": "n1", "peers": {"n2": {"up": True}, "n3": {"up": False}}}
    second = {"node": "n2", "peers": {"n1": {"up": False}, "n3": {"up": True}}}
    assert [link.state for link in links_of(view, [first, silent("n2")])] == ["up", "down", "unknown"]
    assert [link.state for link in links_of(view, [first, second])] == ["down", "down", "up"]


def test_a_late_report_is_no_reason_to_replace_a_node():
    (found,) = findings(n3=silent("n3"))
    assert (found.health, found.text, found.command) == (Health.DEGRADED, "n3 does not answer", "kvstore top")


def test_without_a_majority_the_keyspaces_come_first_and_recovery_is_a_dry_run():
    alone = report("n1", problems=["n2 is down", "n3 is down", "2 groups have no leader"])
    found = findings([f"k{number}" for number in range(10_000)], n1=alone, n2=silent("n2"), n3=silent("n3"))
    assert health_of(found) is Health.UNAVAILABLE
    assert found[0].text.startswith("10,000 keyspaces not available: k0, ") and len(found[0].text) < 200
    assert len(found) == 2 and found[1].last_resort == "kvstore cluster recover n2 n3 --dry-run"


def test_a_partition_without_a_leader_is_named():
    (found,) = findings(n1=report("n2") | {"node": "n1"})
    assert (found.health, found.text) == (Health.UNAVAILABLE, "Partitions with no leader: default p00")


@pytest.mark.parametrize(
    ("problem", "advice"),
    [("the disk is nearly full: 3 MiB are left", "Free disk space"), ("new", "")],
)
def test_a_problem_has_its_node_and_advice(problem, advice):
    (found,) = findings(n2=report("n2", problems=[problem]))
    assert (found.health, found.text) == (Health.DEGRADED, f"n2: {problem}") and advice in found.advice


def test_warnings_leave_the_cluster_healthy_and_are_bounded():
    found = findings(n1=report("n1", quotas={f"k{number}": [95, 100] for number in range(100)}))
    assert health_of(found) is Health.HEALTHY and len(found) == FINDINGS_MAX and "quota" in found[0].advice


def test_the_map_is_bounded_and_keeps_partitions_with_problems():
    partitions = tuple(
        PartitionView(f"k{name:02}", number, 1, None if (name, number) == (40, 99) else "n1", 1, ("n1",), (), 0, 0)
        for name in range(41)
        for number in range(100)
    )
    mapped = partition_map(ClusterView("c", False, (), partitions))
    assert len(mapped) == MAPPED_KEYSPACES_MAX and {len(each.partitions) for each in mapped} == {MAPPED_PARTITIONS_MAX}
    assert (mapped[0].name, mapped[0].partitions[-1].number, mapped[0].more) == ("k40", 99, 100 - MAPPED_PARTITIONS_MAX)


def test_a_node_that_is_only_cut_off_is_not_offered_for_replacement():
    reports = [report("n1", problems=["n2 is down", "n3 is down"]), silent("n2"), silent("n3")]
    local = LocalNodes("demo", {"n2": "up", "n3": "killed"}, ["n2"], True)
    found = findings_of(combine_reports(reports, False), (), local)
    assert [each.last_resort for each in found if each.last_resort] == ["kvstore cluster replace n3 NEW"]
