"""Keys with many siblings are reported once, up to a limit."""

from kvstore.replication.leaderless.settings import SIBLINGS_WARNED
from kvstore.replication.leaderless.staleness import RECORDED_KEYS_MAX, SiblingCounter


def test_the_most_siblings_are_remembered() -> None:
    crowding = SiblingCounter()
    for count in (2, 7, 3):
        crowding.observe(b"k", count)
    assert (crowding.most_siblings, crowding.keys) == (7, {})


def test_a_key_is_named_once() -> None:
    crowding = SiblingCounter()
    for count in (SIBLINGS_WARNED, SIBLINGS_WARNED + 9):
        crowding.observe(b"k", count)
    assert crowding.keys == {b"k": SIBLINGS_WARNED}


def test_the_number_of_reported_keys_is_limited() -> None:
    crowding = SiblingCounter()
    for number in range(RECORDED_KEYS_MAX + 9):
        crowding.observe(b"k%d" % number, SIBLINGS_WARNED)
    assert len(crowding.keys) == RECORDED_KEYS_MAX
