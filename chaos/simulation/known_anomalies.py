"""The built-in scenarios of `kvstore chaos scenarios`: one interleaving for each well-known isolation anomaly.

The ids G0 to G2 are Adya's names of the anomalies.
"""

from collections.abc import Sequence
from typing import Final

from chaos.models.scenarios import AnomalyCondition, ScanSum, Scenario, ScenarioStep


class _Transaction:
    """Makes the steps of one transaction."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.begin = ScenarioStep(name, "begin")
        self.commit = ScenarioStep(name, "commit")
        self.commit_and_crash = ScenarioStep(name, "commit_and_crash_coordinator")
        self.abort = ScenarioStep(name, "abort")

    def read(self, key: str, result: str) -> ScenarioStep:
        return ScenarioStep(self._name, "read", key, name=result)

    def scan(self, prefix: str, result: str) -> ScenarioStep:
        return ScenarioStep(self._name, "scan", prefix=prefix, name=result)

    def write(self, key: str, value: int) -> ScenarioStep:
        return ScenarioStep(self._name, "write", key, value)

    def increment(self, key: str, read: str) -> ScenarioStep:
        return ScenarioStep(self._name, "write_from", key, read=read, add=1)


def _scenario(
    id: str,
    name: str,
    initial: dict[str, int],
    turns: Sequence[Sequence[ScenarioStep]],
    anomaly_when: AnomalyCondition,
    *,
    at_snapshot: str = "prevented",
) -> Scenario:
    steps = [step for turn in turns for step in turn]
    expected = {"strict-serializable": "prevented", "snapshot-isolation": at_snapshot}
    return Scenario(id, name, initial, steps, anomaly_when, expected)


ANN: Final = _Transaction("ann")
BOB: Final = _Transaction("bob")

SCENARIOS: Final = (
    _scenario(
        "G0 dirty write",
        "one buyer gets the parcel, and the other one the bill",
        {"parcel": 0, "bill": 0},
        [
            [ANN.begin, ANN.write("parcel", 1)],
            [BOB.begin, BOB.write("parcel", 2), BOB.write("bill", 2)],
            [ANN.write("bill", 1), ANN.commit],
            [BOB.commit],
        ],
        AnomalyCondition(final_any_of=[{"parcel": 1, "bill": 2}, {"parcel": 2, "bill": 1}]),
    ),
    _scenario(
        "G1a aborted read",
        "a customer sees a price that is rolled back",
        {"price": 40},
        [[ANN.begin, ANN.write("price", 4)], [BOB.begin, BOB.read("price", "seen")], [ANN.abort], [BOB.commit]],
        AnomalyCondition(all_reads_equal={"seen": 4}),
    ),
    _scenario(
        "G1b intermediate read",
        "a customer sees a price that is corrected before the commit",
        {"price": 40},
        [
            [ANN.begin, ANN.write("price", 4)],
            [BOB.begin, BOB.read("price", "seen")],
            [ANN.write("price", 45), ANN.commit],
            [BOB.commit],
        ],
        AnomalyCondition(all_reads_equal={"seen": 4}),
    ),
    _scenario(
        "G1c circular flow",
        "each of two bidders has seen the bid of the other",
        {"bid/ann": 0, "bid/bob": 0},
        [
            [ANN.begin, ANN.write("bid/ann", 7)],
            [BOB.begin, BOB.write("bid/bob", 8), BOB.read("bid/ann", "by bob")],
            [ANN.read("bid/bob", "by ann"), ANN.commit],
            [BOB.commit],
        ],
        AnomalyCondition(committed=["ann", "bob"], all_reads_equal={"by ann": 8, "by bob": 7}),
    ),
    _scenario(
        "lost update",
        "two visits are counted as one",
        {"visits": 5},
        [
            [ANN.begin, ANN.read("visits", "by ann")],
            [BOB.begin, BOB.read("visits", "by bob")],
            [ANN.increment("visits", "by ann"), ANN.commit],
            [BOB.increment("visits", "by bob"), BOB.commit],
        ],
        AnomalyCondition(committed=["ann", "bob"], final_any_of=[{"visits": 6}]),
    ),
    _scenario(
        "non-repeatable read",
        "a price changes between two reads",
        {"price": 40},
        [
            [ANN.begin, ANN.read("price", "first")],
            [BOB.begin, BOB.write("price", 45), BOB.commit],
            [ANN.read("price", "second"), ANN.commit],
        ],
        AnomalyCondition(committed=["ann"], all_reads_equal={"first": 40, "second": 45}),
    ),
    _scenario(
        "G-single read skew",
        "an inventory counts goods that are being moved twice",
        {"depot": 9, "shop": 1},
        [
            [ANN.begin, ANN.read("depot", "depot")],
            [BOB.begin, BOB.write("depot", 6), BOB.write("shop", 4), BOB.commit],
            [ANN.read("shop", "shop"), ANN.commit],
        ],
        AnomalyCondition(committed=["ann"], all_reads_equal={"depot": 9, "shop": 4}),
    ),
    _scenario(
        "phantom",
        "an order appears between two scans",
        {"order/1": 30},
        [
            [ANN.begin, ANN.scan("order/", "first")],
            [BOB.begin, BOB.write("order/2", 12), BOB.commit],
            [ANN.scan("order/", "second"), ANN.commit],
        ],
        AnomalyCondition(committed=["ann"], scan_keys_differ=["first", "second"]),
    ),
    _scenario(
        "G2-item write skew",
        "each of two cashiers closes a till because the other till is open",
        {"till/1": 1, "till/2": 1},
        [
            [ANN.begin, ANN.read("till/2", "by ann")],
            [BOB.begin, BOB.read("till/1", "by bob")],
            [ANN.write("till/1", 0), ANN.commit],
            [BOB.write("till/2", 0), BOB.commit],
        ],
        AnomalyCondition(committed=["ann", "bob"], all_reads_equal={"by ann": 1, "by bob": 1}),
        at_snapshot="allowed",
    ),
    _scenario(
        "G2 predicate skew",
        "two passengers each find the second of two seats free, and book it",
        {"booking/eve": 1},
        [
            [ANN.begin, ANN.scan("booking/", "by ann")],
            [BOB.begin, BOB.scan("booking/", "by bob")],
            [ANN.write("booking/ann", 1), ANN.commit],
            [BOB.write("booking/bob", 1), BOB.commit],
        ],
        AnomalyCondition(committed=["ann", "bob"], scan_lengths={"by ann": 1, "by bob": 1}),
        at_snapshot="allowed",
    ),
    _scenario(
        "stale read",
        "a transaction misses a commit that was acknowledged before it began",
        {"price": 40},
        [[ANN.begin, ANN.write("price", 45), ANN.commit], [BOB.begin, BOB.read("price", "seen"), BOB.commit]],
        AnomalyCondition(committed=["ann", "bob"], all_reads_equal={"seen": 40}),
        at_snapshot="unspecified",
    ),
    _scenario(
        "partial commit",
        "goods vanish because the coordinator crashes during their move",
        {"stock/depot": 9, "stock/shop": 1},
        [
            [ANN.begin, ANN.write("stock/depot", 6), ANN.write("stock/shop", 4), ANN.commit_and_crash],
            [BOB.begin, BOB.scan("stock/", "inventory"), BOB.commit],
        ],
        AnomalyCondition(committed=["bob"], scan_sum_not_equal=ScanSum("inventory", 10)),
    ),
)
