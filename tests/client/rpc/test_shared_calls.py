"""Short scans and operations on a few keys, with the real client on simulated nodes."""

import asyncio
from contextlib import contextmanager
from dataclasses import replace
from random import Random

import pytest

from kvstore import independent
from kvstore.client.routes.routing import Route
from kvstore.client.rpc import bulk, scan
from kvstore.client.rpc.read_requests import ScanPageCall
from kvstore.client.rpc.request_batch import CALL_OPERATIONS_MAX
from kvstore.core.errors import Corruption, KvError, Overloaded, PreconditionFailed, StorageFull, ValueTooLarge
from kvstore.core.limits import MERGED_PARTITIONS_MAX
from kvstore.node.leader.rows import mvcc_store
from kvstore.node.leader.serving import reads
from kvstore.node.step.open_requests import OpenRequests
from kvstore.node.step.requests import WriteRequest
from kvstore.node.upkeep.write_admission import WriteAdmission
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.testing import SimCluster
from tests.support.client.virtual_client import observe_calls
from tests.support.seeds import heavy_after

ROWS = {b"key:%02d" % i: b"%d" % i for i in range(40)}


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        cluster.db = cluster.async_client()
        cluster.run(cluster.db.put_many(ROWS))
        cluster.run(cluster.db.get(b"key:00"))  # until a read, the client expects large values
        yield cluster
        limit = cluster.db._runtime.in_flight_limit
        assert (limit.operations_free, limit.bytes_free) == (limit._operations_max, limit._bytes_max)


@pytest.fixture
def calls(cluster, monkeypatch):
    """The calls that were sent: their number of keys, or the kind of a page."""
    sent = []

    def record(batch):
        if isinstance(batch, ScanPageCall):
            sent.append("merged" if batch.page.spans or batch.page.beside else "page")
        else:
            sent.append(batch.count)

    observe_calls(monkeypatch, record)
    return sent


async def rows_of(db, *prefix, **options):
    return [row async for row in db.scan(*prefix, **options)]


def test_a_short_scan_takes_one_call(cluster, calls):
    assert cluster.run(rows_of(cluster.db, "key:1")) == list(ROWS.items())[10:20]
    assert cluster.run(rows_of(cluster.db, start="key:05", limit=3, keys_only=True)) == list(ROWS)[5:8]
    assert cluster.run(rows_of(cluster.db, "other")) == []
    assert calls == ["merged"] * 3


async def divide(db):
    """Hand two partitions each to the groups of the two other nodes."""
    for number, partition in enumerate((await db.partitions())[:4]):
        await db.hand_over(partition.group, partition.replicas[1 + number % 2])
    await asyncio.sleep(1)


def test_a_short_scan_takes_one_call_for_each_group(cluster, calls):
    cluster.run(divide(cluster.db))
    assert cluster.run(rows_of(cluster.db, "key:1")) == list(ROWS.items())[10:20]
    assert cluster.run(rows_of(cluster.db, start="key:05", limit=3, keys_only=True)) == list(ROWS)[5:8]
    assert calls == ["merged"] * 6
    assert list(cluster.client().scan(limit=9)) == list(ROWS.items())[:9]


def test_a_group_with_very_many_partitions_merges_them_in_parts(cluster, calls):
    cluster.run(cluster.db.create_keyspace("wide", partitions=2 * MERGED_PARTITIONS_MAX))
    wide = cluster.db.keyspace("wide")
    cluster.run(wide.put_many(ROWS))
    calls.clear()
    assert cluster.run(rows_of(wide)) == list(ROWS.items())
    assert calls == ["merged"] * 2


def test_nodes_that_merge_no_partitions_get_one_call_for_each(cluster, calls, monkeypatch):
    cluster.run(divide(cluster.db))
    monkeypatch.setattr(reads, "merged_page", lambda *_: None)  # the answer of a node that ignores `beside`
    assert cluster.run(rows_of(cluster.db, "key:1")) == list(ROWS.items())[10:20]
    assert calls == ["merged"] * 3 + ["page"] * 5


