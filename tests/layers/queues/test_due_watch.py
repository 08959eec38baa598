"""Idle workers cost few requests, and still wake for each job."""

import asyncio
from math import inf, nextafter
from types import SimpleNamespace

import pytest

from kvstore.layers.queues.due_watch import KNOWN_JOBS, DueWatch
from kvstore.layers.queues.job_store import JobStore
from kvstore.testing import SimCluster
from kvstore.testing.sim_transport import SimSession
from tests.support.client.past_claims import past_claims


@pytest.fixture
def cluster():
    with SimCluster(1, partitions=8) as cluster:
        yield cluster


def is_ping(call):
    return not any(field.message_type for field, _ in call.ListFields())


@pytest.fixture
def requests(monkeypatch):
    calls = []
    receive = SimSession.on_request

    def count(session, message):
        calls.extend(call for call in message.calls if not is_ping(call))
        receive(session, message)

    monkeypatch.setattr(SimSession, "on_request", count)
    return calls


async def work(queue, done, seconds=0):
    async for job in queue:
        async with job:
            done.append(job.id)
            await asyncio.sleep(seconds)


@pytest.mark.parametrize("is_shared, requests_max", [(False, 6 * 12), (True, 16)])
def test_a_job_costs_an_idle_worker_little_more_than_its_events(cluster, requests, is_shared, requests_max):
    async def scenario():
        queue = cluster.async_client().queue("q")
        done = []
        queues = [queue if is_shared else cluster.async_client().queue("q") for _ in range(12)]
        workers = [asyncio.create_task(work(each, done)) for each in queues]
        await asyncio.sleep(1)
        requests.clear()
        for number in range(20):
            await queue.put(b"")
            await asyncio.sleep(0.2)
            assert len(done) == number + 1
        assert len(requests) / 20 < requests_max
        assert not any(worker.done() for worker in workers)

    cluster.run(scenario())


def test_a_quick_worker_scans_once_for_each_job(cluster, monkeypatch):
    scans = []
    scan = JobStore.first_entries
    monkeypatch.setattr(JobStore, "first_entries", lambda *arguments: scans.append(1) or scan(*arguments))

    async def scenario():
        queue = cluster.async_client().queue("q")
        done = []
        worker = asyncio.create_task(work(queue, done))
        await asyncio.sleep(0.5)

        scans.clear()
        for _ in range(5):
            await queue.put(b"")
            await asyncio.sleep(0.2)
        queue.stop()
        await worker
        assert len(done) == len(scans) == 5

    cluster.run(scenario())


def test_a_polling_worker_keeps_its_watch(cluster, requests):
    queue = cluster.client().queue("q")
    queue.take(timeout=1)
    requests.clear()
    for _ in range(20):
        assert queue.take(timeout=1) is None
    assert len(requests) < 2 * 20


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_burst_wakes_all_workers_although_they_have_lost_races(cluster, is_shared):
    async def scenario():
        queue = cluster.async_client().queue("q")
        done = []
        queues = [queue if is_shared else cluster.async_client().queue("q") for _ in range(6)]
        workers = [asyncio.create_task(work(each, done, 2)) for each in queues]
        for _ in range(3):
            await queue.put(b"")
            await asyncio.sleep(2.5)
        await queue.put_many([b""] * 6)
        await asyncio.sleep(0.5)
        assert len(done) == 9
        assert not any(worker.done() for worker in workers)

    cluster.run(scenario())


def test_a_worker_wakes_for_a_job_behind_those_that_it_remembers(cluster):
    async def scenario():
        db = cluster.async_client()
        queue = db.queue("q")
        worker = asyncio.create_task(queue.take())
        await asyncio.sleep(1)
        await queue.put(b"last", delay=6)
        began = cluster.now
        await queue.put_many([b"cancelled"] * 3 * KNOWN_JOBS, delay=3)
        await asyncio.sleep(1)
        await asyncio.gather(*[past_claims(db).delete(key) async for key, value in db.scan() if value == b"cancelled"])
        assert (await worker).value == b"last"
        assert cluster.now - began == pytest.approx(6, abs=0.2)

    cluster.run(scenario())


def test_a_wait_that_is_only_a_rounding_error_lets_virtual_time_pass(cluster):
    async def scenario():
        now = loop.elapsed()
        due_watch = DueWatch(SimpleNamespace(base=SimpleNamespace(clock=loop.elapsed, generation=None)))
        await due_watch._read_event(no_events(), nextafter(now, inf))
        assert loop.elapsed() > now

    async def no_events():
        yield await asyncio.Future()

    loop = cluster._loop
    loop.origin = 100_000  # as under `kv_sim`, whose clock begins at `time.monotonic`
    cluster.run(scenario())
