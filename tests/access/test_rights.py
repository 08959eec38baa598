"""Rights, compared with a check of every key."""

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from kvstore.access.rights import ALL_RIGHTS, NO_RIGHTS, Grant, Right, Rights
from kvstore.core.ranges import is_within

BYTES = (0, 1, 2, 254, 255)
BOUNDS = st.lists(st.sampled_from((0, 1, 255)), max_size=2).map(bytes)
KEYS = [bytes(each) for length in range(4) for each in product(BYTES, repeat=length)]


@given(st.lists(BOUNDS, max_size=4), BOUNDS, BOUNDS)
def test_prefixes_and_ranges_are_allowed_if_all_their_keys_are(prefixes, start, end):
    rights = Rights(Grant(Right.READ, "k", prefix) for prefix in prefixes)
    allowed = {key for key in KEYS if key.startswith(tuple(prefixes))}
    assert {key for key in KEYS if any(is_within(key, *each) for each in rights.ranges(Right.READ, "k"))} == allowed
    assert rights.allows(Right.READ, "k", start) == (start in allowed)
    wanted = {start} | {key for key in KEYS if is_within(key, start, end)}
    assert rights.allows_range(Right.READ, "k", start, end) == (wanted <= allowed)


def test_admin_includes_read_and_write_and_write_does_not_include_read():
    rights = Rights([Grant(Right.ADMIN, "a"), Grant(Right.WRITE, "w"), Grant(Right.READ, "r")])
    found = {keyspace: [right for right in Right if rights.allows(right, keyspace)] for keyspace in ("a", "w", "r", "")}
    assert found == {"a": ["read", "write", "admin"], "w": ["write"], "r": ["read"], "": []}


def test_a_grant_for_the_cluster_holds_in_every_keyspace():
    rights = Rights([Grant(Right.READ), Grant(Right.READ, "k", b"a")])
    assert rights.allows(Right.READ, "k") and rights.allows(Right.READ) and not rights.allows(Right.WRITE, "k", b"a")
    assert ALL_RIGHTS.allows(Right.WRITE, "k", b"a") and not NO_RIGHTS.allows(Right.READ, "k", b"a")
