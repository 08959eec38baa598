"""Runs the layers of the lambda architecture in a SimCluster, under faults, and checks everything that is served."""

import asyncio
import types
from collections import Counter
from contextlib import suppress
from random import Random

from kvstore.core.errors import KvError
from tests.support.examples.scripts import import_script

layers = import_script("lambda_layers")
TagEvent = layers.TagEvent


class Process:
    """A coroutine that can be paused at any await. One that is never resumed is like a process after kill -9."""

    def __init__(self, work):
        self.running = asyncio.Event()
        self.running.set()
        self.task = asyncio.ensure_future(self._run(work))

    async def _run(self, work):
        """Return the error that has ended the process."""
        try:
            await self._step(work)
        except KvError as error:
            return error

    @types.coroutine
    def _step(self, work):
        resume, argument = work.send, None
        while True:
            try:
                waits_for = resume(argument)
            except StopIteration:
                return
            try:
                resume, argument = work.send, (yield waits_for)
            except BaseException as error:
                resume, argument = work.throw, error
            while not self.running.is_set():
                try:
                    yield from self.running.wait().__await__()
                except asyncio.CancelledError as error:  # a timeout has expired during the pause
                    resume, argument = work.throw, error


class Pipeline:
    """The input is the default keyspace. Every process has a client of its own."""

    def __init__(self, cluster, lake=None):
        self.cluster, self.lake = cluster, lake
        cluster.client().create_keyspace("serving", partitions=4)
        self.tags, self.serving = self._spaces()
        self.sent, self.seen = set(), Counter()
        self.processes = []

    async def play(self, scenario):
        try:
            await scenario(self)
        finally:
            for process in self.processes:
                process.running.set()
                process.task.cancel()

    def start(self, work):
        self.processes.append(Process(work))
        return self.processes[-1]

    def _spaces(self):
        db = self.cluster.async_client()
        return db, db.keyspace("serving")

    def consumer(self, code=2):
        return self.start(layers.consume(*self._spaces(), code))

    async def batch(self, code=2):
        tags, serving = self._spaces()
        await layers.publish_batch(serving, await layers.prepare_batch(tags, serving, self.lake, code))

    async def send(self, events):
        self.sent.update(events)
        while True:
            with suppress(KvError):
                return await self.tags.put_many({event.key: b"" for event in events})
            await asyncio.sleep(0.2)

    async def checkpoint(self):
        return await self.serving.space(codec=layers.CHECKPOINT).get("checkpoint")

    async def check(self):
        """No count is above that of the events sent, and none is below an earlier one. Return the served windows."""
        windows, served = await layers.serve(self.serving), Counter()
        for window, row in windows.items():
            assert len({(value.layer, value.code) for value in row.values()}) == 1
            for tag, value in row.items():
                served[window, tag.lower()] += value.count
        assert served <= self.truth(), f"counted twice: {served - self.truth()}"
        assert served >= self.seen, f"no longer counted: {self.seen - served}"
        self.seen = served
        return windows

    async def check_exact(self):
        windows = await self.check()
        served = {(window, tag): value.count for window, row in windows.items() for tag, value in row.items()}
        assert served == self.truth()
        return windows

    def truth(self):
        return Counter((event.seconds // 60 * 60, event.tag.lower()) for event in self.sent)


def in_order(start, end, step=5):
    return [TagEvent(seconds, seconds, ("cat", "Cat", "dog")[seconds % 3]) for seconds in range(start, end, step)]


class FaultyRun:
    """Events, some late and some repeated, while consumers, batch jobs, nodes and the network fail.

    Without a lake there are no batch jobs, which would hide losses of the speed layer, and no events are sent late.
    """

    def __init__(self, pipeline, seed):
        self.pipeline, self.random = pipeline, Random(seed)
        self.consumers = [pipeline.consumer(1)]

    async def run(self, steps=40):
        pipeline = self.pipeline
        background = [asyncio.ensure_future(each()) for each in (self.observe, self.fail_jobs, self.fail_nodes)]
        for step in range(steps):
            events = in_order(20 * step, 20 * step + 20)
            if pipeline.lake:
                late = TagEvent(self.random.randrange(20 * step + 20), 10_000 + step, "Dog")
                events += [late, self.random.choice(sorted(pipeline.sent) or events)]
            await pipeline.send(events)
            await asyncio.sleep(self.random.uniform(0, 0.6))
        for task in background:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
        await self.finish()

    async def finish(self):
        pipeline, cluster = self.pipeline, self.pipeline.cluster
        cluster.heal()
        for node in cluster.nodes:
            if cluster.state(node) == "killed":
                cluster.start(node)
        await asyncio.sleep(8)
        for process in pipeline.processes:
            process.running.set()
        await asyncio.sleep(2)
        await pipeline.check()
        pipeline.consumer(2)
        await asyncio.sleep(3)
        if pipeline.lake:
            await pipeline.batch(2)
            await pipeline.check_exact()
        else:
            missing, state = pipeline.sent - layers.events_of(await pipeline.check()), await pipeline.checkpoint()
            assert len(missing) <= state.late and all(event.seconds < state.closed for event in missing)
        assert all(isinstance(each.task.result(), KvError) for each in self.consumers), "a replaced consumer must end"

    async def observe(self):
        while True:
            with suppress(KvError):
                await self.pipeline.check()
            await asyncio.sleep(0.15)

    async def fail_jobs(self):
        random, pipeline = self.random, self.pipeline
        while True:
            await asyncio.sleep(random.uniform(0, 1.5))
            if random.random() < 0.4 or not pipeline.lake:
                await self.pause_soon(self.consumers[-1])
                self.consumers.append(pipeline.consumer(random.choice([1, 2])))
            else:
                job = pipeline.start(pipeline.batch(random.choice([1, 2])))
                if random.random() < 0.6:
                    await self.pause_soon(job)
            if random.random() < 0.4:
                random.choice(pipeline.processes).running.set()

    async def pause_soon(self, process):
        await asyncio.sleep(self.random.uniform(0, 0.06))
        process.running.clear()

    async def fail_nodes(self):
        cluster, random = self.pipeline.cluster, self.random
        while True:
            await asyncio.sleep(random.uniform(1, 4))
            node = random.choice(cluster.nodes)
            if is_killed := random.random() < 0.6:
                cluster.kill(node)
            else:
                cluster.partition([node])
            await asyncio.sleep(random.uniform(0.5, 3))
            cluster.start(node) if is_killed else cluster.heal()
