"""Scans over deleted and expired keys: gaps change no result, and a page examines a limited number of rows."""

from random import Random

import pytest

from kvstore.node.leader.rows import gaps, mvcc_store
from kvstore.transactions.messages import digest_of
from tests.support.node.modelled_partition import Partition
from tests.support.seeds import heavy_after


@pytest.fixture
def examined(monkeypatch):
    """The keys that scans have examined."""
    keys, newest = [], mvcc_store.PartitionRows.newest_versions

    def counted(*arguments):
        for key, version in newest(*arguments):
            keys.append(key)
            yield key, version

    monkeypatch.setattr(mvcc_store.PartitionRows, "newest_versions", counted)
    return keys


@pytest.mark.parametrize("seed", heavy_after(7, range(20)))
def test_gaps_change_no_result(seed, monkeypatch):
    rng, partition, keys = Random(seed), Partition(), [b"%02d" % number for number in range(60)]
    monkeypatch.setattr(gaps, "GAP_KEYS_MIN", rng.choice((1, 3)))
    monkeypatch.setattr(gaps, "GAPS_MAX", rng.choice((4, 128)))
    monkeypatch.setattr(mvcc_store, "SORTED_RUN_WRITES", rng.choice((5, 2_048)))
    monkeypatch.setattr(mvcc_store, "UNUSED_BYTES_MAX", rng.choice((2, 7, 100)) * mvcc_store.ROW_EFFORT)
    moments, most_gaps = [], 0
    for _ in range(300):
        first = rng.randrange(len(keys))
        value, ttl_ms = rng.choice(((b"v", 0), (b"v", rng.randint(1, 20)), (None, 0), (None, 0)))
        partition.write(keys[first : first + rng.choice((1, 2, 20))], value, ttl_ms)
        moments.append((partition.model.timestamp, partition.model.rows(b"", b"")))
        for _ in range(rng.choice((0, 0, 5))):
            partition.replica.continue_flush(8)
        if rng.random() < 0.02:
            partition.crash()
        if rng.random() < 0.5:
            continue
        start, end = rng.choice((b"", rng.choice(keys))), rng.choice((b"", rng.choice(keys)))
        as_of, rows = rng.choice(((0, moments[-1][1]), rng.choice(moments[-30:])))
        rows = [row for row in rows if start <= row[0] and (not end or row[0] < end)]
        pages = partition.pages(start, end, rng.choice((0, 3)), as_of=as_of, may_be_empty=rng.random() < 0.7)
        assert [row for page in pages for row in page] == rows
        if not as_of:
            assert partition.state.rows.digest(start, end) == digest_of(row[:2] for row in rows)
        most_gaps = max(most_gaps, len(partition.state.rows._gaps))
    assert 0 < most_gaps <= gaps.GAPS_MAX


@pytest.mark.parametrize("age", [0, 3], ids=["present", "snapshot"])
def test_the_head_of_a_queue_is_found_without_passing_the_items_taken(age, examined):
    partition, timestamps = Partition(), []
    for number in range(2_000):
        partition.write([b"q%05d" % number])
        timestamps.append(partition.model.timestamp)
        if number < 10:
            continue
        del examined[:]
        (head, *_), _ = partition.state.rows.page(b"q", b"r", 10, 1 << 20, True, age and timestamps[-age])
        assert head[0] == b"q%05d" % max(0, number - 10 - max(0, age - 1)) and len(examined) < 2 * gaps.GAP_KEYS_MIN
        partition.write([b"q%05d" % (number - 10)], None)
        if number % 500 == 0:
            partition.replica.flush()


@pytest.mark.parametrize("how", ["deleted", "expired"])
def test_a_page_ends_after_some_thousand_absent_keys(how, examined):
    partition, keys = Partition(), [b"%05d" % number for number in range(13_000)]
    partition.write(keys, ttl_ms=1 if how == "expired" else 0)
    partition.write(keys if how == "deleted" else [b"other"], None)
    partition.write([b"last"])
    rows, upto = partition.state.rows.page(b"", b"", 1, 1 << 20, False, may_be_empty=True)
    assert rows == [] and upto == examined[-1] + b"\0" and 4_000 < len(examined) <= 4_096
    assert [[row[0] for row in page] for page in partition.pages(upto, may_be_empty=False)] == [[b"last"]]


def test_a_page_of_keys_reads_a_limited_size_of_values():
    partition = Partition()
    for number in range(20):
        partition.write([b"%02d" % number], bytes(1 << 20))
    assert [len(page) for page in partition.pages(keys_only=True)] == [8, 8, 4]


def test_a_page_of_the_past_passes_a_limited_number_of_newer_versions():
    partition, keys = Partition(), [b"%04d" % number for number in range(500)]
    partition.write(keys, b"old")
    as_of = partition.model.timestamp
    for _ in range(10):
        partition.write(keys, b"new")
    pages = list(partition.pages(as_of=as_of))
    assert len(pages) == 3 and [(key, value) for page in pages for key, _, value in page] == [(k, b"old") for k in keys]
