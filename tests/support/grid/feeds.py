"""Scenarios of the conformance grid for watches and consumer groups."""

import asyncio

from kvstore.layers.queues.token_job import TokenJob, token_of
from tests.support.grid import remedies
from tests.support.grid.cell import bulk_rows, keys_of
from tests.support.grid.features import NEEDS_LEADER, NO_LEADER, Feature, Refusal

WATCHES = Feature("Watches")
MIRRORS = Feature("Mirrors")
GROUPS = Feature("Consumer groups")
QUEUES = Feature("Job queues", (NEEDS_LEADER,))
TOKEN_QUEUES = Feature("Job queues over HTTP and gRPC", (NEEDS_LEADER,))
EXPIRY_EVENTS = Feature(
    "Events for expired keys",
    (Refusal(NO_LEADER, "watch without expirations", remedy=remedies.watch_without_expirations),),
)


@WATCHES.scenario("watch")
def a_watch_has_a_snapshot_and_continues_at_its_cursor(cell):
    cell.add(cell.here, "old", 1)
    with cell.here.watch(snapshot=True) as events:
        assert next(events).value == 1
        cell.add(cell.there, "new", 2)
        cursor = next(event for event in events if event.key == b"new").cursor
    cell.here.delete("old")
    list(cell.restart_each_node())
    changes = cell.follow(cell.home, since=cursor)
    cell.until(lambda: any(event.kind == "delete" and event.key == b"old" for event in changes))


@WATCHES.scenario()
def watches_outlast_a_write_of_20_mb(cell):
    rows = bulk_rows()
    related = cell.follow("n2", prefix="bulk:")
    unrelated = cell.follow(cell.home, key="config")
    cell.add_bulk(rows)
    cell.add(cell.there, "config", 1)
    cell.until(lambda: unrelated and keys_of(related) == rows.keys())


@WATCHES.scenario()
def a_watch_outlasts_a_rolling_restart_and_a_crash(cell):
    changes = cell.follow(cell.home)
    for node in cell.restart_each_node():
        cell.add(cell.there, node, 1)
    cell.cluster.kill("n1")
    cell.add(cell.there, "crash", 1)
    cell.until(lambda: keys_of(changes) == {b"n1", b"n2", b"n3", b"crash"})


@MIRRORS.scenario("mirror")
def a_mirror_follows_writes_and_deletes_across_restarts(cell):
    cell.add(cell.here, "old", 1)
    with cell.here.mirror() as mirror:
        assert mirror == {b"old": 1}
        for node in cell.restart_each_node():
            cell.add(cell.there, node, 2)
        cell.here.delete("old")
        cell.until(lambda: mirror == {b"n1": 2, b"n2": 2, b"n3": 2})


@GROUPS.scenario()
def slow_consumers_that_join_and_leave_skip_no_job(cell):
    jobs = {b"job:%d" % number: number for number in range(40)}
    handled = set()

    async def consume():
        async with cell.async_space(cell.home).watch(prefix="job:", group="workers") as events:
            async for event in events:
                await asyncio.sleep(0.4)
                handled.add(event.key)

    cell.background(consume())
    cell.cluster.sleep(2)
    cell.add_bulk(jobs)
    visitor = cell.background(consume())
    cell.cluster.sleep(6)
    visitor.cancel()
    cell.until(lambda: handled >= jobs.keys())


@GROUPS.scenario()
def the_next_consumer_continues_the_snapshot_of_a_new_group(cell):
    jobs = {b"job:%d" % number: number for number in range(20)}
    cell.add_bulk(jobs)
    cell.settle()
    with cell.here.watch(prefix="job:", group="workers", snapshot=True) as events:
        first = [next(events) for _ in range(5)]
        events.confirm()
    rest = cell.follow(cell.home, prefix="job:", group="workers", snapshot=True)
    cell.until(lambda: len(rest) >= 15)
    assert sorted(event.key for event in first + rest) == sorted(jobs)


@GROUPS.scenario()
def a_stopped_group_gets_20_mb_after_a_rolling_restart(cell):
    rows = bulk_rows()
    with cell.here.watch(group="workers"):
        cell.cluster.sleep(2)
    cell.add_bulk(rows)
    list(cell.restart_each_node())
    changes = cell.follow(cell.home, group="workers")
    cell.until(lambda: keys_of(changes) == rows.keys())


@EXPIRY_EVENTS.scenario()
def an_expiry_is_reported(cell):
    changes = cell.follow(cell.home, expirations=True)
    cell.here.put("a", 1, ttl=1)
    cell.until(lambda: [event.kind for event in changes] == ["put", "expire"])


@QUEUES.scenario("queue")
def jobs_outlast_restarts_and_each_goes_to_one_worker(cell):
    cell.here.queue("jobs").put_many(range(7))
    for number, _ in enumerate(cell.restart_each_node(), 7):
        cell.there.queue("jobs").put(number)
    done = []

    async def work(space, number):
        while job := await space.queue("jobs").take(timeout=1):
            async with job:
                done.append(job.value)

    cell.race(work)
    assert sorted(done) == list(range(10))


@TOKEN_QUEUES.scenario()
def the_token_of_a_job_outlasts_restarts(cell):
    """A simulated node has no gateway, so this calls the layer as a gateway does."""
    cell.here.queue("jobs").put(1)
    (job,) = cell.together(cell.async_space(cell.home).queue("jobs", visibility="1h").take())
    held = TokenJob(cell.async_space("n2").queue("jobs"), token_of(job))
    for _ in cell.restart_each_node():
        cell.together(held.extend())
    assert cell.together(held.finish()) == [True]
