"""Writers, readers, projectors and an erasure in a simulated cluster with faults. A checker judges their history."""

import asyncio
from contextlib import suppress
from itertools import count
from random import Random

import pytest

from kvstore.core.errors import KvError
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import SimCluster
from tests.support.examples.scripts import import_script

event_store, events = import_script("event_store"), import_script("events")
Account = events.Account
PERSONS, ERASED = (0, 1, 2), 2


class Run:
    def __init__(self, cluster, folder, seed):
        self.cluster, self.keys, self.random = cluster, event_store.KeyFolder(folder), Random(seed)
        self.is_over, self.erased_at, self.paths = False, None, (f"/{number}.jpg" for number in count())
        self.acknowledged, self.unknown, self.reads = [], set(), []
        self.unanswered, self.applied_without_answer = [], 0

    async def open(self, **options):
        db = self.cluster.async_client(**options)
        return await event_store.retry(lambda: events.Store.open(db, self.keys, events.Event))

    async def repeat(self, operation, node):
        """The client's defaults are the weakest, and its deadline is short, so that outcomes are unknown."""
        store = await self.open(near=node, timeout=0.15, consistency="follower", acks="leader")
        put = store.db.put

        async def counting_put(key, value, **options):
            try:
                return await put(key, value, **options)
            except KvError as error:
                self.unanswered += [(key, value)] if error.maybe_applied else []
                raise

        store.db.put = counting_put
        while not self.is_over:
            with suppress(KvError, event_store.Erased):
                await operation(store, self.random.choice(PERSONS))
            await asyncio.sleep(self.random.random() / 5)

    async def write(self, store, person):
        path, began = next(self.paths), self.cluster.now
        try:
            version = await store.execute(Account, person, lambda now: [events.Uploaded(path, now.uploads + 1)])
        except KvError as error:
            self.unknown |= {path} if error.maybe_applied else set()
            raise
        except event_store.Erased:
            self.unknown.add(path)
            raise
        self.acknowledged.append((person, began, self.cluster.now, version, path))

    async def read(self, store, person):
        began = self.cluster.now
        self.reads.append((person, began, await store.load(Account, person)))

    async def project(self, store, _):
        await self.random.choice([store.catch_up, store.rebuild])(Account)

    async def break_things(self, rounds):
        cluster, random = self.cluster, self.random
        for _ in range(rounds):
            await asyncio.sleep(0.5)
            node, kind = random.choice(cluster.nodes), random.choice(["kill", "power cut", "partition"])
            killed = {"kill": [node], "power cut": cluster.nodes, "partition": []}[kind]
            cluster.inject(ClientWeather(NetworkFaults(loss_per_mille=50, repeat_per_mille=50, delay_us_max=9_000)))
            await asyncio.sleep(0.5)
            cluster.kill(*killed) if killed else cluster.partition([node])
            await asyncio.sleep(random.uniform(0.5, 2.5))
            cluster.heal()
            for node in killed:
                cluster.start(node)

    async def erase(self, rounds):
        store = await self.open()
        await self.write(store, ERASED)
        await asyncio.sleep(self.random.uniform(0.5, rounds * 2))
        await event_store.retry(lambda: store.erase(ERASED))
        self.erased_at = self.cluster.now

    async def main(self, rounds):
        operations = [self.write] * 4 + [self.read, self.project]
        clients = [asyncio.create_task(self.repeat(each, index % 3 + 1)) for index, each in enumerate(operations)]
        await asyncio.gather(self.break_things(rounds), self.erase(rounds))
        await asyncio.sleep(2)
        self.is_over = True
        await asyncio.gather(*clients)
        store = await self.open()
        await store.catch_up(Account)
        streams = {person: await store.commits(person) for person in PERSONS if person != ERASED}
        self.applied_without_answer = sum([await store.db.get(key) == value for key, value in self.unanswered])
        return streams, [state async for state in store.states(Account)]


def check(run, streams, projection):
    numbers = {}
    for person, commits in streams.items():
        uploads = [event for commit in commits for event in commit.events]
        assert [each.number for each in uploads] == list(range(1, len(uploads) + 1)), "a decision used an old state"
        numbers[person] = {each.path: each.number for each in uploads}
        assert len(numbers[person]) == len(uploads), "a command was applied twice"
        acknowledged = {path: version for its, _, _, version, path in run.acknowledged if its == person}
        assert acknowledged.items() <= numbers[person].items(), "an acknowledged append is lost"
        assert numbers[person].keys() <= acknowledged.keys() | run.unknown, "a refused append was applied"
    for person, began, snapshot in run.reads:
        earlier = [version for its, _, ended, version, _ in run.acknowledged if its == person and ended < began]
        assert snapshot.version >= max(earlier, default=0), "a read is stale"
        if person != ERASED:
            assert list(snapshot.state.numbers.items()) == list(numbers[person].items())[: snapshot.version]
    versions = [version for person, _, _, version, _ in run.acknowledged if person == ERASED]
    assert len(set(versions)) == len(versions), "two appends got one version"
    used = [began for person, began, *_ in run.acknowledged + run.reads if person == ERASED]
    assert max(used) <= run.erased_at, "the stream was used after its erasure"
    assert [state.numbers for state in projection] == list(numbers.values()), "the projection differs from the events"


def play(seed, rounds, folder):
    with SimCluster(seed=seed, partitions=4) as cluster:
        run = Run(cluster, folder, seed)
        check(run, *cluster.run(run.main(rounds)))
    return run


@pytest.fixture(autouse=True)
def frequent_snapshots(monkeypatch):
    monkeypatch.setattr(event_store, "SNAPSHOT_EVERY", 3)


def test_one_short_run(tmp_path):
    assert len(play(0, 1, tmp_path).acknowledged) > 10


@pytest.mark.heavy
def test_many_seeds(tmp_path):
    runs = [play(seed, 5, tmp_path / str(seed)) for seed in range(1, 9)]
    assert sum(run.applied_without_answer for run in runs) > 0
