"""A queue delivers each job until it is finished or dead, by the time of the cluster."""

import asyncio
from datetime import timedelta

import pytest

import kvstore
from kvstore import JobCounts, codecs, independent
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.basics.deadlines import clocks
from kvstore.core import errors
from kvstore.layers.queues import job_search
from kvstore.layers.queues.job_store import JobStore
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(partitions=2) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    return cluster.client().space("app/", codec=codecs.json)


def drain(queue, timeout=0):
    values = []
    while job := queue.take(timeout=timeout):
        with job:
            values.append(job.value)
    return values


def count_calls(monkeypatch, name):
    calls = []
    original = getattr(JobStore, name)
    monkeypatch.setattr(JobStore, name, lambda *arguments: calls.append(name) or original(*arguments))
    return calls


def test_one_worker_gets_the_waiting_jobs_in_order_and_leaves_no_key(db):
    queue = db.queue("q")
    queue.put("last", delay=timedelta(seconds=5))
    first = queue.put(None)
    queue.put_many(range(20))
    job = next(queue)
    assert (job.id, job.value, job.attempt) == (first, None, 1)
    assert queue.counts() == JobCounts(ready=20, delayed=1, running=1)
    job.finish()
    assert drain(queue) == list(range(20))
    assert drain(queue, timeout="5s") == ["last"]
    assert list(db.scan()) == []


def test_a_job_whose_workers_die_is_delivered_again_and_then_set_aside(cluster, db):
    queue = db.queue("q", visibility=2, attempts=2)
    queue.put("fatal")
    first = queue.take()
    began = cluster.now
    assert queue.take(timeout=3).attempt == 2
    assert 1.9 < cluster.now - began < 2.2
    for late in (first.finish, first.extend, first.retry, first.reject):
        with pytest.raises(errors.LockLost, match="another worker"):
            late()
    assert queue.take(timeout=3) is None
    assert dict(queue.dead_letters.scan()) == {first.id.encode(): "fatal"}


def test_an_unreadable_job_backs_off_and_blocks_no_other(cluster, db):
    db.space(codec=codecs.raw).queue("q").put(b"\xc1{")
    queue = db.queue("q", attempts=3)
    began = cluster.now
    for due in (0, 1, 3):
        with pytest.raises(errors.CodecError):
            drain(queue, timeout=5)
        assert due < cluster.now - began < due + 0.5
        queue.put("good")
        assert drain(queue) == ["good"]
    assert queue.counts() == JobCounts(dead=1)


def test_a_job_is_added_and_finished_only_if_the_transaction_commits(cluster):
    client = cluster.client()
    client.create_keyspace("other", partitions=1)
    other = client.keyspace("other").space("elsewhere/")
    queue = client.queue("q", backoff=0)
    with other.transaction() as tx, independent():
        queue.put(b"first", tx=tx)
        assert queue.take(timeout=0) is None
    with pytest.raises(KeyError), queue.take() as job, other.transaction() as tx:
        job.finish(tx=tx)
        queue.put(b"never", tx=tx)
        raise KeyError
    with queue.take(timeout=0) as job, other.transaction(strategy="pessimistic") as tx:
        job.finish(tx=tx)
        queue.put(b"second", tx=tx)
    assert drain(queue) == [b"second"]
    assert queue.counts() == JobCounts()


@pytest.mark.parametrize("level", ["serializable", "snapshot"])
def test_the_transaction_of_a_late_worker_fails(db, level):
    queue = db.queue("q", visibility=1)
    queue.put(1)
    late = queue.take()
    with pytest.raises(errors.TransactionConflict), db.transaction(level=level) as tx, independent():
        late.finish(tx=tx)
        queue.take(timeout=2)
    with pytest.raises(errors.LockLost), db.transaction(level=level) as tx:
        late.finish(tx=tx)


@pytest.mark.detects("taking-a-job-never-waits")
@pytest.mark.parametrize("acks", ["majority", "all"])
@pytest.mark.parametrize("partitions", [1, 4])
def test_a_job_that_a_dead_worker_has_locked_blocks_no_other(cluster, partitions, acks):
    cluster.client().create_keyspace("jobs", partitions=partitions, acks=acks)
    db = cluster.client().keyspace("jobs").space(codec=codecs.json)
    queue = db.queue("q", visibility=1)
    queue.put("locked")
    tx = db.transaction(strategy="pessimistic", timeout=8)
    queue.take().finish(tx=tx)
    cluster.sleep(2)
    queue.put("free")
    began = cluster.now
    assert drain(queue) == ["free"]
    assert cluster.now - began < 1
    cluster.sleep(6)
    assert queue.take(timeout=3).value == "locked"


