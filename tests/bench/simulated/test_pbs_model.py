"""The WARS model: what must hold in every trial, and the figures of the paper."""

from functools import cache
from random import Random
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from bench.simulated.pbs_model import (
    MODELS,
    REPLICAS,
    DelayDistribution,
    DelayModel,
    Exponential,
    Mixture,
    Pareto,
    Prediction,
    Samples,
    Trial,
    of_ours,
    of_paper,
)
from tests.support.outside_data.cases import published, transcribed

pytestmark = pytest.mark.heavy

TRIALS, SEED = 150_000, 2
"""With fewer trials the largest thousandth is not within 3 %."""

delays = st.lists(st.floats(0, 1_000), min_size=REPLICAS, max_size=REPLICAS)
trials = st.builds(Trial, delays, delays, delays, delays)
levels = st.integers(1, REPLICAS)
ways = st.sampled_from([of_paper, of_ours])


@given(trials, levels, levels, ways, st.integers(0, 99))
def test_where_quorums_overlap_every_read_is_consistent(
    trial: Trial, read: int, write: int, way: Any, seed: int
) -> None:
    reported = way(trial, read, write, Random(seed))
    assert reported.visible_ms >= 0 and reported.write_ms >= 0 and reported.read_ms >= 0
    if read + write > REPLICAS:
        assert reported.visible_ms == 0


@given(trials, levels, st.integers(1, REPLICAS - 1), ways, st.integers(0, 99))
def test_larger_quorums_are_slower_and_never_less_consistent(
    trial: Trial, level: int, other: int, way: Any, seed: int
) -> None:
    fewer, more = way(trial, other, level, Random(seed)), way(trial, other, min(level + 1, REPLICAS), Random(seed))
    assert fewer.write_ms <= more.write_ms and fewer.visible_ms >= more.visible_ms
    fewer, more = of_paper(trial, other, level, Random(0)), of_paper(trial, other + 1, level, Random(0))
    assert fewer.read_ms <= more.read_ms and fewer.visible_ms >= more.visible_ms


def slowly(trial: Trial, write: int, after_ms: float) -> bool:
    """Return whether a read of one replica finds the write, step by step as in the paper.

    The model does not order responses that arrive at the same instant. Here, as in `of_paper`, the replica that was
    queried first comes first, then the one that had the write first.
    """
    acknowledged = sorted(trial.w[i] + trial.a[i] for i in range(REPLICAS))
    first = min(range(REPLICAS), key=lambda i: (trial.r[i] + trial.s[i], trial.r[i], trial.w[i]))
    return trial.w[first] <= acknowledged[write - 1] + after_ms + trial.r[first]


@given(trials, levels, st.floats(0, 2_000))
@example(Trial([2.0, 0.0, 0.0], [0.0] * 3, [0.0] * 3, [0.0] * 3), 1, 1.0)
def test_a_read_is_consistent_from_the_predicted_instant(trial: Trial, write: int, after_ms: float) -> None:
    visible = of_paper(trial, 1, write, Random(0)).visible_ms
    if abs(after_ms - visible) > 1e-6:
        assert slowly(trial, write, after_ms) == (after_ms > visible)


def test_kvstore_coordinators_are_replicas() -> None:
    trial = Trial([1.0] * 3, [1.0] * 3, [1.0] * 3, [1.0] * 3)
    reported = [of_ours(trial, 1, 1, Random(seed)) for seed in range(300)]
    assert {(one.write_ms, one.read_ms) for one in reported} == {(0.0, 0.0)}, "no other replica is waited for"
    assert {one.visible_ms for one in reported} == {0.0, 1.0}
    at_once = sum(one.visible_ms == 0 for one in reported)
    assert 70 < at_once < 130, "every third reader asks the one that took the write"


@pytest.mark.parametrize(
    ("law", "mean"),
    [
        (Exponential(0.5), 2.0),
        (Pareto(2.0, 3.0), 3.0),
        (Mixture(0.25, Exponential(0.5), Pareto(2.0, 3.0)), 2.75),
        (Samples((1.0, 2.0, 6.0)), 3.0),
    ],
)
def test_distributions_have_their_theoretical_means(law: DelayDistribution, mean: float) -> None:
    rng = Random(7)
    drawn = [law.sample(rng) for _ in range(40_000)]
    assert min(drawn) >= 0
    assert sum(drawn) / len(drawn) == pytest.approx(mean, rel=0.03)