@pytest.mark.parametrize("seed", heavy_after(1, range(4)))
def test_a_scan_continues_behind_its_merged_page(cluster, calls, monkeypatch, seed):
    if seed % 2:
        cluster.run(divide(cluster.db))
    if seed == 3:  # all values are large for such pages
        monkeypatch.setattr(scan, "FIRST_PAGES_BYTES", 1)
    monkeypatch.setattr(scan, "MERGED_PAGE_ROWS", 7)
    monkeypatch.setattr(mvcc_store, "UNUSED_BYTES_MAX", 16 * mvcc_store.ROW_EFFORT)
    rng, model, keys = Random(seed), dict(ROWS), list(ROWS)

    async def work(db):
        for _ in range(40):
            for key in rng.sample(keys, 8):
                if rng.random() < 0.6:
                    model.pop(key, None)
                    await (db.delete(key) if rng.random() < 0.7 else db.put(key, b"expires", ttl=0.01))
                else:
                    model[key] = rng.randbytes(3)
                    await db.put(key, model[key])
            await asyncio.sleep(0.011)
            (start, end), limit = sorted(rng.sample(keys, 2)), rng.choice([None, 1, 7, 8])
            expected = sorted(row for row in model.items() if start <= row[0] < end)[:limit]
            assert await rows_of(db, start=start, end=end, limit=limit) == expected

    cluster.run(work(cluster.db))
    assert calls.count("merged") >= 40 and "page" in calls


@pytest.mark.parametrize("nodes_merge", [True, False])
def test_several_leaders_send_few_large_values_beyond_the_limit(cluster, monkeypatch, nodes_merge):
    rows = {b"large:%02d" % number: bytes([number]) * 100_000 for number in range(40)}
    cluster.run(divide(cluster.db))
    cluster.run(cluster.db.put_many(rows))
    if not nodes_merge:
        monkeypatch.setattr(reads, "merged_page", lambda *_: None)
    settle, sizes = ScanPageCall.settle, []
    monkeypatch.setattr(ScanPageCall, "settle", lambda it, reply: sizes.append(reply.ByteSize()) or settle(it, reply))

    for first in (0, 7, 30, 35):
        sizes.clear()
        expected = list(rows.items())[first : first + 10]
        assert cluster.run(rows_of(cluster.db, start=expected[0][0], limit=10)) == expected
        assert sum(sizes) < (1.1 if nodes_merge else 1.5) * len(expected) * 100_000


@pytest.mark.parametrize("change", ["delete", "put"])
def test_a_scan_of_large_values_fills_its_limit_if_keys_change_after_they_were_listed(cluster, monkeypatch, change):
    rows = {b"large:%02d" % number: bytes(100_000) for number in range(40)}
    cluster.run(divide(cluster.db))
    cluster.run(cluster.db.put_many(rows))
    read_subscans, changed = scan.ScanCursor._read_subscans, []

    async def change_after_keys(cursor, ranges):
        pages = await read_subscans(cursor, ranges)
        if ranges and ranges[0][1].keys_only:
            listed = min(key for _, (page_rows, _) in pages for key, _ in page_rows)
            changed.append(listed)
            if change == "delete":
                del rows[listed]
                await cluster.db.delete(listed)
            else:
                rows[listed] = b"new"
                await cluster.db.put(listed, b"new")
        return pages

    monkeypatch.setattr(scan.ScanCursor, "_read_subscans", change_after_keys)
    assert cluster.run(rows_of(cluster.db, "large:", limit=10)) == list(rows.items())[:10]
    assert changed


def test_a_scan_has_the_keys_of_a_partition_that_has_moved(cluster, calls, monkeypatch):
    async def work(db):
        moved = await db.where(b"key:00")
        monkeypatch.setattr(Route, "find_shared_groups", lambda *_: None)  # as if the new ring were late
        await db.hand_over(moved.group, moved.replicas[1].id)
        await asyncio.sleep(1)
        assert await rows_of(db, "key:") == list(ROWS.items())

    cluster.run(work(cluster.db))
    assert "merged" in calls and "page" in calls


