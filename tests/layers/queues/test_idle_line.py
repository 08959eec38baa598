"""The idle workers of a busy queue cost a job no requests, and no fault of one of them holds up the others."""

import asyncio

import pytest

from kvstore import independent
from kvstore.layers.queues.due_watch import BUSY_JOBS, BUSY_S
from kvstore.layers.queues.idle_line import LEASE_S
from kvstore.node.step.requests import DataRequest, ReadRequest
from kvstore.sim.machine import Machine
from kvstore.testing import SimCluster
from kvstore.testing.workers import current_process
from tests.support.server.gated_simulation import GatedCluster
from tests.support.server.locked_cluster import may

JOB_REQUESTS_MAX = 20
FOR_EVER_S = 1_000


@pytest.fixture
def cluster():
    with SimCluster(seed=1) as cluster:
        yield cluster


@pytest.fixture
def requests(monkeypatch):
    received = []
    receive = Machine.request

    def record(machine, request_id, request, *more):
        received.append(request)
        receive(machine, request_id, request, *more)

    monkeypatch.setattr(Machine, "request", record)
    return received


class Worker:
    """A process with a client of its own. The value of a job is the seconds that it takes."""

    def __init__(self, cluster, started, poll_s=None, tasks=1, **options):
        self.db = cluster.async_client(**options)
        self.queue = self.db.queue("q")

        async def work():
            while not self.queue.is_stopped:
                if job := await self.queue.take(timeout=poll_s):
                    started.append(job.id)
                    async with job:
                        await asyncio.sleep(float(job.value))

        async def main():
            self.process = current_process.get()
            await asyncio.gather(*(work() for _ in range(tasks)))

        self.task = asyncio.create_task(cluster.async_concurrently(main))

    @property
    def line(self):
        return getattr(self.queue._search._due_watch, "_line", None)


class Pool:
    def __init__(self, cluster):
        self.cluster = cluster
        self.queue = cluster.async_client().queue("q")
        self.started = []
        self.workers = []

    def add(self, count, **options):
        self.workers += [Worker(self.cluster, self.started, **options) for _ in range(count)]

    @property
    def in_line(self):
        return sorted((each for each in self.workers if each.line), key=lambda each: each.line._turn_lock._lock.started)

    async def wait_for_start(self, count=1, seconds=0):
        """Add jobs, and return the time until all have begun."""
        began = self.cluster.now
        ids = await self.queue.put_many([b"%d" % seconds] * count)
        async with asyncio.timeout(30):
            while not set(ids) <= set(self.started):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        return self.cluster.now - began

    async def trickle(self, jobs=4 * BUSY_JOBS):
        """Add jobs one by one, and return the longest wait."""
        return max([await asyncio.sleep(0.1, await self.wait_for_start()) for _ in range(jobs)])

    async def requests_for_a_job(self, requests):
        await self.trickle()
        requests.clear()
        await self.trickle(10)
        return len(requests) / 10


def run(cluster, scenario):
    async def main():
        pool = Pool(cluster)
        await scenario(pool)
        assert len(pool.started) == len(set(pool.started))
        for worker in pool.workers:
            if worker.task.done() and not worker.task.cancelled():
                worker.task.result()
            worker.task.cancel()

    cluster.run(main())


@pytest.mark.parametrize("poll_s", [None, 2])
def test_idle_workers_add_little_to_the_cost_of_a_job(cluster, requests, poll_s):
    async def scenario(pool):
        pool.add(32, poll_s=poll_s)
        assert await pool.requests_for_a_job(requests) < JOB_REQUESTS_MAX

    run(cluster, scenario)


@pytest.mark.parametrize("processes, tasks", [(32, 1), (4, 4)])
def test_a_burst_wakes_all_at_once(cluster, processes, tasks):
    async def scenario(pool):
        pool.add(processes, tasks=tasks)
        await pool.trickle()
        assert len(pool.in_line) >= processes - 1
        assert await pool.wait_for_start(processes * tasks, FOR_EVER_S) < 0.15

    run(cluster, scenario)


def test_each_long_job_wakes_only_the_next_worker(cluster):
    async def scenario(pool):
        pool.add(8)
        await pool.trickle()
        for _ in range(8):
            assert await pool.wait_for_start(1, FOR_EVER_S) < 0.1
            assert sum(each.line.is_first for each in pool.in_line) <= 1

    run(cluster, scenario)


STRIKES = {
    "pause": lambda worker: worker.process.pause(),
    "kill": lambda worker: worker.process.kill(),
    "cancel": lambda worker: worker.task.cancel(),
    "stop": lambda worker: worker.queue.stop(),
}


