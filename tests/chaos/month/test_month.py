"""Nothing keeps growing in a simulated month, and a run notices if something does."""

from collections import Counter

import pytest

from chaos.month.census import Figure, count_objects
from chaos.month.command import run_guarded
from chaos.month.growth import trends_of
from chaos.month.run import DAY_S, DAYS, ROUNDS_MIN
from kvstore.client.rpc import seen_positions
from kvstore.node.causal.causal_partition import CausalPartition
from kvstore.testing import SimCluster

ROWS = Figure("disk", "value of leader", "rows")


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("rounds", [ROUNDS_MIN, pytest.param(120, marks=pytest.mark.heavy)])
def test_nothing_keeps_growing(rounds):
    report = run_guarded(0, rounds)

    assert not report.violations, str(report)
    assert report.faults and report.stepped_s + report.skipped_s == pytest.approx(DAYS * DAY_S)
    assert all(report.done[f"event in {mode}"] > rounds for mode in ("leader", "leaderless", "multileader"))


@pytest.mark.heavy
def test_operation_ids_that_are_never_freed_are_a_violation(monkeypatch):
    def hear_nobody(self):
        self.state.operations.horizon = 0
        return []

    monkeypatch.setattr(CausalPartition, "_advance_horizon", hear_nobody)
    growing = {trend.figure.name for trend in run_guarded(0, 30).trends if trend.keeps_growing}
    assert {"outcome of leaderless", "outcome of multileader"} <= growing


@pytest.mark.parametrize(
    ("counts", "keeps_growing"),
    [
        pytest.param(range(90, 300, 10), True, id="leak"),
        pytest.param([50, 100, 150] * 7, False, id="log that is cut"),
        pytest.param([min(200, count) for count in range(90, 300, 10)], False, id="cache that fills"),
        pytest.param([50] * 9 + [500] + [50] * 9 + [900, 990], False, id="outages"),
    ],
)
def test_only_a_figure_that_rises_in_every_period_keeps_growing(counts, keeps_growing):
    (trend,) = trends_of([Counter({ROWS: count}) for count in counts])
    assert trend.keeps_growing == keeps_growing


def test_dropped_keyspaces_leave_nothing_in_the_memory_of_a_node():
    def create_and_drop(numbers):
        for number in numbers:
            db.create_keyspace(f"brief{number}", mode="leaderless", partitions=8)
            db.drop_keyspace(f"brief{number}")
        cluster.sleep(10)
        return count_objects("node", [cluster._machine(1).node])

    with SimCluster(nodes=1, settings={"raft": {"log_entries_max": 16}}) as cluster:
        db = cluster.client()
        before = create_and_drop(range(20))
        after = create_and_drop(range(20, 25))

    assert before.total() > 100
    rises = {figure: rise for figure, rise in (after - before).items() if figure.unit == "items"}
    assert {figure: rise for figure, rise in rises.items() if rise >= 5 * 8} == {}


def test_a_client_forgets_the_positions_of_dropped_keyspaces_and_no_others(monkeypatch):
    monkeypatch.setattr(seen_positions, "PARTITIONS_KEPT", 4)
    with SimCluster(nodes=1, mode="multileader", partitions=1) as cluster:
        db = cluster.async_client()
        seen = db._runtime.seen_positions._seen

        async def main():
            await db.put("lasting", b"1")
            lasting = dict(seen)
            for number in range(10):
                await db.create_keyspace(f"brief{number}", mode="multileader", partitions=1)
                await db.keyspace(f"brief{number}").put("row", b"1")
                await db.drop_keyspace(f"brief{number}")
            return lasting

        lasting = cluster.run(main())

    assert len(lasting) == 1 and lasting.items() <= seen.items() and len(seen) <= 4
