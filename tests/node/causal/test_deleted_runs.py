"""Scans without a leader skip deleted keys at the replicas, and still return and repair what they did before."""

from random import Random

import pytest

from kvstore.client.rpc.read_requests import ScanPageCall
from kvstore.node.causal import deleted_runs
from kvstore.node.causal.state import CausalState
from kvstore.replication.leaderless import peer_requests
from kvstore.testing import SimCluster

KEYS = [b"k%04d" % number for number in range(1_500)]


@pytest.fixture
def received(monkeypatch):
    """The keys of all pages that a client has received."""
    keys = []
    settle = ScanPageCall.settle

    def recorded(call, reply):
        settle(call, reply)
        rows, _ = call.futures[0].result()
        keys.extend(key for key, _ in rows)

    monkeypatch.setattr(ScanPageCall, "settle", recorded)
    return keys


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_scan_behind_deleted_keys_neither_transfers_them_nor_reads_them_again(mode, received, monkeypatch):
    read = []
    page = CausalState.page

    def counted(*arguments):
        records, upto = page(*arguments)
        read.extend(records)
        return records, upto

    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        db.put_many(dict.fromkeys(KEYS, b"v"))
        db.delete_range(end=KEYS[-1])
        cluster.sleep(0.1)

        received.clear()
        assert list(db.scan(limit=1, keys_only=True)) == KEYS[-1:]
        assert len(received) <= 3

        monkeypatch.setattr(CausalState, "page", counted)
        received.clear()
        assert list(db.scan(limit=1, keys_only=True)) == received == KEYS[-1:]
        assert len(read) < 300


@pytest.mark.detects("writes-end-deleted-runs")
@pytest.mark.parametrize("kind", ["leaderless", "multileader", "replicas that do not compare runs"])
def test_scans_between_puts_and_deletes_equal_those_of_a_dict(kind, monkeypatch):
    monkeypatch.setattr(deleted_runs, "BLOCK_KEYS", 3)
    if kind.startswith("replicas"):
        monkeypatch.setattr(peer_requests, "_has_same_run", lambda *_: False)
    rng = Random(kind)
    keys = KEYS[:60]
    stored = set()

    with SimCluster(3, mode="multileader" if kind == "multileader" else "leaderless", partitions=1) as cluster:
        db = cluster.client()
        db.put_many(dict.fromkeys(keys[::2], b"v"))
        db.delete_range("k")
        for _ in range(60):
            new = set(rng.sample(keys, rng.choice([1, 1, 3]))) - stored
            db.put_many(dict.fromkeys(sorted(new), b"v"))
            stored |= new
            for key in rng.sample(sorted(stored), max(0, len(stored) - 3)):
                db.delete(key)
                stored.remove(key)

            start, end = rng.choice([(b"", b""), sorted(rng.sample(keys, 2))])
            limit = rng.choice([None, 1, 2])
            expected = sorted(key for key in stored if start <= key < (end or b"z"))[:limit]
            assert list(db.scan(start=start, end=end, limit=limit, keys_only=True)) == expected


@pytest.mark.detects("skipped-tombstones-are-equal")
@pytest.mark.parametrize("read", [2, 3])
def test_a_scan_repairs_a_replica_that_differs_within_a_run(read):
    with SimCluster(3, mode="leaderless", partitions=1) as cluster:
        first, last = cluster.client(near="n1"), cluster.client(near="n3")
        first.put_many(dict.fromkeys(KEYS[:200], b"v"))
        first.delete_range("k")
        first.put(KEYS[50], b"old", write=3)
        assert list(first.scan(read=3)) == [(KEYS[50], b"old")]

        # Each side of the partition gets a write that the other one misses.
        cluster.partition(["n3"])
        first.delete(KEYS[50])
        last.put(KEYS[100], b"new", write=1, context=last.read(KEYS[100], read=1))
        if read == 2:
            cluster.kill("n2")
        cluster.heal()

        assert list(first.scan(read=read)) == [(KEYS[100], b"new")]
        cluster.partition(["n3"])
        assert list(last.scan(read=1)) == [(KEYS[100], b"new")]


def test_a_session_finds_the_key_deleted_that_it_has_deleted_in_one_replica():
    with SimCluster(3, mode="leaderless", partitions=1) as cluster:
        session = cluster.client().session()
        session.put_many(dict.fromkeys(KEYS[:3], b"v"))
        session.delete(KEYS[0], write=1)
        assert list(session.scan(keys_only=True)) == KEYS[1:3]
