"""Load plans, the requests drawn from them, and the measurement window."""

import itertools
import os
from collections import Counter

import pytest

from bench.harness.workload import BATCH_PUTS, FailureCounter, LoadPlan, LoadResult, MeasuredWindow, OperationSource

S = 1_000_000_000


def plan(**changed: object) -> LoadPlan:
    return LoadPlan(**{"endpoints": ("127.0.0.1:1",), "op": "put", "outstanding": 4, "seconds": 2.0, **changed})  # type: ignore[arg-type]


def test_a_plan_survives_the_command_line() -> None:
    reported = plan(endpoints=("a:1", "b:2"), node_pids=(3, 4), preload=False, settings={"mode": "leaderless"})
    assert LoadPlan.from_json(reported.to_json()) == reported


@pytest.mark.parametrize(
    "changed",
    [
        {"op": "drop"},
        {"outstanding": 0},
        {"connections": 0},
        {"key_count": 0},
        {"endpoints": ()},
        {"op": "batch", "key_count": BATCH_PUTS - 1},
        {"op": "transfer-apart", "partitions": 1},
    ],
)
def test_an_invalid_plan_is_refused(changed: dict[str, object]) -> None:
    with pytest.raises(ValueError):
        plan(**changed)


def test_keys_and_values_have_the_configured_sizes() -> None:
    workload = OperationSource("put", 1_000, seed=3)
    for key, value in itertools.islice(workload.operations(), 2_000):
        assert len(key) == 16
        assert value is not None
        assert len(value) == 100


def test_the_same_seed_draws_the_same_requests() -> None:
    def requested(seed: int) -> list[object]:
        return list(itertools.islice(OperationSource("mixed", 500, seed).operations(), 50))

    assert requested(1) == requested(1) != requested(2)


def test_mixed_is_half_puts() -> None:
    operations = itertools.islice(OperationSource("mixed", 500, seed=1).operations(), 4_000)
    puts = sum(value is not None for _, value in operations)
    assert 1_800 < puts < 2_200, "a fixed seed: 6 standard deviations wide"


def test_hot_keys_follow_the_zipfian_distribution() -> None:
    workload = OperationSource("rmw", 10, seed=1, skew=1.0)
    drawn = Counter(workload.key() for _ in range(20_000))
    for number in range(1, 10):
        times = drawn[b"key:%012d" % 0] / drawn[b"key:%012d" % number]
        assert times == pytest.approx(number + 1, rel=0.15), "a fixed seed: 4 standard deviations wide"


def test_gets_carry_no_value() -> None:
    assert all(value is None for _, value in itertools.islice(OperationSource("get", 500, seed=1).operations(), 100))


def test_a_batch_has_distinct_keys() -> None:
    """Also when there are hardly more keys than a batch needs."""
    batch = next(OperationSource("batch", BATCH_PUTS + 1, seed=1).batches())
    assert len(batch) == BATCH_PUTS


def test_every_key_is_loaded_once() -> None:
    batches = list(OperationSource("get", 250, seed=1).every_key())
    keys = [key for batch in batches for key in batch]
    assert [len(batch) for batch in batches] == [100, 100, 50]
    assert keys == [b"key:%012d" % number for number in range(250)]


def test_the_window_counts_operations_that_end_inside_it() -> None:
    window = MeasuredWindow(plan(warmup_s=1.0, node_pids=(os.getpid(),)))
    window.begin(0)
    for now, latency_us in ((S // 2, 1), (S, 10), (2 * S, 20), (3 * S - 1, 30), (3 * S, 5), (4 * S, 6)):
        window.advance(now)
        window.ended(latency_us * 1_000)
    assert window.over
    result = window.result()
    assert (result.ops, result.calls, result.errors) == (3, 3, 0)
    assert (result.p50_us, result.p99_us) == (20, 30)
    assert LoadResult.from_json(result.to_json()) == result


def test_a_batch_is_one_call_and_a_hundred_ops() -> None:
    window = MeasuredWindow(plan(op="batch", warmup_s=0.0))
    window.begin(0)
    window.advance(0)
    window.ended(7_000)
    window.advance(2 * S)
    assert (window.result().calls, window.result().ops, window.result().p50_us) == (1, BATCH_PUTS, 7)


def test_failures_are_counted_and_the_first_is_kept() -> None:
    window = MeasuredWindow(plan(warmup_s=0.0))
    window.begin(0)
    window.failed("first")
    window.advance(0)
    window.failed("second")
    window.advance(2 * S)
    assert (window.result().errors, window.result().first_error, window.result().ops) == (2, "first", 0)


def test_conflicts_count_inside_the_window() -> None:
    window = MeasuredWindow(plan(op="rmw", warmup_s=1.0))
    window.begin(0)
    for now in (S // 2, S, 2 * S, 3 * S):
        window.advance(now)
        window.conflicted()
    assert window.result().conflicts == 2


def test_a_window_that_never_closed_reports_nothing() -> None:
    window = MeasuredWindow(plan())
    window.begin(0)
    window.advance(2 * S)
    with pytest.raises(RuntimeError, match="never closed"):
        window.result()


def test_a_tally_keeps_no_time() -> None:
    tally = FailureCounter()
    tally.advance(1)
    tally.ended(1)
    tally.conflicted()
    assert (tally.errors, tally.first_error) == (0, "")
