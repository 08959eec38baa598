"""Rounds: votes are cast once and count when they are on disk; records older than a completed round are dropped."""

import pytest

from kvstore.core.ids import Index
from kvstore.replication.leaderless.gc_epochs import GcEpochs


def test_a_vote_is_cast_once_and_in_no_round_below() -> None:
    rounds = GcEpochs(0, 0, needs_floor=False)
    assert rounds.vote(2)
    assert not rounds.vote(2) and not rounds.vote(1)
    assert rounds.vote(3)
    assert (rounds.voted, rounds.collected) == (3, 0)


def test_records_pass_as_read_after_a_vote_once_that_is_on_disk() -> None:
    rounds = GcEpochs(4, 3, needs_floor=False)
    assert rounds.voted_on_disk == 4
    for number, index in ((5, 10), (6, 12)):
        rounds.vote(number)
        assert rounds.changed
        rounds.on_logged(Index(index))
        assert not rounds.changed
    rounds.on_persisted(Index(9))
    assert rounds.voted_on_disk == 4
    rounds.on_persisted(Index(11))
    assert rounds.voted_on_disk == 5
    rounds.on_persisted(Index(12))
    assert rounds.voted_on_disk == 6


@pytest.mark.detects("old-records-are-dropped")
def test_records_older_than_a_completed_round_are_dropped() -> None:
    rounds = GcEpochs(2, 0, needs_floor=False)
    assert rounds.accepts(0)
    rounds.complete_round(2)
    assert not rounds.accepts(1)
    assert rounds.accepts(2) and rounds.accepts(3)
    rounds.complete_round(1)  # late
    assert (rounds.voted, rounds.collected) == (2, 2)
    rounds.complete_round(7)
    assert (rounds.voted, rounds.collected) == (7, 7)


@pytest.mark.detects("lost-disk-needs-floor")
def test_a_replica_without_its_floor_accepts_nothing() -> None:
    rounds = GcEpochs(0, 0, needs_floor=True)
    assert not rounds.accepts(0) and not rounds.accepts(9)
    rounds.set_floor(5)
    assert (rounds.voted, rounds.collected) == (5, 5)
    assert not rounds.accepts(4)
    assert rounds.accepts(5)
