"""Keys hash as in the published test vectors, and partitions are the top bits."""

import struct

import mmh3
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import InvalidRequest
from kvstore.core.limits import PARTITIONS_MAX
from kvstore.core.ranges import is_within, range_after
from kvstore.partitioning.hashing import (
    check_partitions,
    hashed_part,
    key_hash,
    partition_of,
    partition_of_hash,
    partitions_in,
    partitions_of,
    placement_hash,
    record_digest,
)

POWERS = st.sampled_from([1 << n for n in range(13)])


# Known answers of the reference implementation, seed 0: the first 64 bits of the 128.
KNOWN = [
    (b"", 0x0000000000000000),
    (b"hello, world", 0x342FAC623A5EBC8E),
    (b"The quick brown fox jumps over the lazy dog.", 0xCD99481F9EE902C9),
]


@pytest.mark.parametrize(("key", "expected"), KNOWN)
def test_known_keys(key: bytes, expected: int) -> None:
    assert key_hash(key) == expected


def test_the_library_is_the_reference_function() -> None:
    """SMHasher's check: keys 0, 0 1, 0 1 2 … under seeds 256, 255 …, and the hash of all these hashes."""

    def digest(key, seed):
        return struct.pack("<QQ", *mmh3.mmh3_x64_128_utupledigest(key, seed))

    hashes = b"".join(digest(bytes(range(i)), 256 - i) for i in range(256))
    assert int.from_bytes(digest(hashes, 0)[:4], "little") == 0x6384BA69


@given(st.binary(max_size=480), POWERS)
def test_a_partition_is_the_top_bits_of_the_hash(key: bytes, partitions: int) -> None:
    by_bits = int(f"{key_hash(key):064b}"[: partitions.bit_length() - 1] or "0", 2)
    assert partition_of(key, partitions, hash_tags=False) == by_bits
    assert 0 <= by_bits < partitions


@given(st.binary(max_size=480))
def test_twice_the_partitions_split_each_in_two(key: bytes) -> None:
    assert partition_of(key, 16, hash_tags=False) == partition_of(key, 32, hash_tags=False) // 2


def test_the_ends_of_the_hash_range() -> None:
    assert partition_of_hash(0, 8) == 0
    assert partition_of_hash(2**64 - 1, 8) == 7
    assert partition_of_hash(2**64 - 1, 1) == 0
    assert partition_of_hash(2**61, 8) == 1
    assert partition_of_hash(2**61 - 1, 8) == 0


def test_keys_spread_evenly() -> None:
    held = [0] * 8
    for number in range(8_000):
        held[partition_of(f"user:{number}".encode(), 8, hash_tags=False)] += 1
    assert min(held) > 900
    assert max(held) < 1_100


@pytest.mark.parametrize("partitions", [1, 2, 8, 1024, PARTITIONS_MAX])
def test_powers_of_two_are_accepted(partitions: int) -> None:
    check_partitions(partitions)


@pytest.mark.parametrize("partitions", [-8, 0, 3, 6, 1000, 2 * PARTITIONS_MAX])
def test_other_numbers_are_refused(partitions: int) -> None:
    with pytest.raises(InvalidRequest, match=f"{partitions} partitions: must be a power of two from 1 to"):
        check_partitions(partitions)


def test_a_digest_is_of_a_record_and_its_key() -> None:
    assert record_digest(7, b"record") == mmh3.mmh3_x64_128_utupledigest(b"record", 7)[0]
    assert record_digest(7 + (1 << 32), b"record") == record_digest(7, b"record") != record_digest(8, b"record")
    assert record_digest(7, b"") == 0


BRACED = st.lists(st.sampled_from([b"{", b"}", b"{a}", b"a", b"~", b"|", b"\0", b"\xff"]), max_size=5).map(b"".join)
"""Short keys with many braces, and with the bytes next to them."""


@pytest.mark.parametrize(
    ("key", "part"),
    [
        (b"{user1000}.following", b"user1000"),
        (b"foo{}{bar}", b"foo{}{bar}"),
        (b"foo{{bar}}zap", b"{bar"),
        (b"foo{bar}{zap}", b"bar"),
        (b"}{bar}", b"bar"),
        (b"}{bar", b"}{bar"),
    ],
)
def test_tags_follow_the_rule_of_redis_cluster(key, part):
    assert hashed_part(key) == part


@given(BRACED, st.booleans())
def test_all_functions_place_a_key_alike(key, hash_tags):
    expected = partition_of(hashed_part(key) if hash_tags else key, 64, hash_tags=False)
    assert partition_of(key, 64, hash_tags) == expected
    assert partitions_of([key], 64, hash_tags) == [expected]
    assert partition_of_hash(placement_hash(key, hash_tags), 64) == expected


@given(BRACED, st.lists(BRACED, min_size=2, max_size=8), st.booleans())
def test_the_partitions_of_a_range_have_all_its_keys(prefix, suffixes, hash_tags):
    keys = [prefix, range_after(prefix), *suffixes, *(prefix + suffix for suffix in suffixes)]
    for start in keys:
        for end in keys:
            needed = partitions_of([key for key in keys if is_within(key, start, end)], 64, hash_tags)
            assert set(needed) <= set(partitions_in(start, end, 64, hash_tags))


@given(BRACED)
def test_a_prefix_has_one_partition_if_it_has_a_whole_tag(prefix):
    found = partitions_in(prefix, range_after(prefix), 64, hash_tags=True)
    assert len(found) == (64 if hashed_part(prefix) == prefix else 1)
