"""Vector clocks with the names of nodes."""

import pickle
import re
from random import Random

import pytest

from kvstore.clocks.encoding import encode_context
from kvstore.clocks.vector_clocks import ActorNames, VectorClock, draw_node_actor
from kvstore.clocks.versions import CausalVersion, Version

NAMES = ActorNames(("n1", "n2", "n3"))
N1, N2, N1_RESTARTED = (draw_node_actor(Random(seed), node) for seed, node in enumerate(["n1", "n2", "n1"]))


def test_a_clock_names_the_nodes_of_its_actors():
    clock = VectorClock({N2: 1, N1: 3}, NAMES)
    assert str(clock) == "{n1: 3, n2: 1}"
    assert clock.counters == {"n1": 3, "n2": 1}


def test_a_clock_is_not_made_from_names_because_it_would_equal_no_real_one():
    with pytest.raises(TypeError, match="compare it with a dict"):
        VectorClock({"n1": 1})


def test_actors_of_nodes_are_odd_and_distinct_and_have_63_bits():
    rng = Random(1)
    actors = {draw_node_actor(rng, "n1") for _ in range(1_000)}
    assert len(actors) == 1_000
    assert all(actor % 2 and actor < 1 << 63 for actor in actors)


def test_two_actors_of_a_node_differ_in_all_clocks_that_are_shown_together():
    names = NAMES.among({N1: 1, N1_RESTARTED: 1})
    shown = {str(VectorClock({actor: 1}, names)) for actor in (N1, N1_RESTARTED)}
    assert len(shown) == 2
    assert all(re.fullmatch(r"\{n1#\w{4}: 1\}", text) for text in shown)


def test_actors_without_a_tag_get_as_many_digits_as_they_need():
    assert str(VectorClock({0x3FA2000: 2}, NAMES)) == "{#3fa2: 2}"
    assert str(VectorClock({0x3FA20: 2, 0x3FA22: 1}, NAMES)) == "{#3fa20: 2, #3fa22: 1}"


def test_a_single_write_does_not_cover_the_earlier_ones():
    dotted = VectorClock({N1: 3, -N1: 7, -N2: 2}, NAMES)
    assert str(dotted) == "{n1: 3 and 7, n2: only 2}"
    assert dotted.descends_from(VectorClock({N1: 3}))
    assert dotted.is_concurrent_with(VectorClock({N1: 4}))


def test_names_change_neither_the_token_nor_comparisons():
    named = CausalVersion(1, 2, 3, 4, encode_context({N1: 3}), NAMES)
    parsed = Version.parse(str(named))
    assert repr(pickle.loads(pickle.dumps(named))) == f"<CausalVersion {{n1: 3}} {parsed}>"
    assert (named == parsed, named != parsed, len({named, parsed})) == (True, False, 1)


def test_a_clock_is_a_mapping_from_nodes_to_counters():
    clock = VectorClock({N2: 1, N1: 3}, NAMES)
    assert (clock["n1"], clock["n3"]) == (3, 0)
    assert "n1" in clock and "n3" not in clock
    assert list(clock) == ["n1", "n2"] and len(clock) == 2
    assert dict(clock) == {"n1": 3, "n2": 1} == clock
    assert VectorClock({}), "it was true before it had a length"


def test_the_counter_of_a_restarted_node_is_the_sum_of_its_actors():
    clock = VectorClock({N1: 3, N1_RESTARTED: 2}, NAMES)
    assert clock["n1"] == 5
    assert sorted(clock.values()) == [2, 3]


def test_clocks_are_partially_ordered():
    older = VectorClock({N1: 1}, NAMES)
    left = VectorClock({N1: 2}, NAMES)
    right = VectorClock({N1: 1, N2: 1}, NAMES)
    with_gap = VectorClock({N1: 1, -N1: 3}, NAMES)
    assert older < left and left > older and older <= older and not older < older
    for other in (right, with_gap):
        assert not (left <= other or left >= other or left == other)
        assert left.is_concurrent_with(other)
    assert len({older, VectorClock({N1: 1}), left}) == 2
    with pytest.raises(TypeError, match=r"record\.clock"):
        left.descends_from({"n1": 1})
