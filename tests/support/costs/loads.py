"""The calls whose cost is recorded. Each load has a cluster of its own, so that it does not depend on the others."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from kvstore.core.errors import ClientClosed
from kvstore.faults import NetworkFaults
from kvstore.sim.cluster import SimSettings
from kvstore.testing import SimCluster
from tests.support.costs.counting import count
from tests.support.costs.lmdb_disk import lmdb_disks

KEYS = [b"key:%012d" % number for number in Random(1).sample(range(2_000), 2_000)]
VALUE = b"x" * 100
BATCH = 100
FLUSH_S = 2
"""Writes are counted for at least this time, so that quicker calls meet no fewer heartbeats."""
IDLE_S = 5
SETTINGS = {
    # Rare heartbeats keep the work of idle nodes small, which is counted too.
    "raft": {"heartbeat_ms": 1_000, "election_timeout_ms_min": 4_000, "election_timeout_ms_max": 6_000},
    "storage": {"flush_interval_ms": 500},
}
STEADY_SIMULATION = partial(
    SimSettings,
    codec=True,
    fsync_us=(1_500, 1_500),
    step_us=(100, 100),
    network=NetworkFaults(delay_us_min=200, delay_us_max=200),
)
"""With random delays, an unrelated change would draw other ones, and move the figures by several percent."""
LEADER = {"history_seconds": 1}


def batch(number):
    return KEYS[number * BATCH : (number + 1) * BATCH]


def put(db, number):
    db.put(KEYS[number], VALUE)


async def put_together(clients, calls):
    async def put_own_keys(db, keys):
        for key in keys:
            await db.put(key, VALUE)

    await asyncio.gather(*(put_own_keys(db, KEYS[first : calls : len(clients)]) for first, db in enumerate(clients)))


def put_many(db, number):
    db.put_many(dict.fromkeys(batch(number), VALUE))


def transfer(db, number):
    with db.transaction() as tx:
        for key in KEYS[2 * number : 2 * number + 2]:
            tx.put(key, tx.get(key) or VALUE)


def fill(db):
    db.put_many(dict.fromkeys(KEYS, VALUE))


def fill_set(db):
    db.set("members").add(*range(-300, 0))


def fill_large(db):
    for key in KEYS[:40]:
        db.put(key, bytes(100_000))


def scan_large(db, number):
    list(db.scan(start=sorted(KEYS[:40])[5 * number], limit=10))


async def start_watchers(clients):
    async def follow(db):
        with suppress(ClientClosed):  # at the end of the cluster
            async with db.watch(prefix="key:") as events:
                async for _ in events:
                    pass

    return [asyncio.create_task(follow(db)) for db in clients]


def lock(db, number):
    with db.lock("lock"):
        pass


@cache
def queue_of(db):
    """A queue object keeps the keys of its last scan."""
    return db.queue("jobs")


def fill_queue(db):
    queue_of(db).put_many([VALUE] * 500)


def add_job(db, number):
    queue_of(db).put(VALUE)


def do_job(db, number):
    add_job(db, number)
    queue_of(db).take().finish()


async def start_workers(producer, clients):
    """Add jobs until the workers stand in line."""

    async def work(db):
        with suppress(ClientClosed):  # at the end of the cluster
            async for job in db.queue("jobs"):
                await job.finish()

    workers = [asyncio.create_task(work(db)) for db in clients]
    for _ in range(25):
        await producer.queue("jobs").put(VALUE)
        await asyncio.sleep(0.1)
    return workers


class Load(NamedTuple):
    call: Callable
    """Gets the client and the number of the call."""
    calls: int
    before: tuple[Callable, ...] = ()
    """Each is followed by a flush."""
    keyspace: dict = LEADER
    pause_s: float = 0
    writes: bool = True
    nodes: int = 3
    watchers: int = 0
    """Further clients, which watch all keys."""
    workers: int = 0
    """Further clients, which take jobs."""
    clients: int = 0
    """Clients that share the calls. `call` is then a coroutine function of all clients and the number of calls."""


def reads(call, calls):
    return Load(call, calls, before=(fill,), writes=False)


def causal_loads(mode):
    values = {"mode": mode, "conflicts": "lww"}
    sets = {"mode": mode, "conflicts": "crdt"}
    return {
        f"{mode} put": Load(put, 100, keyspace=values),
        f"{mode} put of 16 clients": Load(put_together, 480, keyspace=values, clients=16),
        f"{mode} occasional put": Load(put, 40, keyspace=values, pause_s=0.03),
        f"{mode} insert of 100": Load(put_many, 20, keyspace=values),
        f"{mode} get": Load(lambda db, number: db.get(KEYS[number]), 50, (fill,), values, writes=False),
        f"{mode} addition to a set": Load(lambda db, number: db.set("members").add(number), 40, (fill_set,), sets),
    }


LOADS = {
    "put": Load(put, 100),
    "put of 16 clients": Load(put_together, 480, clients=16),
    "occasional put": Load(put, 40, pause_s=0.03),
    "insert of 100": Load(put_many, 20),
    "overwrite of 100": Load(put_many, 20, before=(fill, fill), pause_s=0.15),  # slow enough to remove history, too
    "get": reads(lambda db, number: db.get(KEYS[number]), 50),
    "get of 100": reads(lambda db, number: db.get_many(batch(number)), 10),
    "miss of 100": reads(lambda db, number: db.get_many([key + b"?" for key in batch(number)]), 10),
    "scan of 10": reads(lambda db, number: list(db.scan(start=KEYS[number], limit=10)), 20),
    "scan of 500": reads(lambda db, number: list(db.scan(limit=500)), 3),
    "large page": Load(scan_large, 5, (fill_large,), writes=False),
    "large page on nine nodes": Load(scan_large, 5, (fill_large,), writes=False, nodes=9),
    "put with 20 watchers": Load(put, 20, pause_s=0.05, watchers=20),
    "lock": Load(lock, 100),
    "job of a full queue": Load(do_job, 100, (fill_queue,)),
    "job with 32 idle workers": Load(add_job, 20, pause_s=0.1, workers=32),
    "transaction": Load(transfer, 50),
    "transaction on nine nodes": Load(transfer, 50, nodes=9),
    **causal_loads("leaderless"),
    **causal_loads("multileader"),
}


def measure(load, seed=1):
    """Return the `Counts` of all calls of a load, with the flush of what they have written."""
    with (
        lmdb_disks(),
        patch("kvstore.sim.cluster.SimSettings", STEADY_SIMULATION),
        SimCluster(load.nodes, seed=seed, settings=SETTINGS, **load.keyspace) as cluster,
    ):
        db = cluster.client()
        db.get("connects")
        if load.watchers:
            cluster.run(start_watchers([cluster.async_client() for _ in range(load.watchers)]))
        clients = [cluster.async_client() for _ in range(load.clients)]
        for each in clients:
            cluster.run(each.get("connects"))
        cluster.sleep(IDLE_S)
        if load.workers:
            cluster.run(start_workers(cluster.async_client(), [cluster.async_client() for _ in range(load.workers)]))
        for prepare in load.before:
            prepare(db)
            cluster.sleep(FLUSH_S)

        flushed_at = cluster.now + FLUSH_S

        def work():
            if clients:
                cluster.run(load.call(clients, load.calls))
            for number in range(0 if clients else load.calls):
                load.call(db, number)
                if load.pause_s:
                    cluster.sleep(load.pause_s)
            if load.writes:
                cluster.sleep(max(FLUSH_S / 2, flushed_at - cluster.now))

        # Reads can be repeated, and one of the repetitions meets no heartbeat.
        repetitions = [count(work) for _ in range(1 if load.writes else 3)]
        return min(repetitions, key=lambda counts: counts.bytecodes.total())
