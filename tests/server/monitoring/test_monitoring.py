"""The metrics of a node fit the alerting rules and the dashboard in docs/monitoring, and Prometheus's conventions."""

import asyncio
import json
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.certificate_files import Authority
from tests.support.server.real_nodes import running_cluster, until

FOLDER = Path(__file__).parents[3] / "docs" / "monitoring"
RELEASED_NAME = "kvstore_clock_ahead_ms metric names should not contain abbreviated units"
needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="promtool of Prometheus is not installed")


@pytest.fixture(scope="module")
def scrape(tmp_path_factory):
    """The metrics of a node that has served two puts in each mode, and was blocked once."""

    async def run():
        tls = Authority(tmp_path_factory.mktemp("certificates")).config(transitional=True)
        async with running_cluster(tmp_path_factory.mktemp("node"), 1, tls=tls) as cluster:
            for mode in ("leader", "leaderless", "multileader"):
                await cluster.admin().CreateKeyspace(
                    admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=2)
                )
                for key in (b"a", b"b"):
                    await cluster.kv().Put(pb.PutRequest(keyspace=mode, key=key, value=b"v"))
                cluster.one.node.usage.take(1_000, 0.0, 0.0)  # as a measurement of the CPU does
            lag = cluster.one.metrics.loop_lag_seconds
            cluster.one.set_wake_up(cluster.one.clock.monotonic())
            time.sleep(0.2)  # noqa: ASYNC251 - blocks the loop on purpose
            await until(lambda: lag.sum_s >= 0.19, "the late timer was not measured")
            return cluster.one.metrics.text().decode()

    return asyncio.run(run())


def samples_of(scrape, name):
    return [each for family in text_string_to_metric_families(scrape) for each in family.samples if each.name == name]


@pytest.mark.parametrize("file", ["rules.yml", "dashboard.json"])
def test_queries_use_only_metrics_that_exist(scrape, file):
    exported = set(re.findall(r"^# TYPE (\w+)", scrape, re.MULTILINE))
    used = set(re.findall(r"\b(?:kvstore|process)_\w+", (FOLDER / file).read_text()))
    assert len(used) > 15
    assert {re.sub(r"_(bucket|count)$", "", name) for name in used} <= exported


def test_the_errors_of_the_alert_are_exported_before_they_happen(scrape):
    alerted = set(re.search(r'code=~"([\w|]+)"', (FOLDER / "rules.yml").read_text())[1].split("|"))
    samples = samples_of(scrape, "kvstore_errors_total")
    for operation in ("read", "write"):
        assert {s.labels["code"] for s in samples if s.labels["operation"] == operation and not s.value} >= alerted


def test_keyspaces_and_partitions_are_named(scrape):
    operations = {s.labels["keyspace"]: s.value for s in samples_of(scrape, "kvstore_keyspace_operations_total")}
    assert operations == {"leader": 2, "leaderless": 2, "multileader": 2}
    partitions = [s.labels for s in samples_of(scrape, "kvstore_partition_info")]
    for mode, metric in (
        ("leader", "raft_term"),
        ("leaderless", "leaderless_recovering"),
        ("multileader", "multileader_log_bytes"),
    ):
        named = [each for each in partitions if each["keyspace"] == each["mode"] == mode]
        assert sorted(each["partition"] for each in named) == ["0", "1"]
        assert {each["group"] for each in named} <= {s.labels["group"] for s in samples_of(scrape, f"kvstore_{metric}")}


@needs_promtool
def test_promtool_objects_only_to_a_released_name(scrape):
    checked = subprocess.run(["promtool", "check", "metrics"], input=scrape, text=True, capture_output=True)
    assert checked.stderr.splitlines() == [RELEASED_NAME]


@needs_promtool
def test_promtool_accepts_the_rules_and_the_queries_of_the_dashboard(tmp_path):
    panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
    queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "queries.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", FOLDER / "rules.yml", tmp_path / "queries.yml"], check=True)
