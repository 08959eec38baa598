"""`bench plan`: measure service times, predict latency over load with a queueing network, and compare.

Calibration. The client sends batches of 1, 8, 64 and 512 puts, one at a time, so that none waits in a queue. A line
through these runs divides each CPU time and the journal write into a fixed part per batch and a part per put. *Worst
fit* is the largest distance of a run from that line.

The model is a queueing network along the path of a put. Each event loop and each disk serves all its waiting work as
one batch, and all threads share the cores. Ciw simulates it, because no formula covers batches, quorums and shared
cores together. In the other modes, the client's preferred replica takes the place of the leader.

Batches explain the shape of the curve. The cores are busy long before the capacity is reached, because small batches
pay the fixed part again and again. More load then makes the batches larger, and each put cheaper.

The curve is measured afterwards in an open loop, and the model takes nothing from it. The keyspace keeps 5 seconds of
history, so that removing old versions is part of the cost, and does not spread. In the other modes it uses `lww`, so
that the load leaves no siblings.
"""

import os
import tempfile
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median

import click
import msgspec
import uvloop

from bench.harness.report import OTHER_CPU_SHARE_NOISY, facts_line, machine_facts, print_progress_line, print_table
from bench.harness.stages import HEAD, cells_of, open_calls
from bench.harness.store import StoreAbsent
from bench.harness.workload import LoadFailed
from bench.load import NODES_DEFAULT, exit_on_failure, folder_option, mode_option, output_option, store_folder
from bench.planning.plan_costs import fit_errors, rates_of, system_of
from bench.planning.plan_measurements import BATCH_SIZES, Measurements, calibrate, measure_point, measure_wake_up_us
from bench.scenarios.baseline import fdatasync_overwrite
from bench.stores.kvstore_cluster import KvstoreCluster, steady_settings
from kvstore.partitioning.keyspaces import Settings
lazy from bench.planning.plan_analysis import Analysis, Comparison, Outcome, analyse, draw  # it needs an extra

HISTORY_SECONDS = 5
"""Old versions are collected from the first runs on, as in a cluster that has run for a while."""
OVERLOADED_P99_MS = 1_000.0
RATE_MAX = 1e6
"""A simulation keeps all its puts in memory."""
COSTS = {
    "client": "client, CPU",
    "leader": "leader's event loop, CPU",
    "follower": "follower's event loop, CPU",
    "threads": "other threads of a node, CPU",
    "fsync": "journal write with fsync",
}
COSTS_HEAD = ("service time", "µs per batch", "µs per put", "worst fit")
CURVE_HEAD = ("puts/s", "p50 ms model", "measured", "error", "p99 ms model", "measured", "error", "busy cores")
CHANGES_HEAD = ("change", "capacity/s", "bottleneck", "without client", "p50 ms light", "p50 ms at knee")


async def measure(cluster: KvstoreCluster, mode: str, seconds: float, folder: Path) -> Measurements:
    """Calibrate, and then measure the curve up to the predicted capacity or the first overload."""
    with tempfile.TemporaryDirectory(prefix="bench-plan-", dir=folder) as scratch:
        fsync_alone_us = fdatasync_overwrite(Path(scratch), seconds / 5).p50_us
    async with open_calls(cluster, "put") as calls:
        runs = []
        for size in BATCH_SIZES:
            click.echo(f"calibrating with batches of {size}", err=True)
            if size in (BATCH_SIZES[0], BATCH_SIZES[-1]):  # a run pays for flushing the writes of the run before it
                await calibrate(cluster, calls, size, seconds)
            runs.append(await calibrate(cluster, calls, size, seconds))
        measurements = Measurements(
            mode=mode,
            cores=len(os.sched_getaffinity(0)),
            quorum=Settings("", mode=mode).w,
            wake_up_us=await measure_wake_up_us(),
            fsync_alone_us=fsync_alone_us,
            calibrations=runs,
            curve=[],
            machine=machine_facts(folder),
        )
        rates = rates_of(system_of(measurements))
        await measure_point(cluster, calls, rates[0], seconds)
        for rate in rates:
            point = await measure_point(cluster, calls, rate, seconds)
            print_progress_line(HEAD, cells_of(point.stage))
            if point.stage.errors:
                raise LoadFailed(f"{point.stage.errors} calls failed, the first: {point.stage.first_error}")
            measurements.curve.append(point)
            if not point.stage.meets(OVERLOADED_P99_MS):
                break
    return measurements


