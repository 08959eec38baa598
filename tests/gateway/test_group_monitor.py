"""A real node shows a consumer group that is behind, in its metrics and to its page."""

from unittest.mock import AsyncMock

from kvstore.errors import NoLeader
from kvstore.gateway import group_monitor
from kvstore.layers.groups import group_lag
from tests.support.gateway.api_client import api_of
from tests.support.server.real_nodes import running_cluster, until

SAMPLE = b'kvstore_consumer_group_lag_ratio{consumer_group="mailer",keyspace="default"} '


async def test_the_metric_follows_a_group_until_it_is_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(group_monitor, "INTERVAL_S", 0.05)
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        metrics = cluster.one.metrics
        await api.db.alter_keyspace("default", feed_bytes_max=1)
        async with api.db.watch(group="mailer"):
            await until(lambda: SAMPLE + b"0.0\n" in metrics.text(), "the metric")

        await api.db.put("mail:1", b"")
        await until(lambda: float(metrics.text().split(SAMPLE)[1].split()[0]) > 0.5, "the lag")
        ((group, _),) = (await api.get("/page/consumer-groups")).json
        assert (group["name"], group["consumers"]) == ("mailer", []) and group["lag_s"] > 0

        outage = AsyncMock(side_effect=NoLeader("down"))
        monkeypatch.setattr(group_lag, "_backlog", outage)
        calls_per_round = len(await api.db.partitions())
        await until(lambda: outage.call_count > calls_per_round, "a second round")
        assert SAMPLE in metrics.text()

        await api.db.cluster.delete_consumer_group("default", "mailer")
        await until(lambda: SAMPLE not in metrics.text(), "the metric")
