"""Replication of multileader writes, measured briefly on real processes, and its report."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench import load, mode_comparison
from bench.__main__ import main
from bench.harness.report import Row, row_of
from bench.harness.workload import LoadResult
from bench.load import Measurement
from bench.multileader_replication import CaughtUp, TopologyResult, measure_catch_up, measure_topologies, topology_table
from kvstore.benchmark.latencies import Latencies

pytestmark = pytest.mark.heavy

RESULT = LoadResult(
    ops=1_000, calls=1_000, errors=0, seconds=1.0, p50_us=1_000, p99_us=2_000, p999_us=3_000, cpu_seconds=0.01,
    node_cpu_seconds=0.1, other_cpu_share=0.0,
)  # fmt: skip
LAGS = Latencies([1_000, 2_340, 50_000])
RING = TopologyResult(row=row_of("ring", "put", 64, RESULT, LAGS), wire_bytes_per_op=330.4, sent_by_writer=165.0)


@pytest.mark.cluster
def test_lags_and_bytes_of_all_topologies(tmp_path: Path) -> None:
    measurement = Measurement(op="put", outstanding=8, seconds=0.5, warmup_s=0.1, key_count=100)
    spreads = measure_topologies({"mode": "multileader", "replicas": 3}, measurement, 3, tmp_path)
    assert [spread.row.store for spread in spreads] == ["all-to-all", "ring", "star"]
    for spread in spreads:
        assert spread.row.ops_per_s > 0 and 0 < (spread.row.lag_p50_ms or 0) <= (spread.row.lag_p99_ms or 0)
        assert spread.wire_bytes_per_op > 2 * 116, "key and value, to two others"
        assert 0 < spread.sent_by_writer < spread.wire_bytes_per_op, "acknowledgements come back"


@pytest.mark.cluster
def test_a_leader_that_was_down_catches_up(tmp_path: Path) -> None:
    caught_up = measure_catch_up(500, 1, 3, tmp_path)
    assert caught_up.ops == 500 and caught_up.seconds > 0


def test_the_report() -> None:
    assert str(CaughtUp(ops=100_000, seconds=4.0)) == (
        "after a partition a leader caught up with 100,000 writes in 4.00 s: 25,000 a second, wanted 20,000"
    )
    head, cells = topology_table([RING])
    assert cells == [["ring", "1,000", "2.3", "50.0", "330", "165"]] and len(head) == 6


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> None:
    def rows(wanted: mode_comparison.Quorums, measurement: Measurement, *_: object) -> list[Row]:
        return [
            row_of(store, measurement.op, measurement.outstanding, RESULT)
            for store in (wanted.mode, mode_comparison.LEADER)
        ]

    monkeypatch.setattr(load, "measure_with_leader_mode", rows)
    monkeypatch.setattr(load, "measure_topologies", lambda *_: [RING])
    monkeypatch.setattr(load, "measure_catch_up", lambda ops, *_: CaughtUp(ops=ops, seconds=2.0))


@pytest.mark.usefixtures("fake")
def test_the_command_reports_replication_of_puts_to_leaders() -> None:
    done = CliRunner().invoke(main, ["load", "--mode", "multileader", "--keys", "1000"])
    assert done.exit_code == 0 and "writer's leader" in done.stdout
    assert "caught up with 1,000 writes in 2.00 s: 500 a second, wanted 20,000" in done.stdout
    reported = json.loads(CliRunner().invoke(main, ["load", "--mode", "multileader", "-o", "json"]).stdout)
    assert reported["topologies"][0]["row"]["store"] == "ring"
    gets = CliRunner().invoke(main, ["load", "--mode", "multileader", "--op", "get"])
    assert gets.exit_code == 0 and "caught up" not in gets.stdout
