"""An export shows one instant, however long it takes, and names the keys whose values it cannot keep whole."""

import asyncio
import csv
import json
import os
import random
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import batched, count
from threading import Event

import pytest

import kvstore
from kvstore import errors
from kvstore.cli.verbs import export_keys
from kvstore.client.rpc import scan
from kvstore.client.snapshots import whole_keyspaces
from kvstore.client.snapshots.changed_keys import ChangedKeys
from kvstore.client.snapshots.copied_rows import CopiedRows
from kvstore.faults import FullDisk
from kvstore.testing import LocalCluster, SimCluster
from tests.support.cli.real_client import command_line_on
from tests.support.server.real_nodes import running_cluster

ACCOUNTS = {f"k{number:02}": b"100" for number in range(40)}


@pytest.fixture
def meanwhile(monkeypatch):
    """Run a function, with a count, after each page and each batch that an export has copied. Pages are small."""
    monkeypatch.setattr(scan, "PAGE_BYTES_MAX", 60)
    store = CopiedRows.store

    def install(action):
        steps = count()
        monkeypatch.setattr(CopiedRows, "store", lambda *given: (store(*given), action(next(steps))))

    return install


@pytest.fixture
def cluster():
    with SimCluster(1, partitions=4, history_seconds=1, history_versions=4) as cluster:
        cluster.client().put_many(ACCOUNTS)
        yield cluster


def export(db, *words):
    return command_line_on(db)("export", *words)


def values_of(run):
    assert (run.code, run.err) == (0, "")
    return {row["key"]: int(row["value"]) for row in map(json.loads, run.out.splitlines())}


def keys_of(run):
    """The row that ends an incomplete export has an empty key."""
    return [json.loads(line)["key"] for line in run.out.splitlines()]


def move(db, source="k00", target="k39"):
    with db.transaction() as tx:
        tx.put(source, b"%d" % (int(tx.get(source)) - 1))
        tx.put(target, b"%d" % (int(tx.get(target)) + 1))


@pytest.mark.parametrize("form", ["jsonl", "csv"])
def test_an_export_outlasts_the_history_in_time_and_in_versions(cluster, meanwhile, form):
    db = cluster.client()

    def write(_):
        for _ in range(5):
            move(db)
        cluster.sleep(2)

    meanwhile(write)
    run = export(cluster.client(), "--format", form)

    rows = csv.DictReader(run.text.splitlines()) if form == "csv" else map(json.loads, run.out.splitlines())
    values = [int(row["value"]) for row in rows]
    assert (run.code, len(values), sum(values)) == (0, 40, 4000)
    assert values[0] < 90


@pytest.mark.parametrize("seed", range(4))
def test_an_export_equals_a_state_that_the_keyspace_has_had(meanwhile, seed):
    rng = random.Random(seed)
    with SimCluster(partitions=4, seed=seed) as cluster:
        db = cluster.client()
        db.put_many(ACCOUNTS)
        states = []

        def write(step):
            with db.transaction() as tx:
                deleted, put, incremented = (f"k{number:02}" for number in rng.sample(range(50), 3))
                tx.delete(deleted)
                tx.put(put, b"%d" % step)
                tx.increment(incremented)
            states.append({key.decode(): int(value) for key, value in db.scan()})
            if step == 2 + seed:
                db.alter_keyspace("default", partitions=8) if seed % 2 else cluster.kill(db.partitions()[0].leader)

        meanwhile(write)
        values = values_of(export(cluster.client()))

    assert values in states[-2:] and list(values) == sorted(values)


def test_a_transaction_between_keyspaces_is_whole(cluster, meanwhile):
    db = cluster.client()
    db.create_keyspace("other", partitions=1)
    db.keyspace("other").put("z", b"0")

    def write(_):
        with db.transaction() as tx:
            tx.increment("k00", -1)
            tx.keyspace("other").increment("z")

    meanwhile(write)
    values = values_of(export(db, "--all-keyspaces"))

    assert sum(values.values()) == 4000 and values["z"] > 0


def test_a_key_that_expires_during_the_export_is_left_out(cluster, meanwhile):
    db = cluster.client()
    db.put_many({"a": b"1", "z": b"1"}, ttl=5)
    meanwhile(lambda _: cluster.sleep(2))

    assert values_of(export(db)).keys() == ACCOUNTS.keys()