def curve_cells(each: Comparison) -> list[str]:
    rate, (p50, p99) = f"{each.rate:,.0f}", (f"{ms:,.1f}" for ms in each.predicted)
    if each.measured is None or each.errors is None:
        return [rate, p50, "–", "–", p99, "–", "–", "–"]
    stage, (p50_error, p99_error) = each.measured.stage, (f"{error:+.0%}" for error in each.errors)
    busy = f"{each.measured.busy_cores:.2f}"
    return [rate, p50, f"{stage.p50_ms:,.1f}", p50_error, p99, f"{stage.p99_ms:,.1f}", p99_error, busy]


def outcome_cells(outcome: Outcome) -> list[str]:
    capacity, without_client = (f"{rate:,.0f}" for rate in (outcome.capacity, outcome.capacity_without_client))
    at_knee = "–" if outcome.knee_p50_ms is None else f"{outcome.knee_p50_ms:.1f}"
    return [outcome.change, capacity, outcome.bottleneck, without_client, f"{outcome.light_p50_ms:.1f}", at_knee]


def findings(measurements: Measurements, analysis: Analysis) -> Iterator[str]:
    """Yield the error of the model, the knee, the bottleneck, and a warning if the machine was busy."""
    compared = [each.errors for each in analysis.curve if each.errors is not None]
    for name, errors in zip(("p50", "p99"), zip(*compared, strict=True), strict=False):
        yield f"error of {name}: median {median(map(abs, errors)):.0%}, worst {max(errors, key=abs):+.0%}"
    measured = "" if analysis.measured_knee is None else f", {analysis.measured_knee:,.0f} measured"
    yield f"knee: {analysis.knee:,.0f} puts/s predicted{measured}"
    unchanged = analysis.outcomes[0]
    yield f"bottleneck: {unchanged.bottleneck}, at {unchanged.capacity:,.0f} puts/s"
    shares = [run.other_cpu_share for run in measurements.calibrations]
    shares += [point.other_cpu_share for point in measurements.curve]
    if max(shares) > OTHER_CPU_SHARE_NOISY:
        yield f"not reliable: other processes took up to {max(shares):.0%} of the machine; the model assumes none"


def print_analysis(measurements: Measurements, analysis: Analysis) -> None:
    system = analysis.system
    errors = fit_errors(measurements, system)
    cells = [
        [text, *(f"{us:,.1f}" for us in getattr(system, name)), f"{errors[name]:.0%}"] for name, text in COSTS.items()
    ]
    print_table(COSTS_HEAD, cells)
    click.echo(
        f"mode {measurements.mode} · {system.cores} shared cores · a put waits for {system.quorum} of "
        f"{system.replicas} disks · variation {system.variation:g} · other delay {system.delay_us:,.0f} µs\n"
    )
    print_table(CURVE_HEAD, [curve_cells(each) for each in analysis.curve])
    click.echo("\n".join(findings(measurements, analysis)) + "\n")
    print_table(CHANGES_HEAD, [outcome_cells(outcome) for outcome in analysis.outcomes])
    click.echo(facts_line(measurements.machine))


