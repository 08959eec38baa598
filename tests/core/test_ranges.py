"""Ranges of keys with a common prefix."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.ranges import range_after


@given(st.binary(max_size=5), st.binary(max_size=5))
def test_the_range_of_a_prefix_holds_exactly_its_keys(prefix: bytes, key: bytes) -> None:
    end = range_after(prefix)
    assert key.startswith(prefix) == (prefix <= key and (not end or key < end))
