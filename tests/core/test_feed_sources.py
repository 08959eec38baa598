"""Whether the replicas that a watch reads from deliver all writes."""

import pytest

from kvstore.core.change_feed import PROPAGATION_S, RecentWrites, Sources
from kvstore.core.errors import FeedCompacted, InvalidRequest, NoLeader
from kvstore.core.ids import GroupId

A, B = (GroupId(1), "a"), (GroupId(1), "b")
OUTAGE_S = 60.0


@pytest.fixture
def sources() -> Sources:
    sources = Sources(OUTAGE_S)
    for source in (A, B):
        sources.add(source)
    return sources


def test_a_source_that_lost_its_log_restarts_if_another_one_was_followed(sources: Sources) -> None:
    sources.begin([A, B])
    assert sources.on_compacted(A, FeedCompacted(), 1.0) == A and not sources.lost
    sources.on_request(A, b"", 1.0)
    with pytest.raises(FeedCompacted) as caught:  # what B had alone has not reached A yet
        sources.on_compacted(B, FeedCompacted(), 2.0)
    assert caught.value.facts["group"] == 1


def test_a_restarted_source_covers_for_others_after_a_while(sources: Sources) -> None:
    sources.begin([B])
    sources.on_request(A, b"", 1.0)
    assert sources.on_compacted(B, FeedCompacted(), 1.0 + PROPAGATION_S) == B


def test_a_loss_is_undecided_until_the_other_sources_have_answered(sources: Sources) -> None:
    assert not sources.on_request(B, b"position", 0.0), "it shall answer at once"
    assert sources.on_compacted(A, FeedCompacted(), 1.0) is None and sources.lost == {A}
    sources.on_response(B)
    assert sources.pop_restartable(FeedCompacted(), 2.0) == A
    assert sources.on_request(B, b"position", 3.0)


def test_an_outage_begins_when_all_sources_of_a_partition_fail_for_too_long(sources: Sources) -> None:
    sources.on_failure(A, NoLeader(), 0.0)
    sources.on_failure(A, NoLeader(), 2 * OUTAGE_S)
    sources.on_failure(B, NoLeader(), 2 * OUTAGE_S)
    with pytest.raises(NoLeader):
        sources.on_failure(B, NoLeader(), 3.1 * OUTAGE_S)
    with pytest.raises(InvalidRequest):
        sources.on_failure(A, InvalidRequest("it does not pass"), 0.0)


def test_a_write_is_new_only_once_whichever_source_delivers_it() -> None:
    familiar = RecentWrites()
    assert [familiar.is_new(b"k", context) for context in ({1: 1}, {1: 1}, {2: 1}, {1: 1, 2: 1})] == [
        True,
        False,
        True,
        True,
    ]
