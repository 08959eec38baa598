"""A record is read back whole, or refused."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import Corruption
from kvstore.storage.checksummed import CHECKSUM_BYTES, verified_body, with_checksum

BODIES = st.binary(max_size=200)


@given(BODIES)
def test_a_body_round_trips(body: bytes) -> None:
    assert verified_body(with_checksum(body)) == body == verified_body(memoryview(with_checksum(body)))


@given(BODIES, st.data())
def test_any_flipped_bit_is_noticed(body: bytes, data: st.DataObject) -> None:
    record = bytearray(with_checksum(body))
    record[data.draw(st.integers(0, len(record) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(Corruption, match="place fails its checksum"):
        verified_body(bytes(record), "place")


@given(st.binary(min_size=1, max_size=200), st.data())
def test_a_record_cut_short_is_noticed(body: bytes, data: st.DataObject) -> None:
    """Except for the one in four billion whose shorter checksum matches."""
    record = with_checksum(body)
    with pytest.raises(Corruption):
        verified_body(record[: data.draw(st.integers(0, CHECKSUM_BYTES - 1))])
    with pytest.raises(Corruption):
        verified_body(record[:-1])


def test_an_empty_row_is_no_record() -> None:
    with pytest.raises(Corruption, match="0 bytes"):
        verified_body(b"")


def test_the_body_is_a_copy_that_outlives_the_page_it_was_read_from() -> None:
    page = bytearray(with_checksum(b"value"))
    body = verified_body(memoryview(page))
    page[:] = bytes(len(page))
    assert body == b"value"