@pytest.mark.parametrize("victims", [slice(0, 1), slice(1, 2), slice(0, 6)], ids=["first", "second", "most"])
@pytest.mark.parametrize("strike", STRIKES)
def test_struck_workers_delay_a_job_by_one_lease_at_most(cluster, monkeypatch, strike, victims):
    cluster._workers.allow_faults(monkeypatch)

    async def scenario(pool):
        pool.add(9)
        await pool.trickle()
        struck = pool.in_line[victims]
        for worker in struck:
            STRIKES[strike](worker)

        wait_s_max = LEASE_S + 0.2 if strike in ("pause", "kill") else 0.1
        for _ in range(9 - len(struck)):
            assert await pool.wait_for_start(1, FOR_EVER_S) < wait_s_max

        if strike == "pause":
            assert pool.in_line == struck
            for worker in struck:
                worker.process.recover()
            assert await pool.wait_for_start(len(struck), FOR_EVER_S) < 0.2

    run(cluster, scenario)


def test_a_worker_that_is_cut_off_delays_a_job_by_one_lease_at_most(cluster):
    (leader,) = {each.leader for each in cluster.client().partitions()}
    follower = min(set(cluster.nodes) - {leader})

    async def scenario(pool):
        pool.add(1, near=leader)
        await pool.trickle(1)
        pool.add(3, near=follower)
        await pool.trickle()
        pool.add(3, near=leader)
        await pool.trickle()
        assert pool.in_line[0] in pool.workers[1:4]

        cluster.partition([follower])
        for _ in range(4):
            assert await pool.wait_for_start(1, FOR_EVER_S) < LEASE_S + 0.2

    run(cluster, scenario)


def test_a_job_does_not_wait_for_a_distant_worker_while_a_near_one_is_idle(cluster):
    (leader,) = {each.leader for each in cluster.client().partitions()}
    follower = min(set(cluster.nodes) - {leader})
    cluster.set_distance(cluster.zone_of(leader), cluster.zone_of(follower), round_trip_ms=60)

    async def scenario(pool):
        pool.add(1, near=leader)
        pool.add(3, near=follower)
        await asyncio.sleep(2)
        await pool.trickle()
        pool.add(3, near=leader)
        await pool.trickle()
        assert len(pool.in_line) >= 3
        for _ in range(4):
            assert await pool.wait_for_start(1, FOR_EVER_S) < 0.15
            await asyncio.sleep(1)

    run(cluster, scenario)


def test_the_first_in_line_leaves_if_its_watch_is_cut_off(cluster):
    async def scenario(pool):
        pool.add(3)
        await pool.trickle()
        first, second = pool.in_line
        first.queue._search._due_watch._events.is_cut_off = lambda: True
        await asyncio.sleep(LEASE_S)
        assert pool.in_line == [second]
        assert second.line.is_first

    run(cluster, scenario)


def test_rights_to_the_queue_suffice(requests):
    async def scenario(pool):
        pool.add(4)
        await pool.trickle()
        assert len(pool.in_line) == 3
        await pool.wait_for_start(8)

        node = pool.cluster["n1"]
        caller = await node.caller("app")
        for request in requests:
            if isinstance(request, DataRequest):  # test_claims.py has the rights of the claim
                node.gate.guard.check(caller, request)

    with GatedCluster(1) as cluster:
        cluster.lock(*may("rw", "default", b"q/"))
        requests.clear()
        run(cluster, scenario)


def test_a_transaction_that_locks_the_range_of_the_queue_does_not_wait_for_the_line(cluster):
    async def scenario(pool):
        pool.add(4)
        await pool.trickle()
        db = pool.workers[0].db
        attempts = []

        async def audit(tx):
            attempts.append([key async for key in tx.scan(keys_only=True)])
            if len(attempts) == 1:
                with independent():
                    await db.put("other", b"")  # the second attempt locks what it scans
            await tx.put("audited", b"")

        async with asyncio.timeout(0.2):
            await db.run_transaction(audit, strategy="pessimistic")
        assert attempts == [[], [b"other"]]
        assert await pool.trickle() < 0.1

    run(cluster, scenario)


def test_waiting_in_line_takes_nothing_from_the_in_flight_limit(cluster):
    async def scenario(pool):
        pool.add(3)
        await pool.trickle()
        last = pool.in_line[-1].db._runtime
        assert len(last.dispatcher.pending) >= 2
        assert not any(each.counts_towards_limit for each in last.dispatcher.pending)

    run(cluster, scenario)


def test_a_quiet_queue_has_no_line(cluster, requests):
    async def scenario(pool):
        pool.add(3)
        await pool.trickle()
        await asyncio.sleep(BUSY_S + 1)
        requests.clear()
        for _ in range(2 * BUSY_JOBS):
            assert await pool.wait_for_start() < 0.1
            await asyncio.sleep(2)
        assert not any(type(each) is ReadRequest and each.lock for each in requests)

    run(cluster, scenario)