def test_a_keyspace_without_history_is_exported_in_a_pause_of_its_writes(cluster, meanwhile):
    db = cluster.client()
    db.alter_keyspace("default", history_versions=1)
    meanwhile(lambda step: step < 3 and move(db))

    assert values_of(export(db))["k00"] == 97


@pytest.fixture
def instants_are_lost(cluster, meanwhile, monkeypatch):
    """Keep writing, and let the history drop so many of the instants that an export fixes."""
    db = cluster.client()
    fix_instant = whole_keyspaces._Copy._fix_instant

    def install(lost):
        instants = []

        def fix_and_wait(copy):
            instants.append(fix_instant(copy))
            for _ in range(2 if len(instants) <= lost else 0):
                move(db)
                cluster.sleep(120)
            return instants[-1]

        monkeypatch.setattr(whole_keyspaces._Copy, "_fix_instant", fix_and_wait)
        monkeypatch.setattr(whole_keyspaces, "INSTANTS_MAX", 2)
        meanwhile(lambda _: move(db))
        return instants

    return install


def test_an_instant_that_the_history_has_dropped_is_replaced(cluster, instants_are_lost):
    instants = instants_are_lost(1)

    values = values_of(export(cluster.client()))

    assert len(instants) == 2 and sum(values.values()) == 4000


def test_an_export_fails_if_no_instant_lasts(cluster, instants_are_lost, tmp_path):
    db = cluster.client()
    instants_are_lost(2)

    refused = export(db, "--to", str(tmp_path / "all.jsonl"))

    assert refused.code == 3 and "--history" in refused.err and not list(tmp_path.iterdir())
    assert len(values_of(export(db, "--consistency", "follower"))) == 40


@pytest.mark.parametrize(("gaps", "code"), [(2, 0), (3, errors.Unavailable.exit_code)])
def test_a_gap_in_a_feed_begins_the_copy_again(cluster, monkeypatch, gaps, code):
    db = cluster.client()
    read_towards = ChangedKeys.read_towards
    calls = count()

    async def with_gaps(feed, ends):
        if next(calls) < gaps:
            await cluster.async_client().delete("k00")
            raise errors.FeedCompacted("the log begins later")
        return await read_towards(feed, ends)

    monkeypatch.setattr(ChangedKeys, "read_towards", with_gaps)
    run = export(db)

    assert run.code == code
    assert "feed_retention" in run.err if code else len(values_of(run)) == 39


def test_a_keyspace_that_is_replaced_meanwhile_fails_the_export(cluster, meanwhile):
    db = cluster.client()
    meanwhile(lambda step: step or (db.drop_keyspace("default"), db.create_keyspace("default", partitions=4)))

    run = export(cluster.client())

    assert run.code != 0 and keys_of(run) == [""]


def test_a_node_with_a_full_disk_serves_an_export(cluster):
    db = cluster.client()
    cluster.inject(FullDisk("n1"))
    with pytest.raises(errors.KvError):
        db.put("more", bytes(100_000))

    assert len(values_of(export(db))) == 40


def test_a_full_temporary_folder_is_named(cluster, monkeypatch):
    connect = sqlite3.connect

    def connect_to_small_disk(name):
        db = connect(name)
        db.execute("PRAGMA max_page_count = 8")
        return db

    db = cluster.client()
    db.put("large", bytes(100_000))
    monkeypatch.setattr(sqlite3, "connect", connect_to_small_disk)
    run = export(db)

    assert (run.code, keys_of(run)) == (1, [""]) and "TMPDIR" in run.err


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
@pytest.mark.parametrize("other_ttl", [60, None])
def test_a_value_whose_parts_expire_at_different_times_is_named(mode, other_ttl):
    with SimCluster(mode=mode, conflicts="crdt", partitions=1) as cluster:
        level = {"read": 1, "write": 1} if mode == "leaderless" else {}
        here, there = (cluster.client(near=node).with_options(**level) for node in ("n1", "n3"))
        here.counter("whole", ttl="1h").add(1)
        there.get("whole")
        cluster.partition(["n1", "n2"], ["n3"])
        cluster.sleep(2)
        here.counter("visits", ttl="1h").add(1)
        there.counter("visits", ttl=other_ttl).add(10)
        cluster.heal()
        cluster.settle()

        db = cluster.client()
        run = export(db)
        assert run.code == 4 and "key visits is omitted" in run.err and "expire()" in run.err
        assert keys_of(run) == ["whole", ""]

        db.expire("visits", "2h")
        cluster.settle()
        assert export(db).code == 0


