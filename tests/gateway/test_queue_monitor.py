"""A real node shows the jobs of its queues in its metrics, at a bounded cost."""

import pytest

from kvstore.errors import NoLeader
from kvstore.gateway import queue_monitor
from tests.support.gateway.api_client import api_of
from tests.support.server.real_nodes import running_cluster, until


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    monkeypatch.setattr(queue_monitor, "INTERVAL_S", 0.02)


def sample(api, name, queue, keyspace="default", **labels):
    return api.cluster.one.metrics.registry.get_sample_value(name, {"keyspace": keyspace, "queue": queue, **labels})


def jobs(api, queue, keyspace="default"):
    states = ("ready", "delayed", "running", "dead")
    return [sample(api, "kvstore_queue_jobs", queue, keyspace, state=state) for state in states]


async def test_the_metrics_follow_a_queue_until_it_is_removed(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        queue = api.db.space("app/").queue("mails", visibility="1h")
        await queue.put_many([b""] * 6)
        await queue.put_many([b""] * 3, delay="1h")
        await queue.take()
        await (await queue.take()).reject()
        await until(lambda: jobs(api, "app/mails") == [4, 3, 1, 1], "the counts")
        await until(lambda: sample(api, "kvstore_queue_oldest_ready_seconds", "app/mails") > 0.2, "the age")

        await api.db.delete_range("app/mails/")
        await until(lambda: b"app/mails" not in cluster.one.metrics.text(), "the end of the series")
        assert not await api.db.claims()


async def test_rounds_counts_and_series_are_bounded(tmp_path, monkeypatch):
    for name, value in {"ROUND_S": 0, "KEYS_MAX": 3, "EXPORTED_MAX": 2}.items():
        monkeypatch.setattr(queue_monitor, name, value)
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        for name in "abcd":
            await api.db.queue(name).put(b"", delay="1h")
        await api.db.queue("late").put_many([b""] * 5)
        await api.db.queue("late").put(b"", delay="1h")

        await until(lambda: jobs(api, "late") == [3, 1, 0, 0], "the last queue")
        await until(lambda: cluster.one.metrics.text().count(b"\nkvstore_queue_jobs{") == 2 * 4, "two queues")
        assert cluster.one.metrics.registry.get_sample_value("kvstore_queues") == 5


async def test_a_keyspace_that_is_down_keeps_its_values_and_holds_up_no_other(tmp_path, monkeypatch):
    measure = queue_monitor.measure
    failures = []

    async def measure_in_outage(store, keys_max):
        if store.base.keyspace == "down":
            failures.append(store.name)
            raise NoLeader
        return await measure(store, keys_max)

    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        await api.db.create_keyspace("down", partitions=1)
        for name in "ab":
            await api.db.keyspace("down").queue(name).put(b"")
        await until(lambda: jobs(api, "a", "down")[0] == 1, "the first values")

        monkeypatch.setattr(queue_monitor, "measure", measure_in_outage)
        await until(lambda: set(failures) == {"a", "b"}, "a turn of each queue")
        await api.db.queue("up").put(b"")
        await until(lambda: jobs(api, "up")[0] == 1, "the other keyspace")
        assert jobs(api, "a", "down")[0] == 1
