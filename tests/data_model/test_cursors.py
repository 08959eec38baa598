"""A cursor round-trips as text, and is refused by another cluster or keyspace."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import InvalidRequest, WrongTimeline
from kvstore.core.ids import PartitionId, TimelineId
from kvstore.data_model.change_feed import Cursor

U32 = st.integers(0, (1 << 32) - 1)
SOURCES = st.tuples(U32.map(PartitionId), st.text(max_size=3))
POSITIONS = st.dictionaries(SOURCES, st.binary(max_size=9), max_size=5)
CURSORS = st.builds(Cursor, U32.map(TimelineId), U32, POSITIONS, st.none() | st.binary(max_size=9))


@given(CURSORS)
def test_a_cursor_round_trips(cursor: Cursor) -> None:
    assert Cursor.parse(str(cursor)) == cursor


@given(CURSORS, st.data())
def test_a_damaged_token_is_refused(cursor: Cursor, data: st.DataObject) -> None:
    token = str(cursor)
    place = data.draw(st.integers(0, len(token) - 2))
    other = "A" if token[place] != "A" else "B"
    with pytest.raises(InvalidRequest):
        Cursor.parse(token[:place] + other + token[place + 1 :])


@pytest.mark.parametrize("token", ["", "x", "ä", "AAAA", "AZZ2hzgAAAADAaKD-mcaAAA"])
def test_other_texts_are_refused(token: str) -> None:
    with pytest.raises(InvalidRequest):
        Cursor.parse(token)


def test_a_cursor_belongs_to_a_cluster_a_keyspace_and_its_partitions() -> None:
    cursor = Cursor(TimelineId(7), 3, {(PartitionId(1), ""): b""}).with_position((PartitionId(2), "n1"), b"x")
    cursor.check(TimelineId(7), 3, [PartitionId(1), PartitionId(2)])
    with pytest.raises(WrongTimeline):
        cursor.check(TimelineId(8), 3, [PartitionId(1)])
    for keyspace, partition_id in ((4, 1), (3, 5)):
        with pytest.raises(InvalidRequest):
            cursor.check(TimelineId(7), keyspace, [PartitionId(partition_id)])