def test_distant_replicas_are_slower() -> None:
    here = Samples((1.0,))
    trial = Trial.drawn(DelayModel(name="-", w=here, a=here, r=here, s=here, apart_ms=75.0), Random(1))
    for there, back in ((trial.w, trial.a), (trial.r, trial.s)):
        assert sorted(there) == [1.0, 76.0, 76.0] and there == back
    assert trial.local == (trial.w.index(1.0), trial.r.index(1.0))
    reported = of_ours(trial, 1, 1, Random(0))
    assert (reported.write_ms, reported.read_ms) == (0.0, 0.0), "our coordinators are the local replicas"


def test_a_prediction_depends_on_its_seed_and_is_monotonic() -> None:
    model = MODELS["LNKD-DISK"]
    one, again, other = (Prediction(model, 1, 1, trials=2_000, seed=seed) for seed in (1, 1, 2))
    reported = [one.consistent_at(after / 2) for after in range(200)]
    assert reported == [again.consistent_at(after / 2) for after in range(200)]
    assert reported != [other.consistent_at(after / 2) for after in range(200)]
    assert reported == sorted(reported)
    assert one.consistent_at(one.visible_ms(0.99)) >= 0.99 > one.consistent_at(one.visible_ms(0.99) - 0.001)


@cache
def predicted(name: str, read: int, write: int) -> Prediction:
    return Prediction(MODELS[name], read, write, trials=TRIALS, seed=SEED)


def test_the_figures_of_the_paper() -> None:
    for line in transcribed("pbs/expected.json")["from_the_paper"]:
        reported = predicted(line["config"], line["R"], line["W"])
        if line["quantity"] == "p_consistent_t0":
            assert reported.consistent_at(0.0) == pytest.approx(line["value"], abs=0.01), line
        else:
            assert reported.visible_ms(0.999) == pytest.approx(line["value"], rel=0.15), line


@pytest.mark.parametrize("name", MODELS)
def test_the_figures_of_another_program(name: str) -> None:
    rows = transcribed("pbs/expected.json")["recomputed_here"]["rows"]
    wanted = [row for row in rows if row["config"] == name and (row["R"], row["W"]) != (2, 2)]
    assert wanted
    for row in wanted:
        reported = predicted(name, row["R"], row["W"])
        for after_ms, column in ((0.0, "p_consistent_t0"), (10.0, "p_consistent_t10ms")):
            assert reported.consistent_at(after_ms) == pytest.approx(row[column], abs=0.01), row
        assert reported.visible_ms(0.999) == pytest.approx(row["t_999_ms"], rel=0.15), row
        assert reported.read_ms(0.999) == pytest.approx(row["Lr_999_ms"], rel=0.03), row
        assert reported.write_ms(0.999) == pytest.approx(row["Lw_999_ms"], rel=0.03), row


def test_sampled_delays_give_the_result_of_their_distribution() -> None:
    """The file holds a thousand samples of each YMMR distribution."""
    kinds: dict[str, list[float]] = {}
    for line in published("pbs", "pbs/latencymodels/generatedyammer.latencymodel").read_text().splitlines():
        kind, _, rest = line.partition(" ")
        if rest == "latencies":
            values = kinds.setdefault(kind, [])
        elif line and not line.startswith("replica"):
            values.append(float(line))
    laws = {kind: Samples(tuple(values)) for kind, values in kinds.items()}
    sampled = Prediction(DelayModel(name="file", **laws), 1, 1, trials=20_000, seed=1)  # type: ignore[arg-type]
    drawn = Prediction(MODELS["YMMR"], 1, 1, trials=20_000, seed=1)
    assert sampled.consistent_at(0.0) == pytest.approx(drawn.consistent_at(0.0), abs=0.03)
    assert sampled.write_ms(0.5) == pytest.approx(drawn.write_ms(0.5), rel=0.05)