def test_more_locked_jobs_than_one_scan_returns_block_no_other(cluster, db, monkeypatch):
    monkeypatch.setattr(job_search, "SCAN_KEYS", 4)
    queue = db.queue("q", visibility=1)
    queue.put_many(range(6))
    tx = db.transaction(strategy="pessimistic", timeout=8)
    for job in [queue.take() for _ in range(6)]:
        job.finish(tx=tx)
    cluster.sleep(2)
    queue.put("free")
    assert drain(queue) == ["free"]


def test_a_worker_keeps_its_job_after_an_extension_without_a_response(db, monkeypatch):
    queue = db.queue("q", visibility=1)
    queue.put(1)
    job = queue.take()
    commit = AsyncTransaction.commit

    async def lose_response(tx):
        has_writes = tx.writes > 0
        await commit(tx)
        if has_writes:
            raise errors.OutcomeUnknown()

    job.extend()
    with monkeypatch.context() as patch, pytest.raises(errors.OutcomeUnknown):
        patch.setattr(AsyncTransaction, "commit", lose_response)
        job.extend(5)
    assert queue.take(timeout=3) is None
    job.finish()
    assert queue.counts() == JobCounts()


def test_an_idle_worker_does_not_poll_and_ignores_its_wall_clock(cluster, monkeypatch):
    scans = count_calls(monkeypatch, "first_entries")

    async def work():
        true = clocks.get()
        clocks.set(true._replace(wall=lambda: true.wall() + 3600))
        return await cluster.async_client().queue("q").take()

    async def scenario():
        queue = cluster.async_client().queue("q")
        worker = asyncio.create_task(work())
        await asyncio.sleep(1)
        await queue.put(b"later", delay=60)
        await asyncio.sleep(5)
        await queue.put(b"")
        assert (await asyncio.wait_for(worker, 0.1)).value == b""

    cluster.run(scenario())
    assert len(scans) <= 4


@pytest.mark.parametrize("is_shared", [False, True])
def test_eight_workers_seldom_compete_for_a_job(cluster, monkeypatch, is_shared):
    tries = count_calls(monkeypatch, "take")
    taken = []

    async def work(queue):
        while job := await queue.take(timeout=0):
            async with job:
                taken.append(job.id)

    async def scenario():
        queue = cluster.async_client().queue("q")
        ids = await queue.put_many([b""] * 200)
        await asyncio.gather(*(work(queue if is_shared else cluster.async_client().queue("q")) for _ in range(8)))
        assert sorted(taken) == ids

    cluster.run(scenario())
    assert len(tries) < 350


def test_the_workers_of_one_object_share_their_scans_and_never_race(cluster, db, monkeypatch):
    db.queue("q").put_many(range(300))
    scans, tries = count_calls(monkeypatch, "first_entries"), count_calls(monkeypatch, "take")
    taken = []

    async def work(queue):
        while job := await queue.take(timeout=0):
            taken.append(job.value)

    async def scenario():
        queue = cluster.async_client().space("app/", codec=codecs.json).queue("q")
        await asyncio.gather(*(work(queue) for _ in range(8)))

    cluster.run(scenario())
    assert len(tries) == len(taken) == 300 and len(scans) < 20
    assert all(abs(value - place) < 16 for place, value in enumerate(taken))


@pytest.mark.parametrize("delay_ms", [0, 40])
def test_workers_that_try_once_all_get_a_job_if_enough_are_due(cluster, db, delay_ms):
    db.queue("q").put_many(range(40))
    for node in cluster.nodes if delay_ms else ():
        cluster.slow(node, delay_ms)

    async def scenario():
        queue = cluster.async_client().space("app/", codec=codecs.json).queue("q")
        return await asyncio.gather(*(queue.take(timeout=0) for _ in range(42)))

    assert sorted(job.value for job in cluster.run(scenario()) if job) == list(range(40))


def test_a_worker_outlasts_an_outage_unless_it_tries_only_once(cluster, db, caplog):
    db.queue("q").put(1)
    cluster.kill(1, 2, 3)
    queue = db.with_options(timeout=0.2).queue("q")
    with pytest.raises((errors.Unavailable, errors.DeadlineExceeded)):
        queue.take(timeout=0)
    assert [queue.take(timeout=1) for _ in range(3)] == [None] * 3
    assert queue.error.retryable
    assert caplog.text.count("keeps trying") == 1
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    queue.take().finish()
    assert queue.error is None
    with pytest.raises(errors.DeadlineExceeded), kvstore.timeout(1):
        queue.take()


