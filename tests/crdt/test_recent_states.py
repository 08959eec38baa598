"""Large values that were just encoded are not decoded again, as far as they fit into the cache."""

from kvstore.crdt import state
from kvstore.crdt.updates import Type


def test_the_cache_is_bounded_by_bytes(monkeypatch):
    monkeypatch.setattr(state, "RECENT_BYTES_MAX", 55_000)
    values = [state.State({1: 1}, {int(Type.SET): {letter * 10_000: {(1, 1): True}}}) for letter in "abcdefg"]
    decoded = [state.decode(data) for data in list(map(state.encode, values))]
    assert decoded == values
    assert [one is other for one, other in zip(decoded, values, strict=True)] == [False] * 2 + [True] * 5
