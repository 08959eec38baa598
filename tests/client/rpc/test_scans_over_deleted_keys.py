"""Every reader of ranges passes many deleted keys in pages of a limited cost."""

import pytest

from kvstore.client.rpc.scan import ScanCursor
from kvstore.node.leader.rows import gaps, mvcc_store
from kvstore.testing import SimCluster

KEYS = [b"k%03d" % number for number in range(300)]
LEFT = [KEYS[100], KEYS[101], KEYS[250]]


def thin_out(db):
    db.put_many(dict.fromkeys(KEYS, b"v"))
    with db.batch() as batch:
        for key in sorted({*KEYS} - {*LEFT}):
            batch.delete(key)
    return db


@pytest.fixture
def cluster(monkeypatch):
    """Pages end after ten deleted keys, and no gaps shorten later scans."""
    monkeypatch.setattr(mvcc_store, "UNUSED_BYTES_MAX", 10 * mvcc_store.ROW_EFFORT)
    monkeypatch.setattr(gaps, "GAP_KEYS_MIN", len(KEYS))
    with SimCluster(3, partitions=2) as cluster:
        thin_out(cluster.client())
        yield cluster


@pytest.fixture
def pages(monkeypatch):
    requested, request = [], ScanCursor._request_page
    monkeypatch.setattr(ScanCursor, "_request_page", lambda *each: requested.append(each) or request(*each))
    return requested


@pytest.mark.parametrize("near", ["n1", "n2", "n3"])
def test_a_scan_continues_after_empty_pages(cluster, pages, near):
    db = cluster.client(near=near)
    assert list(db.scan(keys_only=True)) == LEFT and len(pages) > 25
    assert list(db.scan("k", limit=1)) == [(LEFT[0], b"v")]


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_transaction_validates_empty_pages(cluster, writes, is_changed):
    db, attempts = cluster.client(), []

    def work(tx):
        attempts.append(list(tx.scan("k", keys_only=True)))
        if is_changed and len(attempts) == 1:
            cluster.client().put(KEYS[50], b"phantom")
        if writes:
            tx.put("other", b"v")
        else:
            tx.get_for_update("other")  # otherwise its snapshot needs no validation

    db.run_transaction(work)
    assert attempts == ([LEFT, [KEYS[50], *LEFT]] if is_changed else [LEFT])


def test_backups_continue_after_empty_pages(cluster, tmp_path):
    db = cluster.client()
    db.backup(tmp_path)
    db.put(KEYS[50], b"v")
    db.delete(LEFT[0])
    db.backup(tmp_path, incremental=True)
    with SimCluster(1, seed="other") as other:
        other.client().restore(tmp_path)
        assert list(other.client().scan(keys_only=True)) == [KEYS[50], *LEFT[1:]]


def test_a_leaderless_scan_with_a_limit_does_not_ask_for_each_tombstone(pages):
    with SimCluster(3, mode="leaderless", partitions=1) as cluster:
        db = thin_out(cluster.client())
        assert list(db.scan(limit=1, keys_only=True)) == LEFT[:1] and len(pages) <= 6


def test_a_scan_with_a_limit_asks_each_partition_for_about_its_share(pages, monkeypatch):
    limits, page = [], ScanCursor._page
    monkeypatch.setattr(ScanCursor, "_page", lambda *each: limits.append(page(*each).limit) or page(*each))
    rows = {b"k%04d" % number: b"v" for number in range(3_000)}
    with SimCluster(1, partitions=64) as cluster:
        db = cluster.client()
        db.put_many(rows)
        assert list(db.scan(limit=200)) == list(rows.items())[:200]
    assert len(pages) < 70 and sum(limits) < 1_000


def test_first_pages_without_their_share_of_the_limit_are_followed_together():
    keys = [b"k%04d" % number for number in range(2_000)]
    with SimCluster(1, mode="leaderless", partitions=64) as cluster:
        db = cluster.client()
        db.put_many(dict.fromkeys(keys, b"v"))
        with db.batch() as batch:
            for key in keys[:1_000]:
                batch.delete(key)
        began = cluster.now
        assert list(db.scan(limit=100, keys_only=True)) == keys[1_000:1_100]
        assert cluster.now - began < 0.03, "one round trip after the other takes 0.09 s"
