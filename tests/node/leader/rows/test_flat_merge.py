"""A merged page has the rows of its partitions' own pages, wherever their versions are."""

from random import Random

import pytest

from kvstore.core.errors import RequestTooLarge
from kvstore.node.leader.rows import flat_merge, gaps, mvcc_store
from tests.support.node.modelled_partition import Partition
from tests.support.seeds import heavy_after

KEYS = [b"%03d" % number for number in range(120)]


def write(partitions, keys, value=b"v", ttl_ms=0):
    for number, partition in enumerate(partitions):
        if own := [key for key in keys if int(key) % len(partitions) == number]:
            partition.write(own, value, ttl_ms)


def merged(partitions, start=b"", end=b"", limit=0):
    first, *others = [partition.state.rows for partition in partitions]
    found = []
    while True:
        rows, upto = first.page(start, end, limit, 1 << 20, False, may_be_empty=True, beside=others)
        found += rows
        if not upto:
            return found
        assert upto > start
        start = upto


@pytest.mark.parametrize("seed", heavy_after(3, range(8)))
def test_a_merged_page_has_the_rows_of_each_partition(seed, monkeypatch):
    rng = Random(seed)
    partitions = [Partition() for _ in range(3)]
    monkeypatch.setattr(gaps, "GAP_KEYS_MIN", rng.choice((4, 1_000)))
    monkeypatch.setattr(mvcc_store, "DELETED_RUN_BYTES", rng.choice((3, 64)) * mvcc_store.ROW_EFFORT)
    monkeypatch.setattr(mvcc_store, "UNUSED_BYTES_MAX", rng.choice((6, 1_000)) * mvcc_store.ROW_EFFORT)

    for _ in range(80):
        first = rng.randrange(len(KEYS))
        value = rng.choice((None, rng.randbytes(2), rng.randbytes(2)))
        write(partitions, KEYS[first : first + rng.choice((1, 5, 30))], value, rng.choice((0, 0, 3)) if value else 0)
        for _ in range(rng.randrange(6)):
            rng.choice(partitions).replica.continue_flush(8)

        start, end = sorted(rng.sample(KEYS, 2))
        end = rng.choice((end, b""))
        found = merged(partitions, start, end, rng.choice((0, 1, 7)))
        assert found == sorted(row for each in partitions for page in each.pages(start, end) for row in page)


def test_only_the_rows_of_the_page_are_decoded(monkeypatch):
    partitions = [Partition() for _ in range(16)]
    write(partitions, KEYS)
    for partition in partitions:
        partition.replica.flush(100)

    decoded = []
    read_current = flat_merge.read_current
    monkeypatch.setattr(flat_merge, "read_current", lambda record: decoded.append(record) or read_current(record))
    first, *others = [partition.state.rows for partition in partitions]
    rows, _ = first.page(b"", b"", 2, 1 << 20, False, beside=others)
    assert [row[0] for row in rows] == KEYS[:2]
    assert len(decoded) == 3, "one more shows that the range continues"


def test_a_run_of_deleted_keys_is_examined_only_by_the_first_page():
    partitions = [Partition() for _ in range(2)]
    write(partitions, KEYS)
    write(partitions, KEYS[:-1], None)
    assert [row[0] for row in merged(partitions)] == KEYS[-1:]

    effort = [partition.state.rows.unused_bytes for partition in partitions]
    assert [row[0] for row in merged(partitions, KEYS[0])] == KEYS[-1:]
    assert [partition.state.rows.unused_bytes for partition in partitions] == effort


def test_large_values_are_not_merged():
    partitions = [Partition() for _ in range(2)]
    write(partitions, KEYS[:2], bytes(600_000))
    for partition in partitions:
        partition.replica.flush(100)
    with pytest.raises(RequestTooLarge):
        merged(partitions)
