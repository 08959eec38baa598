"""`kvstore chaos scenarios`: runs known isolation anomalies of transactions repeatedly, under faults.

Exit status: 0 if no anomaly happened that the isolation level prevents; 1 if one did, or if no anomaly that the level
allows ever happened: then the scenarios would not show the others either. The last line begins with `valid` or
`invalid`.
"""

import sys
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from chaos.models.scenarios import Scenario, load
from chaos.simulation.anomalies import AnomalyResult, run_scenarios
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.known_anomalies import SCENARIOS
from chaos.simulation.process_pool import map_in_processes

LEVELS = {"serializable": "strict-serializable", "snapshot": "snapshot-isolation"}
"""Isolation levels of kvstore, and their names in the scenario file."""
STRATEGIES = ("optimistic", "pessimistic")
RUNS_PER_SEED = 5


class TransactionStyle(NamedTuple):
    """Isolation level and strategy of the transactions."""

    level: str
    strategy: str


class AnomalyRunConfig(NamedTuple):
    """What to run with one seed."""

    mode: TransactionStyle
    seed: int
    runs: int


def run_guarded(config: AnomalyRunConfig, scenarios: list[Scenario]) -> list[AnomalyResult] | str:
    """Run all scenarios with one seed. Return the results, or the message of a violation."""
    with forbid_nondeterminism():
        try:
            return run_scenarios(
                config.seed,
                scenarios * config.runs,
                level=config.mode.level,
                locks=config.mode.strategy == "pessimistic",
            )
        except Violation as violation:
            return str(violation)


def configs_of(modes: list[TransactionStyle], runs: int, first: int) -> list[AnomalyRunConfig]:
    """Return configurations for this many runs of each way, `RUNS_PER_SEED` runs per seed."""
    full, rest = divmod(runs, RUNS_PER_SEED)
    sizes = [RUNS_PER_SEED] * full + [rest] * (rest > 0)
    return [AnomalyRunConfig(mode, first + number, size) for mode in modes for number, size in enumerate(sizes)]


def run_all(
    configs: list[AnomalyRunConfig], scenarios: list[Scenario], processes: int
) -> Iterator[list[AnomalyResult] | str]:
    """Yield the results of each configuration, in order."""
    return map_in_processes(partial(run_guarded, scenarios=scenarios), configs, processes)


@click.command()
@click.option(
    "--file", type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="JSON file with scenarios to run instead of the built-in ones."
)  # fmt: skip
@click.option("--level", type=click.Choice(list(LEVELS)), help="Isolation level; default: all.")
@click.option("--strategy", type=click.Choice(STRATEGIES), help="Locking strategy; default: all.")
@click.option("--runs", type=click.IntRange(1), help="Runs of each scenario; default: 10, or 200 with --file.")
@click.option("--first", type=int, default=0, show_default=True, help="The first seed.")
@click.option("--processes", type=click.IntRange(1), default=1, show_default=True, help="Number of processes.")
def scenarios(
    file: Path | None, level: str | None, strategy: str | None, runs: int | None, first: int, processes: int
) -> None:
    """Run isolation scenarios under faults, and count the anomalies."""
    try:
        chosen = list(SCENARIOS) if file is None else load(file)
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"{file} is not a file of scenarios: {error}", param_hint="--file") from error
    ways = [TransactionStyle(*way) for way in ((a, b) for a in LEVELS for b in STRATEGIES) if level in (None, way[0])]
    ways = [way for way in ways if strategy in (None, way.strategy)]
    configs = configs_of(ways, runs or (10 if file is None else 200), first)
    tally = AnomalyCounts(chosen, ways)
    broken = 0
    for config, results in zip(configs, run_all(configs, chosen, processes), strict=True):
        if isinstance(results, str):
            broken += 1
            click.echo(f"seed {config.seed}, {' '.join(config.mode)}: {results}")
        else:
            tally.add(config, results)
    click.echo("\n".join(tally.table()))
    verdict = tally.verdict() if not broken else f"invalid: {broken} seeds violated an invariant"
    click.echo(verdict)
    sys.exit(0 if verdict.startswith("valid") else 1)


class AnomalyCounts:
    """Counts anomalies and committed transactions, by scenario and way."""

    def __init__(self, scenarios: list[Scenario], modes: list[TransactionStyle]) -> None:
        self._scenarios = scenarios
        self._modes = modes
        self._happened: Counter[tuple[str, TransactionStyle]] = Counter()
        self._all_committed: Counter[tuple[str, TransactionStyle]] = Counter()
        self._any_committed: Counter[tuple[str, TransactionStyle]] = Counter()
        self._prevented_anomalies: list[str] = []

    def add(self, config: AnomalyRunConfig, results: list[AnomalyResult]) -> None:
        for name, happened, is_whole, is_alive in results:
            self._happened[name, config.mode] += happened
            self._all_committed[name, config.mode] += is_whole
            self._any_committed[name, config.mode] += is_alive
            if happened and self._expected(name, config.mode) == "prevented":
                self._prevented_anomalies.append(f"{name} ({' '.join(config.mode)}, seed {config.seed})")

    def _expected(self, name: str, mode: TransactionStyle) -> str:
        scenario = next(each for each in self._scenarios if each.id == name)
        return scenario.expected[LEVELS[mode.level]]

    def table(self) -> Iterator[str]:
        """Yield a legend, and a line for each scenario with a column for each way."""
        yield "Runs in which the anomaly happened / all transactions that it requires committed / any committed."
        yield "If the level prevents an anomaly, some of its transactions must fail."
        yield " " * 24 + "".join(f"{' '.join(mode):>28}" for mode in self._modes)
        for scenario in self._scenarios:
            cells = (self._cell(scenario.id, mode) for mode in self._modes)
            yield f"{scenario.id:24}" + "".join(f"{cell:>28}" for cell in cells)

    def _cell(self, name: str, mode: TransactionStyle) -> str:
        counts = (self._happened[name, mode], self._all_committed[name, mode], self._any_committed[name, mode])
        return f"{self._expected(name, mode)} {' / '.join(f'{count:>3}' for count in counts)}"

    def verdict(self) -> str:
        """Return the last line of the output: `valid`, or `invalid` with the reason."""
        if self._prevented_anomalies:
            return f"invalid: anomalies that the level prevents happened: {', '.join(self._prevented_anomalies)}"
        for mode in self._modes:
            allowed = [each.id for each in self._scenarios if self._expected(each.id, mode) == "allowed"]
            if allowed and not any(self._happened[name, mode] for name in allowed):
                return f"invalid: {' '.join(mode)}: no allowed anomaly ever happened, so the scenarios prove nothing"
        return "valid: no anomaly happened that the level prevents"
