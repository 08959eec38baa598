"""The workloads follow the definitions of YCSB."""

import multiprocessing
from collections import Counter
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace

import pytest

from kvstore.benchmark import worker
from kvstore.benchmark.distributions import latest, uniform, zipfian
from kvstore.benchmark.record_count import RecordCount
from kvstore.benchmark.tally import Tally
from kvstore.benchmark.workloads import CORE_WORKLOADS, record_key

DRAWS = [number / 20_000 for number in range(20_000)]
RECORDS = 250


class Store(dict):
    def __init__(self):
        self.limits = set()
        self.puts = 0
        self.refused_puts = ()

    put_many = dict.update

    def put(self, key, value):
        self.puts += 1
        if self.puts in self.refused_puts:
            raise OSError("refused")
        self[key] = value

    def scan(self, start, limit):
        self.limits.add(limit)
        return [self[start]]


def record_count(workers):
    records = RecordCount(multiprocessing.get_context("spawn"), workers)
    records.reset(RECORDS)
    return records


@pytest.fixture
def run(monkeypatch):
    clock = count(step=0.001).__next__
    monkeypatch.setattr(worker, "time", SimpleNamespace(perf_counter=clock, process_time=clock, sleep=lambda _: None))

    def run(name, store):
        total = Tally()
        records = record_count(2)
        for number in range(2):
            each = worker.Worker(number, records, total.merge)
            each.connect(lambda: nullcontext(store))
            each.load(RECORDS, 2)
        each.run(CORE_WORKLOADS[name], RECORDS, 15)
        assert set(store) == set(map(record_key, range(RECORDS + len(total.latencies_us.get("insert", ())))))
        return total

    return run


@pytest.mark.parametrize(
    ("name", "shares"),
    [
        ("A", {"read": 0.5, "update": 0.5}),
        ("B", {"read": 0.95, "update": 0.05}),
        ("C", {"read": 1}),
        ("D", {"read": 0.95, "insert": 0.05}),
        ("E", {"scan": 0.95, "insert": 0.05}),
        ("F", {"read": 0.5, "read-modify-write": 0.5}),
    ],
)
def test_operations_have_their_shares_and_find_their_records(run, name, shares):
    tally = run(name, store := Store())
    counts = Counter({operation: len(each) for operation, each in tally.latencies_us.items()})
    assert {each: counts[each] / tally.operations for each in counts} == pytest.approx(shares, abs=0.02)
    assert store.puts == tally.operations - counts["read"] - counts["scan"]
    assert not tally.errors and not tally.not_found
    assert set(map(len, store.values())) == {1_000}
    assert store.limits == (set(range(1, 101)) if name == "E" else set())


def test_failed_inserts_are_counted_and_leave_no_gap(run):
    store = Store()
    store.refused_puts = (3, 4, 9)
    tally = run("D", store)
    assert (tally.errors, tally.first_error, tally.not_found) == ({"insert": 3}, "OSError: refused", 0)


def test_a_record_counts_once_all_earlier_inserts_have_ended():
    records = record_count(2)
    assert [records.begin_insert(0), records.begin_insert(1)] == [RECORDS, RECORDS + 1]
    records.end_insert(1)
    assert records.acknowledged() == RECORDS
    records.end_insert(0)
    assert records.acknowledged() == RECORDS + 2


def test_the_hottest_record_has_the_share_that_it_has_in_ycsb():
    ((_, hits),) = Counter(zipfian(draw, 10**7) for draw in DRAWS).most_common(1)
    assert len(DRAWS) / hits == pytest.approx(26.469, rel=0.002)


@pytest.mark.parametrize("newest", [1, 2, 10, 100, 900])
def test_the_newest_records_follow_zipfs_law(newest):
    weights = [rank**-0.99 for rank in range(1, 1_001)]
    share = sum(latest(draw, 1_000) >= 1_000 - newest for draw in DRAWS) / len(DRAWS)
    assert share == pytest.approx(sum(weights[:newest]) / sum(weights), rel=0.05)


@pytest.mark.parametrize("distribution", [uniform, zipfian, latest])
@pytest.mark.parametrize("records", [1, 2, 3, 10])
def test_every_record_and_no_other_is_chosen(distribution, records):
    assert {distribution(draw, records) for draw in [*DRAWS[::100], 1 - 2**-53]} == set(range(records))
