"""What the status says about cut links, whichever node gathers the reports."""

import pytest

from kvstore.client.status.cluster_view import combine_reports
from kvstore.faults import Partition
from kvstore.gateway.console.findings import findings_of
from kvstore.testing import SimCluster

NODES = ("n1", "n2", "n3")


def reports_after_cutting(links, nodes=3):
    with SimCluster(nodes, seed=1) as cluster:
        cluster.inject(Partition("links", tuple(links)))
        cluster.sleep(5)
        return cluster.client().status().nodes


def named_links(view):
    return {(node, problem.partition(", which")[0]) for node, problem in view.problems if "no leader" not in problem}


@pytest.mark.parametrize(("one", "other"), [("n1", "n2"), ("n1", "n3"), ("n2", "n3")])
def test_one_cut_link_is_named_and_is_no_outage(one, other):
    reports = reports_after_cutting([(one, other), (other, one)])
    view = combine_reports(reports, False)
    assert (view.up, view.without_leader, view.outages) == (3, 0, ())
    assert named_links(view) == {(one, f"gets no messages from {other}"), (other, f"gets no messages from {one}")}

    # The web console has only the reports that its own node gets.
    for serving, hidden in ((one, other), (other, one)):
        stub = {"node": hidden, "problems": ["it does not answer"]}
        view = combine_reports([stub if each["node"] == hidden else each for each in reports], False)
        assert (view.without_leader, named_links(view)) == (0, {(serving, f"gets no messages from {hidden}")})
        assert not any(each.last_resort or "is down" in each.text for each in findings_of(view, ()))


@pytest.mark.parametrize("node", ["n1", "n3"])
def test_a_node_behind_a_closed_peer_port_is_not_down(node):
    others = [each for each in NODES if each != node]
    view = combine_reports(reports_after_cutting((each, node) for each in others), False)
    assert (view.up, view.without_leader, view.outages) == (3, 0, ())
    assert named_links(view) == {(node, f"gets no messages from {', '.join(others)}")}


@pytest.mark.parametrize("node", ["n1", "n3"])
def test_a_node_that_only_the_client_hears_is_cut_off_and_not_to_be_replaced(node):
    links = [link for each in NODES if each != node for link in ((each, node), (node, each))]
    view = combine_reports(reports_after_cutting(links), False)
    assert [each.id for each in view.nodes if each.is_cut_off] == [node]
    assert [(each.node, each.command) for each in view.outages] == [(node, "")]
    assert view.without_leader == 0


@pytest.mark.parametrize(("other", "closed"), [("n1", "n2"), ("n2", "n1")])
def test_of_two_nodes_the_one_behind_a_closed_peer_port_is_named(other, closed):
    view = combine_reports(reports_after_cutting([(other, closed)], nodes=2), False)
    assert (view.up, view.outages) == (2, ())
    assert named_links(view) == {(closed, f"gets no messages from {other}")}


@pytest.mark.parametrize("added", [1, 2])
def test_a_node_that_leads_alone_is_not_blamed_for_new_nodes_that_it_cannot_reach(added):
    with SimCluster(1, seed=1) as cluster:
        new = [cluster.add_node() for _ in range(added)]
        cluster.inject(Partition("links", tuple(("n1", node) for node in new)))
        cluster.sleep(5)
        db = cluster.client()
        db.put("key", b"served")
        view = combine_reports(db.status().nodes, False)

    assert (view.up, view.keyspaces, view.outages) == (1 + added, 1, ())
    assert {partition.leader for partition in view.partitions} == {"n1"}
    assert named_links(view) == {(node, "gets no messages from n1") for node in new}