def test_closing_the_client_ends_a_waiting_worker(cluster):
    async def scenario():
        client = cluster.async_client()
        worker = asyncio.create_task(client.queue("q").take())
        await asyncio.sleep(1)
        await client.close()
        with pytest.raises(errors.ClientClosed):
            await asyncio.wait_for(worker, 1)

    cluster.run(scenario())


def test_jobs_outlast_the_ttl_of_their_keyspace(cluster):
    client = cluster.client()
    client.create_keyspace("cache", ttl=1, partitions=1)
    queue = client.keyspace("cache").queue("q")
    queue.put_many([b"1", b"2", b"3"])
    queue.put(b"4")
    queue.take().reject()
    queue.take()
    cluster.sleep(2)
    assert queue.counts() == JobCounts(ready=2, running=1, dead=1)


def test_mistakes_are_named(db):
    for name, value in (("attempts", 0), ("visibility", 0), ("backoff", "soon"), ("time_limit", 0)):
        with pytest.raises(errors.InvalidRequest, match=name):
            db.queue("q", **{name: value})
    for name, value in (("delay", -1), ("tx", db), ("tx", True)):
        with pytest.raises(errors.InvalidRequest, match=name):
            db.queue("q").put(1, **{name: value})


@pytest.mark.parametrize("strays", [1, 1_200])
def test_stray_keys_block_neither_workers_nor_counts(db, strays):
    db.put_many({f"q/due/0/{number}": 1 for number in range(strays)} | {"q/due/tomorrow": 1})
    queue = db.queue("q")
    queue.put("now")
    queue.put("later", delay=1)
    assert queue.counts() == JobCounts(ready=1, delayed=1)
    assert drain(queue, timeout=2) == ["now", "later"]
    assert len(list(db.scan("q/"))) == strays + 1


@pytest.mark.parametrize("value", ["ada", b"ada", {"to": "ada"}])
def test_one_value_is_not_split_into_jobs(db, value):
    with pytest.raises(errors.InvalidRequest, match="list of values"):
        db.queue("q").put_many(value)


def test_a_transaction_finishes_a_job_that_was_extended_meanwhile(db):
    def bill(tx, job):
        tx.put("billed", tx.get("billed", 0) + 1)
        job.extend()
        job.finish(tx=tx)

    queue = db.queue("q")
    queue.put(1)
    job = queue.take()
    db.run_transaction(bill, job)
    assert dict(db.scan()) == {b"billed": 1}
    with pytest.raises(errors.LockLost), db.transaction(strategy="pessimistic") as tx:
        job.finish(tx=tx)


def test_a_worker_outlasts_a_pause_while_it_takes_a_job(db, monkeypatch):
    async def pause_once(store):
        monkeypatch.undo()
        await asyncio.sleep(61)

    queue = db.queue("q")
    queue.put(1)
    monkeypatch.setattr(JobStore, "ttl", pause_once)
    assert queue.take().attempt == 1


@pytest.mark.parametrize("job_s", [0, 2])
def test_the_workers_of_a_full_queue_scan_few_keys_and_do_not_read_the_time(cluster, monkeypatch, job_s):
    limits = []
    scan = JobStore.first_entries
    monkeypatch.setattr(JobStore, "first_entries", lambda store, limit: limits.append(limit) or scan(store, limit))

    async def work(number, jobs):
        queue = cluster.async_client().queue("q")
        await asyncio.sleep(number / 10 * job_s)
        for _ in range(jobs):
            async with await queue.take():
                await asyncio.sleep(job_s)

    async def scenario(jobs):
        await asyncio.gather(*(work(number, jobs) for number in range(8)))

    cluster.client().queue("q").put_many([b""] * 600)
    time_reads = count_calls(monkeypatch, "now")
    jobs = 3 if job_s else 50
    cluster.run(scenario(jobs))
    assert sum(limits) / (8 * jobs) < 13
    assert len(time_reads) <= 8


def test_a_job_stays_hidden_from_a_worker_that_has_met_a_fast_clock(cluster):
    db = cluster.client()
    leaders = {each.leader for each in db.partitions()}
    others = (db.keyspace(db.create_keyspace(f"k{number}", partitions=1, replicas=1).name) for number in range(9))
    other = next(each for each in others if each.put("a", b"") and each.partitions()[0].leader not in leaders)
    queue = db.queue("q", visibility=5)
    queue.put(b"")

    cluster.shift_clock(other.partitions()[0].leader, 8)
    other.put("a", b"")
    assert queue.take(timeout=0).attempt == 1
    assert queue.take(timeout=0) is None
