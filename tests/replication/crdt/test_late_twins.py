"""A removal covers the second attempt of an update only if it has seen the first."""

import pytest

from kvstore.crdt.updates import Type
from kvstore.replication.crdt.twins import Twins


@pytest.mark.detects("removals-spare-twins-of-unseen-updates")
@pytest.mark.parametrize(("counter", "missed"), [(4, set()), (5, {(9, 1)})])
def test_a_removal_must_have_seen_the_place_of_a_twin_but_no_other(counter, missed):
    """Otherwise two replicas that got the attempts in different orders would each remove one, and lose the add."""
    before = {Type.SET: {"carl": {(7, 5): True}, "dan": {(7, 6): True}}}
    twins = Twins()
    twins.note(b"admins", [(9, 1)], {Type.SET: {"carl": {(9, 1): True}}}, before)

    assert twins.missed_by(b"admins", {7: counter}) == missed
    assert twins.missed_by(b"guests", {7: counter}) == set()