def _read(_context: click.Context, _option: click.Parameter, file: Path | None) -> Measurements | None:
    if file is None:
        return None
    try:
        saved = msgspec.json.decode(file.read_bytes().removeprefix(BOM_UTF8), type=Measurements)
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"expected a file that --save has written: {error}") from error
    if max(*rates_of(system_of(saved)), *(point.stage.offered_per_s for point in saved.curve)) > RATE_MAX:
        raise click.BadParameter(f"the file leads to more than {RATE_MAX:,.0f} puts/s. Are its times in microseconds?")
    return saved


def _writable(_context: click.Context, option: click.Parameter, file: Path | None) -> Path | None:
    """Refuse a file that cannot be written before minutes of measuring, not after them."""
    if file is not None and not (file.parent.is_dir() and os.access(file.parent, os.W_OK)):
        raise click.BadParameter(f"{file.parent} is not a writable folder")
    if file is not None and option.name == "picture" and file.suffix not in (".png", ".svg", ".pdf"):
        raise click.BadParameter("expected a name that ends in .png, .svg or .pdf")
    return file


def _try_writing(file: Path, write: Callable[[Path], object]) -> bool:
    """Return whether the file was written. A failure must not cost the other results of minutes of measuring."""
    try:
        write(file)
    except OSError as error:
        click.echo(f"bench plan: cannot write {file}: {error.strerror or error}", err=True)
        return False
    click.echo(f"wrote {file}", err=True)
    return True


FILE = click.Path(dir_okay=False, writable=True, path_type=Path)


@click.command("plan")
@mode_option
@click.option("--seconds", type=click.FloatRange(0.5), default=5.0, show_default=True, help="Duration of each run.")
@click.option("--picture", type=FILE, default="plan.png", show_default=True, callback=_writable)
@click.option("--save", type=FILE, callback=_writable, help="Write the measurements to this JSON file.")
@click.option(
    "--from",
    "saved",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    callback=_read,
    help="Measure nothing: use a file that --save has written.",
)
@folder_option
@output_option
def command(
    mode: str,
    seconds: float,
    picture: Path,
    save: Path | None,
    saved: Measurements | None,
    folder: Path | None,
    output: str,
) -> None:
    """Predict the latency of puts over load for three nodes on this machine, and measure it.

    Names the knee and the bottleneck, and predicts the effect of another core, disk or node.
    """
    is_default = click.get_current_context().get_parameter_source("mode") is click.core.ParameterSource.DEFAULT
    if saved is not None and saved.mode != mode and not is_default:
        raise click.BadParameter(f"the file has measurements of mode {saved.mode}: leave out --mode")
    if save is not None and save.resolve() == picture.resolve():
        raise click.BadParameter("--save and --picture name the same file")
    with exit_on_failure("plan"):
        if missing := [name for name in ("ciw", "matplotlib") if find_spec(name) is None]:
            raise StoreAbsent(f"needs {' and '.join(missing)}: pip install -e '.[examples]'")
        measurements = saved or _measure_new_cluster(mode, seconds, folder)
    text = msgspec.json.format(msgspec.json.encode(measurements), indent=1) + b"\n"
    is_saved = save is None or _try_writing(save, lambda file: file.write_bytes(text))
    click.echo("simulating the queueing network", err=True)

    analysis = analyse(measurements)
    if output == "json":
        click.echo(msgspec.json.encode({"analysis": analysis, "findings": list(findings(measurements, analysis))}))
    else:
        print_analysis(measurements, analysis)
    title = f"Mode {measurements.mode}: {analysis.system.nodes} nodes, {measurements.cores} cores"
    if not (_try_writing(picture, partial(draw, analysis, title)) and is_saved):
        raise SystemExit(1)


def _measure_new_cluster(mode: str, seconds: float, folder: Path | None) -> Measurements:
    settings = steady_settings(mode)
    if mode == "leader":
        settings["history_seconds"] = HISTORY_SECONDS
    with KvstoreCluster(NODES_DEFAULT, folder, settings=settings, auto_spread=False) as cluster:
        return uvloop.run(measure(cluster, mode, seconds, store_folder(folder)))
