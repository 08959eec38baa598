"""`bench manual --write`, with invented rates and on copies of the pages."""

import re
import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from bench import manual, manual_pages
from bench.features import table as features
from bench.harness.cpu_costs import CpuCost
from bench.harness.paired import paired
from bench.scenarios import celery_tasks, tasks
from tests.support.bench_rows import row_with_rate


@pytest.fixture
def background(monkeypatch, tmp_path):
    """The shares of the machine that other programs take before and during the run."""
    background = SimpleNamespace(before=0.0, during=0.0)

    def row(store, op):
        windows = [row_with_rate(store, rate, op) for rate in (760, 800, 800, 800, 800, 820)]
        return replace(paired(windows, [row_with_rate("etcd", 1_000)] * 6), background_cpu_share=background.during)

    def costs(*_):
        times = {"servers_us": 3_000, "peer_servers_us": 2_000, "client_us": 40, "peer_client_us": 50}
        ratios = {"ratio": 1.5, "interval": (1.4, 1.6), "rounds": 6}
        return [CpuCost(operation="lock", peer="etcd", **times, **ratios, background_cpu_share=background.during)]

    def rows(table, *_):
        return [row(name, op) for op in table.ops for name in table.stores if table.has_row(op, name)]

    def celery_result(store, rate):
        times = {"server_cpu_us": 9_000, "p50_ms": 2.0, "p99_ms": 3.0, "single_cpu_us": 20_000}
        return celery_tasks.CeleryResult(store=store, sent_per_s=100, tasks_per_s=rate, **times)

    monkeypatch.setattr(tasks, "measure_all", costs)
    monkeypatch.setattr(features, "measure_all", costs)
    monkeypatch.setattr(celery_tasks, "_on_kvstore", lambda *_: celery_result("kvstore", 240))
    monkeypatch.setattr(celery_tasks, "_on_valkey", lambda *_: celery_result("valkey", 300))
    monkeypatch.setattr(manual_pages, "PAGES", [shutil.copy(page, tmp_path / page.name) for page in manual_pages.PAGES])
    monkeypatch.setattr(manual, "_new_store", lambda name, _: SimpleNamespace(name=name, version="1"))
    monkeypatch.setattr(manual, "sample_cpu", lambda *_: (0.0, background.before))
    monkeypatch.setattr(manual, "measure_table", rows)
    return background


def sections():
    text = "".join(page.read_text(encoding="utf-8") for page in manual_pages.PAGES)
    return dict(re.findall("<!-- measured: (.*?) -->(.*?)<!-- end -->", text, re.DOTALL))


def write(*options):
    """Return the result of the command, and the names of the tables that it has changed."""
    before = sections()
    result = CliRunner().invoke(manual.command, ["--write", "--no-cold", *options], catch_exceptions=False)
    return result, {name for name, text in sections().items() if text != before[name]}


def test_one_command_writes_every_table(background):
    _, changed = write()
    assert changed == set(sections()) - {"cold"}
    assert set(manual.NAMES) <= set(sections())
    assert "| put | kvstore, gRPC | 800 | 0.80 | 0.76–0.82 | 6 |" in sections()["workers"]
    assert "| leader, with our client on gRPC alone | 800 |" in sections()["summary of workers"]
    assert "| multi-leader | 800 | 0.80 | 800 | 0.80 |" in sections()["summary of workers"]
    assert "| lock | etcd | 3,000 | 2,000 | 40 | 50 | 1.50 | 1.40–1.60 | 6 |" in sections()["tasks"]
    assert "| kvstore | 100 | 240 | 9,000 | 2.0 | 3.0 | 20,000 | 0.80 | 0.80–0.80 |" in sections()["celery"]


def test_the_readme_has_leases_and_valkey_and_leaves_the_details_to_the_manual(background):
    write("--tables", "workers,one worker")

    summary = sections()["summary of workers"] + sections()["summary of one worker"]
    assert "| leader, with `raft.lease_reads = true` | – | – | 800 | 0.80 |" in summary
    assert "Valkey, a fork of Redis that keeps all data in memory, makes 800 durable puts" in summary
    assert "µs" not in summary and "%" not in summary
    assert "| get | kvstore, leases | 800 |" in sections()["one worker"]


def test_a_single_table_leaves_the_others(background):
    assert write("--tables", "one worker")[1] == {"one worker", "summary of one worker"}


@pytest.mark.parametrize(("rows", "message"), [("redis", "excludes --write"), ("radish", "The rows are: get,")])
def test_a_part_of_the_features_is_not_published(background, rows, message):
    result, changed = write("--tables", "features", "--rows", rows)
    assert result.exit_code == 2 and message in result.stderr
    assert not changed


@pytest.mark.parametrize("when", ["before", "during"])
def test_a_busy_machine_publishes_nothing(background, when):
    setattr(background, when, 0.3)
    result, changed = write()
    assert result.exit_code == 1 and "30% of this machine" in result.stderr
    assert not changed