def test_a_scan_of_followers_reads_each_partition(cluster, calls):
    cluster.run(rows_of(cluster.db, consistency="follower"))
    assert "merged" not in calls


def test_concurrent_operations_on_a_few_keys_share_a_call(cluster, calls):
    keys = list(ROWS)

    async def work(db):
        parts = [keys[start : start + 4] for start in range(0, len(keys), 4)]
        versions = await asyncio.gather(*(db.put_many({key: key for key in part}) for part in parts))
        records = await asyncio.gather(*(db.read_many([*part, b"missing"]) for part in parts))
        for part, written, read in zip(parts, versions, records, strict=True):
            assert [(read[key].value, read[key].version) for key in part] == [(key, written[key]) for key in part]
            assert read[b"missing"].value is None

    cluster.run(work(cluster.db))
    assert calls == [40, 50]


def test_a_few_writes_have_their_own_outcomes_and_keep_their_order(cluster):
    async def work(db):
        with pytest.raises(PreconditionFailed) as raised:
            async with db.batch() as batch:
                batch.put(b"key:00", b"new", if_absent=True)
                batch.delete(b"key:01")
                batch.put(b"key:02", b"first")
                batch.put(b"key:02", b"second")
        assert raised.value.key == b"key:00"
        assert await db.get_many([b"key:00", b"key:01", b"key:02"]) == {b"key:00": b"0", b"key:02": b"second"}

    cluster.run(work(cluster.db))


def test_a_few_keys_are_not_divided_between_two_calls(cluster, calls):
    async def work(db):
        singles = [db.put(b"%d" % i, b"") for i in range(CALL_OPERATIONS_MAX - 1)]
        await asyncio.gather(*singles, db.put_many(dict(list(ROWS.items())[: bulk.FEW_KEYS])))

    cluster.run(work(cluster.db))
    assert calls == [CALL_OPERATIONS_MAX - 1, bulk.FEW_KEYS]


def neighbours(db, key):
    """Return the other keys of its partition."""
    partition_of = db._runtime.cluster_map.used_routes["default"].partition_of
    return [each for each in ROWS if each != key and partition_of(each) == partition_of(key)]


@pytest.mark.parametrize("others", [[], [b"key:%02d" % i for i in range(1, 9)]], ids=["one partition", "several"])
def test_a_few_writes_do_not_wait_for_the_locked_key_of_another_caller(cluster, others):
    async def work(db):
        free = dict.fromkeys([*neighbours(db, b"key:00"), *others], b"free")
        async with db.transaction(strategy="pessimistic") as tx:
            with independent():
                await tx.get_for_update(b"key:00")
                waiting = []
                for value in (b"first", b"second"):  # the second time, calls do not span
                    waiting.append(asyncio.create_task(db.put(b"key:00", value)))
                    await asyncio.create_task(db.put_many(free, timeout=0.2))
        await asyncio.gather(*waiting)
        assert await db.get(b"key:00") == b"second"

    cluster.run(work(cluster.db))


def test_a_few_deletes_work_on_a_full_disk_beside_the_puts_of_another_caller(cluster, monkeypatch):
    def check_write(_space, _size, frees_space, _place):
        if not frees_space:
            raise StorageFull("nothing was written")

    async def delete(db, key):
        async with db.batch() as batch:
            batch.delete(key)

    async def work(db):
        put = db.put(neighbours(db, b"key:00")[0], b"more")
        refused, deleted = await asyncio.gather(put, delete(db, b"key:00"), return_exceptions=True)
        assert isinstance(refused, StorageFull) and deleted is None
        assert await db.get(b"key:00") is None

    monkeypatch.setattr(WriteAdmission, "check_write", check_write)
    cluster.run(work(cluster.db))


