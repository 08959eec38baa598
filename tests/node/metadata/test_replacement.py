"""The decision to replace a lost node, in the scripts of tests/scripts/replacement."""

import pytest

from tests.support.golden import SCRIPTS, played


def check_script(name):
    path = SCRIPTS / "replacement" / f"{name}.txt"
    assert played(path) == path.read_text()


@pytest.mark.detects("replacement-waits")
@pytest.mark.detects("outages-count-alone")
def test_only_an_unbroken_outage_of_one_node_counts():
    check_script("timing")


@pytest.mark.detects("replacement-needs-all-witnesses")
@pytest.mark.detects("replacement-needs-recent-reports")
@pytest.mark.detects("replacement-spares-last-copies")
def test_all_other_nodes_must_agree_and_have_their_data():
    check_script("witnesses")


@pytest.mark.detects("replacement-minds-former-quorums")
@pytest.mark.detects("replacement-keeps-majorities")
def test_a_node_with_the_only_copy_of_a_write_stays():
    check_script("keyspaces")


@pytest.mark.detects("replacement-yields-to-operators")
@pytest.mark.detects("replacement-keeps-zones")
def test_it_waits_for_operators_and_for_a_suitable_node():
    check_script("operators")
