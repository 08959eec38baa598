"""kvstore top: parses the metrics of every node, and shows the rates between two samples."""

import json
from functools import partial

import pytest
from prometheus_client import CollectorRegistry, Counter, Histogram, generate_latest

from kvstore.cli.verbs import top
from kvstore.cli.verbs.top import parse_metrics
from kvstore.client.status.request_rates import MetricsSample, quantile_ms, rates
from tests.support.cli.fake_client import CommandLine, report

INFINITE = float("inf")
LOOKS = [
    {"n1": MetricsSample(1.0, {}, {"read": 10.0}, {"read": {0.001: 10.0, INFINITE: 10.0}})},
    {"n1": MetricsSample(2.0, {}, {"read": 1_250.0}, {"read": {0.001: 1_250.0, INFINITE: 1_250.0}})},
]


@pytest.fixture
def kvstore(monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    looks = iter(LOOKS)
    monkeypatch.setattr(top, "_sample_all", lambda context: next(looks))
    return CommandLine()


def test_once(kvstore: CommandLine) -> None:
    assert kvstore("top", "--once", "--interval", "1ms", "-o", "table").text == (
        "node  state  leads  reads/s      p50      p99  writes/s  p50  p99  open  lag   disk\n"
        "n1    up         1  1,240.0  0.50 ms  0.99 ms       0.0    -    -     0    0  4 KiB\n"
        "n2    up         0        -        -        -         -    -    -     0    0  4 KiB\n"
        "n3    up         0        -        -        -         -    -    -     0    2  4 KiB\n"
        "(3 nodes)\n"
    )


def test_the_output_names_the_unit(monkeypatch: pytest.MonkeyPatch) -> None:
    counted = [{"n1": MetricsSample(at, {"read": 1.0}, {"read": 1.0}, {})} for at in (1.0, 2.0)]
    for looks, output in ((LOOKS, top.IN_CALLS + "\n"), (counted, "")):
        monkeypatch.setattr(top, "_sample_all", partial(lambda left, context: next(left), iter(looks)))
        assert CommandLine()("top", "--once", "--interval", "1ms").err == output


def test_once_as_json(kvstore: CommandLine) -> None:
    rows = json.loads(kvstore("top", "--once", "--interval", "1ms", "-o", "json").out)
    assert rows[0]["reads_per_s"] == 1240.0
    assert rows[1]["read_p50_ms"] is None


def test_top_repeats_until_ctrl_c(monkeypatch: pytest.MonkeyPatch) -> None:
    looks = iter(LOOKS)

    def look(context: object) -> dict[str, MetricsSample]:
        found = next(looks, None)
        if found is None:
            raise KeyboardInterrupt
        return found

    monkeypatch.setattr(top, "_sample_all", look)
    run = CommandLine()("top", "--interval", "1ms", is_terminal=True)
    assert run.code == 0
    assert run.text.startswith("\x1b[H\x1b[J")
    assert run.text.count("1,240.0") == 1


def test_a_node_without_http_is_left_out() -> None:
    assert top._fetch("127.0.0.1:1") is None
    assert CommandLine()("top", "--once", "--interval", "1ms").text.splitlines()[0].startswith("n1\tup\t1\t\t\t\t")


def metrics(reads: list[float], operations: int = 0) -> str:
    registry = CollectorRegistry()
    seconds = Histogram("kvstore_request_seconds", "x", ["operation"], buckets=(0.001, 0.002, 0.005), registry=registry)
    counter = Counter("kvstore_operations", "x", ["operation"], registry=registry)
    for value in reads:
        seconds.labels("read").observe(value)
    if operations:
        counter.labels("read").inc(operations)
    return generate_latest(registry).decode()


def test_a_sample_parses_the_prometheus_format() -> None:
    look = parse_metrics(metrics([0.0005, 0.003], operations=20), at=1.0)
    assert look.operations == {"read": 20.0}
    assert look.calls == {"read": 2.0}
    assert look.seconds["read"] == {0.001: 1.0, 0.002: 1.0, 0.005: 2.0, float("inf"): 2.0}


def test_rates_are_differences() -> None:
    before, now = (
        parse_metrics(metrics([0.0005] * 3), at=1.0),
        parse_metrics(metrics([0.0005] * 3 + [0.0015] * 10), at=3.0),
    )
    found = rates(before, now)
    assert found.operations == {"read": 5.0}  # calls, as long as the node counts no operations
    assert found.p50_ms["read"] == pytest.approx(1.5)
    assert found.total == 5.0


def test_operations_are_used_if_the_node_reports_them() -> None:
    before, now = (
        parse_metrics(metrics([0.001], operations=100), at=1.0),
        parse_metrics(metrics([0.001] * 2, operations=300), at=2.0),
    )
    assert rates(before, now).operations == {"read": 200.0}


def test_a_node_that_restarted_counts_from_zero() -> None:
    before, now = parse_metrics(metrics([0.0005] * 9), at=1.0), parse_metrics(metrics([0.0015] * 2), at=2.0)
    found = rates(before, now)
    assert found.operations == {"read": 2.0}
    assert found.p50_ms["read"] == pytest.approx(1.5)


def test_no_requests_between_samples() -> None:
    look = parse_metrics(metrics([0.001]), at=1.0)
    found = rates(look, MetricsSample(2.0, look.operations, look.calls, look.seconds))
    assert found.operations == {"read": 0.0}
    assert found.p50_ms == {"read": None}


def test_quantiles_inside_buckets() -> None:
    buckets = {0.001: 10.0, 0.002: 20.0, float("inf"): 20.0}
    assert quantile_ms(buckets, 0.25) == pytest.approx(0.5)
    assert quantile_ms(buckets, 0.75) == pytest.approx(1.5)
    assert quantile_ms({0.001: 0.0, float("inf"): 4.0}, 0.5) == pytest.approx(1.0)
    assert quantile_ms({}, 0.5) is None


def test_the_busiest_keys_and_clients_of_all_nodes_are_added_up(kvstore: CommandLine) -> None:
    busiest = {"keys": [["shop", "cart:7", 900]], "clients": [["", "10.0.0.8", 40], ["web", "10.0.0.9", 950]]}
    kvstore.client.store.reports = [report("n1", busiest=busiest), report("n2", busiest=busiest), report("n3")]
    assert kvstore("top", "--once", "--interval", "1ms", "-o", "table").text.endswith(
        "\n\n"
        "busiest keys  keyspace  ops/s\n"
        "cart:7        shop      1,800\n"
        "\n"
        "busiest clients  user  ops/s\n"
        "10.0.0.9         web   1,900\n"
        "10.0.0.8         -        80\n"
    )


def test_a_node_that_is_cut_off_is_not_shown_as_down(kvstore: CommandLine) -> None:
    silent = {"node": "n3", "healthy": False, "problems": ["it reaches no peer"], "cut_off": True}
    kvstore.client.store.reports = [report("n1"), report("n2"), silent]
    assert "n3    cut off" in kvstore("top", "--once", "--interval", "1ms", "-o", "table").text
