"""A record is young if its coordinator wrote its newest sibling a moment ago."""

import pytest

from kvstore.clocks.causality import EMPTY_VERSIONS, merged
from kvstore.clocks.encoding import encode
from kvstore.core.errors import Corruption
from kvstore.core.ids import Millis
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import is_young
from tests.support.leaderless.exchange_cluster import versions_of

WALL, SETTLE = Millis(10_000), Millis(500)


@pytest.mark.parametrize(
    ("timestamp_ms", "young"),
    [(0, False), (9_500, False), (9_501, True), (10_000, True), (10_500, True), (10_501, False)],
)
def test_a_record_is_young_within_a_moment_before_and_after_its_timestamp(timestamp_ms: int, young: bool) -> None:
    assert is_young(encode(versions_of(1, 1, timestamp_ms=timestamp_ms)), WALL, SETTLE) is young


def test_the_newest_sibling_decides() -> None:
    both = merged(versions_of(1, 1, timestamp_ms=0), versions_of(2, 1, timestamp_ms=9_900))
    assert is_young(encode(both), WALL, SETTLE)


def test_a_record_without_siblings_is_old() -> None:
    assert not is_young(encode(EMPTY_VERSIONS), WALL, SETTLE)


def test_an_invalid_record_is_reported() -> None:
    with pytest.raises(Corruption):
        is_young(b"no record", WALL, SETTLE)
