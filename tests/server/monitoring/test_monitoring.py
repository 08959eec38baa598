"""The metrics of a node fit the alerting rules and the dashboard in docs/monitoring, and Prometheus's conventions."""

import asyncio
import json
import re
import shutil
import subprocess
import time
from pathlib import Path
from urllib.request import urlopen

import pytest
from prometheus_client.parser import text_string_to_metric_families

from kvstore.testing import LocalCluster
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.certificate_files import Authority
from tests.support.server.real_nodes import running_cluster, until

FOLDER = Path(__file__).parents[3] / "docs" / "monitoring"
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
def test_promtool_accepts_the_metrics(scrape):
    checked = subprocess.run(["promtool", "check", "metrics"], input=scrape, text=True, capture_output=True)
    assert (checked.returncode, checked.stderr) == (0, "")


@needs_promtool
def test_promtool_accepts_the_rules_and_the_queries_of_the_dashboard(tmp_path):
    panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
    queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "queries.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", FOLDER / "rules.yml", tmp_path / "queries.yml"], check=True)


# ── outages ──


def outage(nodes, lost, expected, *, offline=0, up_when_lost="0+0x4"):
    """Return a test for promtool: the first nodes fail after a minute. The first three have a Raft group."""
    series = []
    for node in range(nodes):
        leads = node == lost and lost < 2
        metrics = {"up": (1, 1), "kvstore_partitions_offline": (0, offline)}
        if node < 3:
            metrics["kvstore_raft_is_leader"] = (int(node == 0), int(leads))

        for name, (before, after) in metrics.items():
            when_lost = up_when_lost if name == "up" else "stale"
            later = when_lost if node < lost else f"{after}+0x4"
            series.append({"series": f'{name}{{job="kvstore",instance="n{node}"}}', "values": f"{before}+0x4 {later}"})

    query = 'count by (alertname) (ALERTS{severity="critical",alertstate="firing"})'
    firing = [{"labels": f'{{alertname="Kvstore{name}"}}', "value": 1} for name in expected]
    by_time = {"1m": [], "2m": firing}
    checks = [{"expr": query, "eval_time": at, "exp_samples": samples} for at, samples in by_time.items()]
    return {"name": f"{lost} of {nodes}", "interval": "15s", "input_series": series, "promql_expr_test": checks}


@needs_promtool
def test_the_critical_alerts_for_each_number_of_lost_nodes(tmp_path):
    tests = [
        outage(1, 1, ["MajorityDown"]),
        outage(3, 0, []),
        outage(3, 1, []),
        outage(3, 1, ["PartitionsOffline"], offline=1),  # it had the only replica of a keyspace
        outage(3, 2, ["GroupWithoutLeader", "MajorityDown"]),
        outage(3, 3, ["MajorityDown"]),
        outage(3, 3, ["MajorityDown"], up_when_lost="stale"),  # service discovery has removed the targets
        outage(9, 1, []),
        outage(9, 2, ["GroupWithoutLeader"]),
        *(outage(9, lost, ["PartitionsOffline"], offline=1) for lost in (3, 4)),
        *(outage(9, lost, ["PartitionsOffline", "MajorityDown"], offline=1) for lost in (5, 6, 7, 8)),
        outage(9, 9, ["MajorityDown"]),
    ]
    run_rule_tests(tmp_path, tests)


@needs_promtool
def test_an_alert_names_a_node_that_stays_slow_and_the_cause(tmp_path):
    values = {"n1": "0+0x20 1+0x20", "n2": "0+0x20 1+0x4 0+0x15"}
    series = [{"series": f'kvstore_slow{{instance="{node}",part="disk"}}', "values": values[node]} for node in values]
    query = 'count by (instance, part) (ALERTS{alertname="KvstoreSlowNode",alertstate="firing"})'
    check = {"expr": query, "eval_time": "9m", "exp_samples": [{"labels": '{instance="n1",part="disk"}', "value": 1}]}
    run_rule_tests(tmp_path, [{"interval": "15s", "input_series": series, "promql_expr_test": [check]}])


@needs_promtool
def test_an_alert_names_a_consumer_group_that_stays_behind_across_a_change_of_the_leader(tmp_path):
    values = {("n1", "late"): "0.6+0x12 stale", ("n2", "late"): "_x16 0.6+0x12", ("n2", "brief"): "0+0x16 1+0x12"}
    series = [
        {"series": f'kvstore_consumer_group_lag_ratio{{instance="{node}",consumer_group="{group}"}}', "values": each}
        for (node, group), each in values.items()
    ]
    query = 'count by (consumer_group) (ALERTS{alertname="KvstoreConsumerGroupBehind",alertstate="firing"})'
    check = {"expr": query, "eval_time": "6m", "exp_samples": [{"labels": '{consumer_group="late"}', "value": 1}]}
    run_rule_tests(tmp_path, [{"interval": "15s", "input_series": series, "promql_expr_test": [check]}])


def run_rule_tests(folder, tests):
    file = folder / "tests.yml"
    file.write_text(
        json.dumps({"rule_files": [str(FOLDER / "rules.yml")], "evaluation_interval": "15s", "tests": tests})
    )
    subprocess.run(["promtool", "test", "rules", file], check=True)


@pytest.mark.cluster
def test_another_node_reports_the_loss_of_an_only_replica_in_each_mode():
    with LocalCluster(3) as cluster:
        db = cluster.client(timeout=30)
        alone = 0
        for mode in ("leader", "leaderless", "multileader"):
            db.create_keyspace(mode, mode=mode, replicas=1, partitions=4)
            alone += sum(list(each.replicas) == ["n3"] for each in db.keyspace(mode).partitions())
        address = next(node.http_address for node in db.nodes() if node.id == "n1")

        def await_offline(count):
            deadline = time.monotonic() + 60
            while True:
                with urlopen(f"http://{address}/metrics", timeout=30) as reply:
                    (sample,) = samples_of(reply.read().decode(), "kvstore_partitions_offline")
                if sample.value == count:
                    return
                assert time.monotonic() < deadline, sample
                time.sleep(0.2)

        assert alone
        cluster.kill("n3")
        await_offline(alone)
        cluster.start("n3")
        await_offline(0)
