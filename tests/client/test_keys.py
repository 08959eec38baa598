"""Keys and conditions as users write them."""

import pytest

from kvstore.client.arguments.keys import encode_key, stored_key, version_of, write_condition_of
from kvstore.client.routes.routing import Route
from kvstore.client.values.records import Record
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.clocks.versions import Version
from kvstore.core.errors import EmptyKey, InvalidRequest, KeyTooLarge, WrongTimeline
from kvstore.core.ids import PartitionId, TimelineId
from kvstore.data_model.commands import Condition
from kvstore.v1 import ring_pb2


@pytest.fixture
def route() -> Route:
    keyspace = ring_pb2.RingKeyspace(id=1, name="default")
    keyspace.partitions.add(group=5)
    keyspace.partitions.add(group=6)
    return Route(keyspace, 7)


def test_text_is_utf8_and_bytes_are_themselves() -> None:
    assert encode_key("ä") == "ä".encode() and encode_key(b"\xff") == b"\xff" and encode_key(bytearray(b"a")) == b"a"  # type: ignore[arg-type]
    assert stored_key(b"user:", "1") == b"user:1"


@pytest.mark.parametrize("wrong", [7, None, ["a"], "\ud800"])
def test_invalid_keys(wrong: object) -> None:
    with pytest.raises(InvalidRequest):
        stored_key(b"", wrong)  # type: ignore[arg-type]


@pytest.mark.parametrize("empty", ["", b""])
def test_a_key_is_not_empty_even_under_a_prefix(empty: str | bytes) -> None:
    with pytest.raises(EmptyKey):
        stored_key(b"user:", empty)


def test_the_limit_counts_the_prefix() -> None:
    assert len(stored_key(b"p" * 80, b"x" * 400)) == 480
    with pytest.raises(KeyTooLarge, match="481 bytes"):
        stored_key(b"p" * 80, b"x" * 401)


def test_conditions(route: Route) -> None:
    key = b"a"
    version = Version(TimelineId(7), route.partition_id_of(key), Timestamp(9))
    record = Record(key, True, b"1", version)
    assert write_condition_of(route, key, False, None) == (Condition.NONE, 0, b"", 0)
    assert write_condition_of(route, key, True, None) == (Condition.ABSENT, 0, b"", 0)
    for token in (version, str(version), record):
        assert write_condition_of(route, key, False, token) == (Condition.TIMESTAMP, 9, b"", 0)


def test_invalid_conditions(route: Route) -> None:
    key = b"a"
    ours = route.partition_id_of(key)
    version = Version(TimelineId(7), ours, Timestamp(9))
    with pytest.raises(InvalidRequest, match="cannot be combined"):
        write_condition_of(route, key, True, version)
    with pytest.raises(WrongTimeline):
        write_condition_of(route, key, False, Version(TimelineId(8), ours, Timestamp(9)))
    with pytest.raises(InvalidRequest, match="another partition"):
        write_condition_of(route, key, False, Version(TimelineId(7), PartitionId(11 - ours), Timestamp(9)))
    with pytest.raises(InvalidRequest, match="if_absent"):
        version_of(Record(key, False, None, None))
    with pytest.raises(InvalidRequest, match="not a version token"):
        version_of("nonsense")
    with pytest.raises(InvalidRequest, match="int"):
        version_of(7)  # type: ignore[arg-type]
