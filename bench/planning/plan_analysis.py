"""The result of `bench plan`: predictions beside measurements, the effect of changes, and the picture."""

from dataclasses import dataclass, replace
from pathlib import Path

from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullFormatter, StrMethodFormatter

from bench.planning.plan_costs import Cost, System, bottleneck_of, changes_of, knee_of, rates_of, system_of
from bench.planning.plan_measurements import Measurements, Point
from bench.planning.plan_model import Prediction, predict, tuned


@dataclass(frozen=True, slots=True)
class Comparison:
    """One rate. Above the first overload nothing is measured."""

    rate: float
    predicted: Prediction
    measured: Point | None

    @property
    def errors(self) -> tuple[float, float] | None:
        """The errors of the predicted p50 and p99, as shares of the measured ones."""
        if self.measured is None:
            return None
        stage = self.measured.stage
        return self.predicted.p50_ms / stage.p50_ms - 1, self.predicted.p99_ms / stage.p99_ms - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The predictions for a changed system."""

    change: str
    capacity: float
    bottleneck: str
    capacity_without_client: float
    """With clients that are fast enough, on other machines."""
    light_p50_ms: float
    """At the lowest rate of the curve."""
    knee_p50_ms: float | None
    """At the knee of the unchanged system; None if that is above the capacity."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Analysis:
    system: System
    curve: list[Comparison]
    knee: float
    measured_knee: float | None
    outcomes: list[Outcome]
    """The unchanged system comes first."""


def analyse(measurements: Measurements) -> Analysis:
    """Build the model from the calibration runs, and solve it for the rates of the curve and for each change."""
    system = tuned(system_of(measurements), next(run for run in measurements.calibrations if run.size == 1))
    points = {point.stage.offered_per_s: point for point in measurements.curve}
    rates = [*sorted(points), *(rate for rate in rates_of(system) if rate > max(points, default=0))]
    curve = [Comparison(rate, predict(system, rate), points.get(rate)) for rate in rates]
    knee = knee_of(rates, [each.predicted.p50_ms for each in curve])
    changes = changes_of(system, measurements.fsync_alone_us)
    return Analysis(
        system=system,
        curve=curve,
        knee=knee,
        measured_knee=knee_of(list(points), [point.stage.p50_ms for point in points.values()]) if points else None,
        outcomes=[_outcome_of(change, changed, rates[0], knee) for change, changed in changes.items()],
    )


def _outcome_of(change: str, system: System, light: float, knee: float) -> Outcome:
    bottleneck, capacity = bottleneck_of(system)
    return Outcome(
        change=change,
        capacity=capacity,
        bottleneck=bottleneck,
        capacity_without_client=bottleneck_of(replace(system, client=Cost(0, 0)))[1],
        light_p50_ms=predict(system, light).p50_ms,
        knee_p50_ms=predict(system, knee).p50_ms if knee < capacity else None,
    )


def draw(analysis: Analysis, title: str, file: Path) -> None:
    """Draw latency over load: the model as lines, the measurements as dots."""
    figure = Figure(figsize=(8, 4.5), layout="constrained")
    axes = figure.subplots()
    stages = [each.measured.stage for each in analysis.curve if each.measured is not None]
    for name, colour in (("p50", "tab:blue"), ("p99", "tab:orange")):
        predicted = [getattr(each.predicted, f"{name}_ms") for each in analysis.curve]
        axes.plot([each.rate for each in analysis.curve], predicted, color=colour, label=f"{name} predicted")
        measured = [getattr(stage, f"{name}_ms") for stage in stages]
        axes.plot([stage.offered_per_s for stage in stages], measured, "o", color=colour, label=f"{name} measured")
    unchanged = analysis.outcomes[0]
    axes.axvline(analysis.knee, color="grey", linestyle=":", label="predicted knee")
    if analysis.measured_knee is not None:
        axes.axvline(analysis.measured_knee, color="tab:green", linestyle="-.", linewidth=1, label="measured knee")
    axes.axvline(unchanged.capacity, color="grey", linestyle="--", label=f"predicted limit of {unchanged.bottleneck}")
    axes.set(xlabel="puts offered per second", ylabel="latency, ms", yscale="log", xlim=(0, None), title=title)
    axes.xaxis.set_major_formatter(StrMethodFormatter("{x:,.0f}"))
    axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.yaxis.set_major_formatter(StrMethodFormatter("{x:,g}"))
    axes.yaxis.set_minor_formatter(NullFormatter())
    axes.grid(alpha=0.25)
    figure.legend(loc="outside lower center", ncols=4, frameon=False)
    figure.savefig(file, dpi=110)
