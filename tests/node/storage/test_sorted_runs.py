"""Incremental sorting: no key is lost, and the first keys from any start are found without consuming them."""

from heapq import merge
from itertools import groupby

from hypothesis import given
from hypothesis import strategies as st

from kvstore.node.storage.amortized import SortedRuns

SHORT_KEYS = st.binary(min_size=1, max_size=2)


@given(added=st.lists(st.lists(SHORT_KEYS, max_size=9), max_size=9), start=SHORT_KEYS, count=st.integers(0, 12))
def test_whatever_is_added_is_found_in_order(added: list[list[bytes]], start: bytes, count: int) -> None:
    runs = SortedRuns()
    for keys in added:
        runs.add(list(keys))
    everything = sorted(key for keys in added for key in keys)
    assert runs.count == len(everything)
    assert runs.first(start, count) == [key for key in everything if key >= start][:count]
    assert runs.first(b"", len(everything)) == everything
    for end in (b"", b"\x80"):
        assert [key for key, _ in groupby(merge(*runs.between(start, end)))] == [
            key for key in sorted(set(everything)) if start <= key < (end or b"\xff" * 3)
        ]
    assert runs.merged() == runs.first(b"", len(everything)) == everything