def test_a_leader_does_not_hold_a_large_value_of_each_partition(cluster, calls):
    keys = list(ROWS)
    cluster.run(cluster.db.put_many(dict.fromkeys(keys, bytes(200_000))))
    cluster.sleep(10)  # until the flush; a merge copies no value that is still in a memory table
    calls.clear()
    assert cluster.run(rows_of(cluster.db, limit=1, keys_only=True)) == keys[:1]
    assert calls[:2] == ["merged", "page"]


def test_a_few_keys_do_not_overtake_an_earlier_call(cluster):
    async def work(db):
        await asyncio.gather(db.put(b"other", b""), db.put_many(ROWS), db.put_many({b"key:00": b"last"}))
        assert await db.get(b"key:00") == b"last"

    cluster.run(work(cluster.db))


def test_a_delete_does_not_fail_with_a_put_for_which_there_is_no_space():
    async def work(db):
        await db.create_keyspace("small", partitions=1, quota_bytes=1 << 20)
        small = db.keyspace("small")
        await small.put(b"key", b"value")
        with pytest.raises(StorageFull):
            for number in range(100):
                await small.put(b"%d" % number, bytes(500_000))
                await asyncio.sleep(5)
        refused, deleted = await asyncio.gather(small.put(b"new", b""), small.delete(b"key"), return_exceptions=True)
        assert isinstance(refused, StorageFull) and refused.key == b"new" and not isinstance(deleted, Exception)
        assert await small.get_many([b"key", b"new"]) == {}

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()), patience=600)


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
def test_a_few_reads_share_a_call_without_a_leader_and_keep_their_siblings(cluster, calls, mode):
    async def work(db):
        await db.create_keyspace("other", mode=mode, partitions=1)
        space = db.keyspace("other")
        await space.get("a")
        await asyncio.gather(space.put_many({"a": b"1", "b": b"1"}), space.put_many({"a": b"2", "c": b"2"}))
        calls.clear()
        first, second = await asyncio.gather(space.read_many(["a", "b"]), space.read_many(["c", "d"]))
        assert calls == [4]
        assert len(first["a"].siblings) == 2 and (second["c"].value, second["d"].exists) == (b"2", False)
        async with space.batch() as batch:
            batch.put("a", b"3", context=first["a"])
            batch.delete("b")
        assert await space.get_many(["a", "b", "c"]) == {"a": b"3", "c": b"2"}

    cluster.run(work(cluster.db))


def test_the_writes_of_a_key_keep_their_order_around_those_of_another_caller(cluster):
    async def work(db):
        key, other = neighbours(db, b"key:00")[:2]
        async with db.transaction(strategy="pessimistic") as tx:
            with independent():
                await tx.get_for_update(b"key:00")
                free = db.put_many({other: b""}, timeout=0.1)
                writes = asyncio.gather(db.put(b"key:00", b""), db.put(key, b"first"), free, db.put(key, b"second"))
                await asyncio.sleep(0.2)
        await writes
        assert await db.get(key) == b"second"

    cluster.run(work(cluster.db))


@contextmanager
def damaged_row(mode, monkeypatch):
    """Yield a cluster and a keyspace in which the only copy of the key "bad" is damaged."""
    with SimCluster(1, seed=1) as cluster:
        db, get = cluster.async_client(), MemoryEngine.get
        cluster.run(db.create_keyspace("other", mode=mode, partitions=1, replicas=1))
        space = db.keyspace("other")
        cluster.run(space.put_many({"bad": b"undamaged", "good": b"1"}))
        cluster.sleep(60)
        cluster.stop(1)
        cluster.start(1)
        cluster.sleep(30)
        monkeypatch.setattr(MemoryEngine, "get", lambda *at: (row := get(*at)) and row.replace(b"undam", b"isdam"))
        cluster.run(space.get("good"))
        yield cluster, space


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
def test_a_few_reads_do_not_fail_for_the_damaged_row_of_another_caller(mode, monkeypatch):
    async def work(space):
        bad, good = await asyncio.gather(space.get_many(["bad"]), space.get_many(["good"]), return_exceptions=True)
        assert isinstance(bad, KvError) and good == {"good": b"1"}

    with damaged_row(mode, monkeypatch) as (cluster, space):
        cluster.run(work(space))


