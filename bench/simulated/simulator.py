"""`bench simulator`: the CPU time of a simulated cluster, beside that of another checkout for the same program."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import click

from bench.harness.store import BenchError
from bench.load import MODES, exit_on_failure, output_option, print_figures
from bench.simulated import simulated_load

THIS_CHECKOUT = Path(__file__).parents[2]
HEAD = ("mode", "load", "calls", "CPU s", "virtual s per CPU s", "CPU ÷ other")


@dataclass(frozen=True, slots=True)
class SimulationCost:
    """Medians of all rounds."""

    mode: str
    load: str
    calls: int
    virtual_s: int
    cpu_s: float
    ratio: float | None
    """CPU time, divided by that of the other checkout in the same round."""


def run_program(checkout: Path, mode: str, load: str, seconds: int) -> tuple[float, int]:
    """Run the program with the package of that checkout. Return its CPU seconds and its calls. Raises BenchError."""
    done = subprocess.run(
        [sys.executable, "-P", simulated_load.__file__, mode, load, str(seconds)],
        env={**os.environ, "PYTHONPATH": str(checkout)},
        capture_output=True,
        text=True,
    )
    if done.returncode:
        raise BenchError(f"the simulation of {checkout} failed:\n{done.stderr}")
    cpu_s, calls = done.stdout.split()
    return float(cpu_s), int(calls)


def measure(mode: str, load: str, seconds: int, rounds: int, other: Path | None) -> SimulationCost:
    times, ratios, calls = [], [], 0
    for _ in range(rounds):
        cpu_s, calls = run_program(THIS_CHECKOUT, mode, load, seconds)
        times.append(cpu_s)
        if other is not None:
            ratios.append(cpu_s / run_program(other, mode, load, seconds)[0])
    return SimulationCost(mode, load, calls, seconds, median(times), median(ratios) if ratios else None)


def cells_of(cost: SimulationCost) -> list[str]:
    ratio = "" if cost.ratio is None else f"{cost.ratio:.2f}"
    return [cost.mode, cost.load, f"{cost.calls:,}", f"{cost.cpu_s:.2f}", f"{cost.virtual_s / cost.cpu_s:.0f}", ratio]


@click.command("simulator")
@click.option("--mode", "modes", type=click.Choice(MODES), multiple=True, help="Replication mode; default: all.")
@click.option("--seconds", type=click.IntRange(1), default=40, show_default=True, help="Virtual seconds of each run.")
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option(
    "--beside",
    "other",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="A checkout of another revision.",
)
@output_option
def command(modes: tuple[str, ...], seconds: int, rounds: int, other: Path | None, output: str) -> None:
    """Measure `kvstore.testing.SimCluster` with three nodes: idle, with calls, and with calls and faults."""
    if other is not None and not (other / "kvstore" / "__init__.py").is_file():
        raise click.BadParameter(f"{other} has no package kvstore", param_hint="--beside")
    with exit_on_failure("simulator"):
        costs = [
            measure(mode, load, seconds, rounds, other) for mode in modes or MODES for load in simulated_load.LOADS
        ]
    print_figures(costs, HEAD, cells_of, None, output)
