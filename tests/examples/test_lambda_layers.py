"""The layers of the lambda architecture in simulated clusters. KVSTORE_LAMBDA_SEEDS=20 runs more seeds under faults."""

import asyncio
import hashlib
import os

import pytest

from kvstore.core.errors import LockLost, WrongMode
from kvstore.testing import SimCluster
from tests.support.examples.lambda_runs import FaultyRun, Pipeline, TagEvent, in_order, layers

MODES = ["leader", "leaderless", "multileader"]
SEEDS = range(int(os.environ.get("KVSTORE_LAMBDA_SEEDS", "2")))


@pytest.fixture
def lake(tmp_path):
    pytest.importorskip("duckdb")
    pytest.importorskip("pyarrow")
    return tmp_path


def play(scenario, lake=None, **options):
    with SimCluster(partitions=4, **options) as cluster:
        cluster.run(Pipeline(cluster, lake).play(scenario))


async def fill(pipeline, code=2):
    """Start a consumer, and let it count five minutes. The last one stays open."""
    consumer = pipeline.consumer(code)
    await pipeline.send(in_order(0, 300))
    await asyncio.sleep(1.5)
    return consumer


@pytest.mark.parametrize("mode", MODES)
def test_a_paused_consumer_is_replaced_and_cannot_write_when_it_continues(mode):
    async def scenario(pipeline):
        old = await fill(pipeline, code=1)
        await pipeline.send(in_order(300, 310))
        old.running.clear()
        await pipeline.send(in_order(310, 320))
        new = pipeline.consumer(2)
        await pipeline.send(in_order(300, 330))
        await asyncio.sleep(1.5)
        before = await pipeline.check()
        assert pipeline.seen == pipeline.truth() and set(before[300]) == {"cat", "dog"}
        new.running.clear()
        old.running.set()
        assert isinstance(await asyncio.wait_for(old.task, 5), LockLost)
        assert await pipeline.check() == before

    play(scenario, mode=mode)


@pytest.mark.heavy
def test_a_consumer_that_is_killed_at_any_moment_of_a_commit_loses_nothing():
    async def scenario(pipeline):
        for step in range(12):
            consumer = pipeline.consumer()
            await asyncio.sleep(2 * layers.COMMIT_S)
            sending = asyncio.ensure_future(pipeline.send([TagEvent(step, step, "cat")]))
            await asyncio.sleep(step / 500)
            consumer.running.clear()
            await sending
        pipeline.consumer()
        await asyncio.sleep(1.5)
        await pipeline.check_exact()

    play(scenario)


@pytest.mark.heavy
def test_a_slow_reader_gets_an_answer_while_a_window_changes_often():
    async def scenario(pipeline):
        await fill(pipeline)
        reader = pipeline.start(layers.serve(pipeline.serving))
        await asyncio.sleep(0.002)
        reader.running.clear()
        for photo in range(20):  # more versions than the history keeps
            await pipeline.send([TagEvent(299, photo, "cat")])
            await asyncio.sleep(layers.COMMIT_S + 0.02)
        reader.running.set()
        assert await reader.task is None

    play(scenario)


def test_a_serving_keyspace_without_a_leader_is_refused():
    async def scenario(pipeline):
        for work in (layers.consume(pipeline.tags, pipeline.tags, 2), layers.serve(pipeline.tags)):
            with pytest.raises(WrongMode):
                await work

    play(scenario, mode="leaderless")


def test_the_batch_layer_adds_late_events_and_corrects_a_bug(lake):
    async def scenario(pipeline):
        await fill(pipeline, code=1)
        await pipeline.batch(1)
        (first,) = (file.name for file in lake.iterdir())
        assert (await pipeline.check())[0]["Cat"] == layers.Count(4, "batch", 1, [first])
        await pipeline.send([TagEvent(1, 777, "cat")])
        pipeline.consumer(2)
        await asyncio.sleep(1.5)
        assert (await pipeline.checkpoint()).late == 1
        await pipeline.batch(2)
        windows, files = await pipeline.check_exact(), sorted(file.name for file in lake.iterdir())
        assert windows[0]["cat"] == layers.Count(9, "batch", 2, files) and windows[60]["cat"].inputs == [first]
        assert windows[240]["dog"].inputs == [e.key for e in in_order(240, 300) if e.tag == "dog"]
        assert hashlib.sha256((lake / first).read_bytes()).hexdigest()[:16] + ".parquet" == first
        assert [key async for key in pipeline.serving.scan("speed/", keys_only=True)] == [b"speed/0000000240"]
        assert len([key async for key in pipeline.serving.scan("batch/", keys_only=True)]) == 4

    play(scenario, lake)


def test_counted_events_stay_when_their_keys_are_deleted(lake):
    async def scenario(pipeline):
        await fill(pipeline)
        await pipeline.tags.delete_range(everything=True)
        for _ in range(2):
            await pipeline.batch()
            assert (await pipeline.check_exact())[0]["cat"].layer == "batch"

    play(scenario, lake)


def test_a_batch_job_that_was_overtaken_cannot_publish(lake):
    async def scenario(pipeline):
        await fill(pipeline)
        overtaken = await layers.prepare_batch(pipeline.tags, pipeline.serving, lake, 1)
        await pipeline.batch(2)
        with pytest.raises(LockLost):
            await layers.publish_batch(pipeline.serving, overtaken)
        await pipeline.check_exact()

    play(scenario, lake)


def test_a_reader_sees_one_instant_while_a_batch_view_is_published(lake):
    async def scenario(pipeline):
        await fill(pipeline)
        for delay_ms in range(8):
            reader = pipeline.start(pipeline.check_exact())
            await asyncio.sleep(delay_ms / 1000)
            reader.running.clear()
            await pipeline.batch()
            reader.running.set()
            assert await reader.task is None

    play(scenario, lake)


@pytest.mark.heavy
@pytest.mark.parametrize("mode", MODES)
def test_a_consumer_recovers_from_a_compacted_feed(mode):
    async def scenario(pipeline):
        (await fill(pipeline)).running.clear()
        await pipeline.send(in_order(300, 900))
        for number in range(150):  # the feeds of all modes are limited in bytes
            await pipeline.tags.put(f"filler {number}", bytes(100_000))
        await asyncio.sleep(10)  # a log is cut after a flush
        for node in pipeline.cluster.nodes:
            pipeline.cluster.stop(node)
            await asyncio.sleep(3)
            pipeline.cluster.start(node)
            await asyncio.sleep(3)
        pipeline.consumer()
        await asyncio.sleep(5)
        assert (await pipeline.checkpoint()).compactions >= 1
        await pipeline.check_exact()

    settings = {
        "raft": {"log_bytes_max": 1 << 20, "log_entries_max": 16},
        "multileader": {"log_bytes_max": 1 << 16},
        "leaderless": {"log_bytes_max": 1 << 16},
    }
    play(scenario, mode=mode, settings=settings)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("mode", MODES)
def test_counts_are_right_whatever_is_killed(lake, mode, seed):
    async def scenario(pipeline):
        await FaultyRun(pipeline, seed).run()

    play(scenario, lake, mode=mode, seed=seed)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("mode", MODES)
def test_the_speed_layer_alone_counts_or_reports_every_event(mode, seed):
    async def scenario(pipeline):
        await FaultyRun(pipeline, seed).run()

    play(scenario, mode=mode, seed=seed)
