"""The rows of a value and its history: they round-trip, and readers detect damage."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import Corruption
from kvstore.node.leader.rows.row_format import (
    BEHIND_MAX,
    behind_of,
    committed_of,
    expiry_of,
    pack_current,
    pack_currents,
    pack_superseded,
    read_current,
    unpack_superseded,
)

TIMESTAMPS = st.integers(0, (1 << 64) - 1)
VALUES = st.none() | st.binary(max_size=50)
EXPIRIES = st.sampled_from([0, 0, 1, (1 << 48) - 1])


@given(TIMESTAMPS, VALUES, EXPIRIES, st.sampled_from([0, 0, 7]))
def test_a_version_round_trips_and_a_tombstone_is_not_an_empty_value(
    timestamp: int, value: bytes | None, expires: int, committed: int
) -> None:
    record = pack_current(timestamp, value, expires=expires, committed=committed)
    left = expires if value is not None else 0
    assert read_current(record) == (timestamp, value, left) and expiry_of(record) == left
    assert committed_of(record) == (committed or timestamp)


def test_a_row_without_expiry_has_no_bytes_for_it() -> None:
    assert len(pack_current(7, b"")) == 15 == len(pack_current(7, b"", expires=9)) - 8
    assert expiry_of(b"") == 0 == expiry_of(pack_current(7, b"", expires=9)[:22])


@given(st.lists(st.tuples(TIMESTAMPS, VALUES, st.integers(0, BEHIND_MAX), EXPIRIES, st.sampled_from([0, 7]))))
def test_many_are_packed_as_one_by_one(rows: list[tuple[int, bytes | None, int, int, int]]) -> None:
    columns: list[Any] = [[row[column] for row in rows] for column in range(5)]
    expected = [pack_current(*row) for row in rows]
    assert pack_currents(*columns, with_tombstones=True) == expected
    if None not in columns[1]:
        assert pack_currents(*columns, with_tombstones=False) == expected
        plain = [pack_current(*row[:3]) for row in rows]
        assert pack_currents(*columns[:3], None, None, with_tombstones=False) == plain


@given(TIMESTAMPS, VALUES, st.integers(0, BEHIND_MAX))
def test_the_link_to_older_versions_does_not_change_a_version(timestamp: int, value: bytes | None, behind: int) -> None:
    record = pack_current(timestamp, value, behind)
    assert behind_of(record) == behind and read_current(record) == (timestamp, value, 0)
    assert behind_of(b"") == 0 == behind_of(record[:14])


@given(TIMESTAMPS, VALUES, st.data())
def test_any_flipped_bit_of_a_version_is_noticed(timestamp: int, value: bytes | None, data: st.DataObject) -> None:
    row = bytearray(pack_current(timestamp, value))
    row[data.draw(st.integers(0, len(row) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(Corruption, match="value fails its checksum"):
        read_current(bytes(row))


@given(st.binary(max_size=480), TIMESTAMPS, VALUES, st.booleans())
def test_a_superseded_version_is_the_row_as_it_was(
    key: bytes, timestamp: int, value: bytes | None, by_tombstone: bool
) -> None:
    record = pack_current(timestamp, value)
    version = unpack_superseded(pack_superseded(key, record, by_tombstone))
    assert version == (key, record, by_tombstone)
    assert read_current(version.record) == (timestamp, value, 0)


@given(st.binary(max_size=20), VALUES, st.data())
def test_damage_to_a_superseded_version_is_noticed_by_its_reader(
    key: bytes, value: bytes | None, data: st.DataObject
) -> None:
    row = bytearray(pack_superseded(key, pack_current(7, value), False))
    row[data.draw(st.integers(3 + len(key), len(row) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(Corruption):
        read_current(unpack_superseded(bytes(row)).record)


@pytest.mark.parametrize("row", [b"", b"\0", b"\0\0"])
def test_a_superseded_row_cut_short_is_noticed(row: bytes) -> None:
    with pytest.raises(Corruption, match="a superseded version has only"):
        unpack_superseded(row)