def test_the_omitted_keys_that_are_named_have_a_limit(monkeypatch, tmp_path):
    monkeypatch.setattr(export_keys, "OMITTED_NAMED", 2)
    with SimCluster(1, mode="leaderless", partitions=1) as cluster:
        db = cluster.client()
        for value in (b"1", b"2"):
            db.put_many(dict.fromkeys("abc", value))
        run = export(db, "--to", str(tmp_path / "all.csv"), "-o", "json")

    assert run.code == 4 and json.loads(run.out)["omitted"] == 3
    assert [line.split()[1] for line in run.err.splitlines()[:-1]] == ["a", "b"]


def export_with_the_right_to_read_a_prefix(url, meanwhile):
    with kvstore.connect(url, timeout=30) as db:
        db.put_many({**ACCOUNTS, "secret": b"1"})
        line = command_line_on(db)
        line("user", "add", "root", "--role", "root", stdin=b"root-secret\n")
        root = line("token", "create", "root").text.strip()
        reader = line("user", "add", "reader", "--grant", "read:default:k", "--token").text.strip()

    with kvstore.connect(url, token=root, timeout=30) as db, kvstore.connect(url, token=reader, timeout=30) as limited:
        db.access.enable()
        meanwhile(lambda _: move(db))
        values = values_of(export(limited, "k"))
        assert values.keys() == ACCOUNTS.keys() and sum(values.values()) == 4000 and values["k00"] < 100

        refused = export(limited)
        assert (refused.code, keys_of(refused)) == (errors.PermissionDenied.exit_code, [""])


async def test_the_right_to_read_a_prefix_is_enough(tmp_path, meanwhile):
    async with running_cluster(tmp_path, 1) as cluster:
        await asyncio.to_thread(export_with_the_right_to_read_a_prefix, f"kv://{cluster.members[0].client}", meanwhile)


def export_beside_transactions(cluster, keys, path):
    """Export `keys` accounts in another process. Return its peak memory in MiB, its seconds, and the transfers."""
    db = cluster.client(timeout=60)
    has_ended = Event()

    def transfer_until_the_end():
        transfers = 0
        while not has_ended.is_set():
            move(db, "account:0000000", f"account:{random.randrange(1, keys):07}")  # one key is in every transaction
            transfers += 1
        return transfers

    # The peak of `getrusage` would include the memory of this process, from before the exec.
    program = "import sys, kvstore.cli; code = kvstore.cli.main(sys.argv[1:]); print(open('/proc/self/status').read())"
    words = [sys.executable, "-c", f"{program}; sys.exit(code)", "-c", cluster.url, "--timeout", "60s"]
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(transfer_until_the_end)
        began = time.monotonic()
        try:
            status = subprocess.check_output([*words, "export", "--to", os.fspath(path)], text=True)
        finally:
            has_ended.set()
        seconds = time.monotonic() - began
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024, seconds, writer.result()


@pytest.mark.heavy
@pytest.mark.timeout(900)
def test_a_million_keys_beside_transactions_are_consistent_in_bounded_memory(tmp_path):
    path = tmp_path / "all.jsonl"
    peaks = []
    with LocalCluster(1) as cluster:
        db = cluster.client(timeout=60)
        db.alter_keyspace("default", history_seconds=3)
        for first, keys in [(0, 400_000), (400_000, 1_000_000)]:
            for numbers in batched(range(first, keys), 10_000, strict=False):
                db.put_many({f"account:{number:07}": b"100" for number in numbers})

            peak_mib, seconds, transfers = export_beside_transactions(cluster, keys, path)
            print(f"{keys:,} keys: {peak_mib:.0f} MiB, {seconds:.1f} s, {transfers:,} transactions")
            peaks.append(peak_mib)

            with path.open() as lines:
                values = [int(json.loads(line)["value"]) for line in lines]
            assert (len(values), sum(values)) == (keys, 100 * keys) and values[0] < 100

    assert peaks[1] < 1.2 * peaks[0]