def test_the_error_of_a_few_reads_names_the_damaged_key(monkeypatch):
    with damaged_row("multileader", monkeypatch) as (cluster, space), pytest.raises(Corruption) as raised:
        cluster.run(space.get_many(["good", "bad"]))
    assert raised.value.key == b"bad"


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_a_value_beyond_a_lowered_limit_fails_only_its_own_write(cluster, mode):
    async def work(db):
        await db.create_keyspace("small", mode=mode, partitions=1, value_bytes_max=2_000)
        space = db.keyspace("small")
        route = await space._view.route(space._view.deadline(None))
        route.info = replace(route.info, value_bytes_max=10_000)  # the client does not have the new limit yet
        writes = [space.put("a", b"1"), space.put("large", bytes(5_000)), space.put("b", b"2")]
        first, large, last = await asyncio.gather(*writes, return_exceptions=True)
        assert isinstance(large, ValueTooLarge)
        assert not isinstance(first, KvError) and not isinstance(last, KvError)
        assert await space.get_many(["a", "large", "b"]) == {"a": b"1", "b": b"2"}

    cluster.run(work(cluster.db))


@pytest.mark.parametrize("small", [2, 300])
def test_the_writes_of_one_key_keep_their_order_if_their_call_is_too_large(cluster, calls, monkeypatch, small):
    values, admit = [bytes(40_000), bytes(40_000), *(b"%d" % i for i in range(small))], OpenRequests.admit

    def admit_less(self, *arguments, **options):
        self._limits = replace(self._limits, request_bytes_max=65_536)
        admit(self, *arguments, **options)

    async def work(db):
        await asyncio.gather(*(db.put("key", value) for value in values))
        assert calls[0] == len(values) > calls[1]
        assert await db.get("key") == values[-1]

    monkeypatch.setattr(OpenRequests, "admit", admit_less)
    cluster.run(work(cluster.db))


@pytest.mark.parametrize("is_split", [False, True])
def test_the_versions_show_that_a_retried_write_was_overtaken(cluster, monkeypatch, is_split):
    refusals, admit = [Overloaded("injected", retry_after_ms=500)], OpenRequests.admit

    def refuse_once(self, request_id, request, *arguments, **options):
        self._limits = replace(self._limits, request_bytes_max=65_536)
        if isinstance(request, WriteRequest) and len(request.commands) < 65_536 and refusals:
            raise refusals.pop()
        admit(self, request_id, request, *arguments, **options)

    async def put(value, delay_s):
        await asyncio.sleep(delay_s)
        return await cluster.db.put("key", value * 40_000)

    async def work(db):
        first, second = await asyncio.gather(put(b"1", 0), put(b"2", 0 if is_split else 0.02))
        record = await db.read("key")
        assert second < first == record.version and record.value.startswith(b"1")

    monkeypatch.setattr(OpenRequests, "admit", refuse_once)
    cluster.run(work(cluster.db))


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_few_writes_without_a_leader_share_a_call_and_keep_their_contexts(cluster, monkeypatch, mode):
    async def replace_value(space, key, record):
        async with space.batch() as batch:
            batch.put(key, b"new", context=record)

    async def work(db):
        await db.create_keyspace("causal", mode=mode, partitions=1)
        space = db.keyspace("causal")
        await space.put_many({"a": b"old", "b": b"old"})
        records, sent = await space.read_many(["a", "b"]), []
        observe_calls(monkeypatch, lambda batch: sent.append(len(batch.keys)))
        writes = [replace_value(space, key, record) for key, record in records.items()]
        await asyncio.gather(*writes, space.put_many({"c": b"new", "d": b"new"}))
        assert sent == [4] and await space.get_many(list("abcd")) == dict.fromkeys("abcd", b"new")

    cluster.run(work(cluster.db))
