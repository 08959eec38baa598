"""`bench embedded`, `idle`, `fill`, `calls` and `soak` on real nodes, for a moment."""

import json
import os
from collections.abc import Iterator
from contextlib import nullcontext

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.harness.processes import memory_of
from bench.stores.kvstore_cluster import KvstoreCluster

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[KvstoreCluster]:
    with KvstoreCluster(nodes=1) as running:
        yield running


@pytest.fixture
def one_cluster(cluster: KvstoreCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("idle", "fill", "calls", "soak"):
        monkeypatch.setattr(f"bench.scenarios.{module}.KvstoreCluster", lambda *_, **__: nullcontext(cluster))


def lines_of(command: str) -> list[dict]:
    done = CliRunner().invoke(main, [*command.split(), "-o", "json"])
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


def test_embedded() -> None:
    lines = lines_of("embedded --keys 100 --seconds 0.05")
    assert [line["item"] for line in lines] == ["fdatasync", "fdatasync in place", "put", "get"]


@pytest.mark.usefixtures("one_cluster")
def test_idle() -> None:
    none, two = lines_of("idle --keyspaces 2,0 --partitions 1 --seconds 0.1")
    assert (none["keyspaces"], none["create_ms"], two["keyspaces"]) == (0, 0, 2)
    assert two["create_ms"] > 0 and two["heap_mb"] > 10


@pytest.mark.usefixtures("one_cluster")
def test_fill() -> None:
    lines = lines_of("fill --keys 350 --step 200 --quiet 0")
    assert [line["keys"] for line in lines] == [200, 350]
    assert lines[-1]["disk_per_user_byte"] == pytest.approx(lines[-1]["disk_mb"] * 1e6 / (350 * 116), rel=0.01)


@pytest.mark.usefixtures("one_cluster")
def test_calls() -> None:
    get, *others = lines_of("calls --outstanding 2 --seconds 0.01")
    assert (get["call"], get["ratio"]) == ("get", 1) and all(line["calls_per_s"] > 0 for line in others)


@pytest.mark.usefixtures("one_cluster")
def test_soak() -> None:
    (line,) = lines_of("soak --keys 100 --seconds 0.1 --lines 1")
    assert line["errors"] == 0 and line["heap_mb"] > 10 and line["disk_mb"] > 1


def test_allocated_memory_counts_as_heap() -> None:
    before = memory_of([os.getpid()])
    held = b"x" * 50_000_000
    assert memory_of([os.getpid()]).heap_mb - before.heap_mb > len(held) / 2e6
