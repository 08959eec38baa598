"""`kvstore chaos report`: creates the page and the summary of a run from its file.

Exit status: 0 if the report was written, whatever the verdict; 2 if the file is not a history or the arguments are
wrong.
"""

import io
import sys
from dataclasses import replace
from pathlib import Path

import click
lazy from rich.console import Console  # the import takes 30 ms, which the error for a wrong file can save

from chaos.checkers.command import MODELS, TRANSACTION_CHECKERS, WORKLOAD_CHECKERS, check_as
from chaos.history import Instant, Operation
from chaos.output_path import OutputPath
from chaos.readers import MalformedHistory, ParsedHistory, read_history
from chaos.recording import CheckResult, Recording
from chaos.recording_files import is_recording, recording_from
from chaos.reporting.html import write_report
from chaos.reporting.terminal import print_report
from kvstore.core.shell_words import shell_word

UNITS = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
SEARCH_S = 30.0


@click.command()
@click.option("-o", "--output", type=OutputPath(), help="Path of the page; default: FILE with the suffix .html.")
@click.option(
    "--model",
    type=click.Choice(sorted({*MODELS, *WORKLOAD_CHECKERS, *TRANSACTION_CHECKERS})),
    help="Check a history that has no verdict yet.",
)
@click.option("--unit", type=click.Choice(list(UNITS)), help="Unit of the history's times; guessed by default.")
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
def report(output: str | None, model: str | None, unit: str | None, file: str) -> None:
    """Create a page for the run in FILE, and print a summary.

    FILE is a recording, which contains its faults and verdicts, or any history that `check` reads.
    """
    path = Path(output) if output else Path(file).with_suffix(".html")
    try:
        recording = _read(Path(file), model, unit)
    except (UnicodeDecodeError, ValueError) as error:
        click.echo(f"{file}: {error}", err=True)
        sys.exit(2)
    write_report(recording, path)

    console = Console()
    console.print(f"report: {path}", markup=False, highlight=False, soft_wrap=True)
    print_report(recording, console)


def _read(file: Path, model: str | None, unit: str | None) -> Recording:
    text = file.read_text(encoding="utf-8")
    if not is_recording(text):
        return _from_history(file, read_history(text), model, unit)
    if model or unit:
        raise click.UsageError(
            "a recording contains its verdicts and its times: --model and --unit are for other histories"
        )
    return recording_from(io.StringIO(text))


def _from_history(file: Path, reading: ParsedHistory, model: str | None, unit: str | None) -> Recording:
    """Return a recording for a run of which only the history was kept."""
    if not reading.operations:
        raise MalformedHistory(1, "there is no operation in it")
    unit = unit or guess_unit(reading)
    timed = in_seconds(reading.operations, UNITS[unit])
    results = () if model is None else (_check(model, replace(reading, operations=timed)),)
    return Recording(
        world="",
        mode="",
        workload=model or "",
        seed=0,
        again=f"kvstore chaos report {shell_word(file)}" + (f" --model {model}" if model else ""),
        began_at=file.stat().st_mtime,
        seconds=max(operation.returned_at or operation.invoked_at for operation in timed),
        nodes=(),
        history=timed,
        faults=(),
        check_results=results,
        notes=(*reading.notes, f"read as {reading.source}; its times were taken as {unit}"),
    )


def _check(model: str, reading: ParsedHistory) -> CheckResult:
    condition = "linearizable" if model in MODELS else f"the rule of {model}"
    check = "strict-serializable" if model in TRANSACTION_CHECKERS else condition
    return CheckResult(check=check, verdict=check_as(model, reading, SEARCH_S))


def guess_unit(reading: ParsedHistory) -> str:
    """Guess the unit of instants. Fractions are seconds. Whole numbers are nanoseconds if the run then lasts at
    least half a second, otherwise microseconds by the same rule, otherwise milliseconds.
    """
    instants = [instant for operation in reading.operations for instant in _instants(operation)]
    if any(isinstance(instant, float) for instant in instants):
        return "s"
    span = max(instants) - min(instants)
    return next((unit for unit in ("ns", "us") if span >= UNITS[unit] / 2), "ms")


def in_seconds(operations: tuple[Operation, ...], per_second: int) -> tuple[Operation, ...]:
    """Return the same operations in seconds, beginning at 0."""
    start = min(operation.invoked_at for operation in operations)
    return tuple(
        replace(
            operation,
            invoked_at=(operation.invoked_at - start) / per_second,
            returned_at=None if operation.returned_at is None else (operation.returned_at - start) / per_second,
        )
        for operation in operations
    )


def _instants(operation: Operation) -> tuple[Instant, ...]:
    return (operation.invoked_at,) if operation.returned_at is None else (operation.invoked_at, operation.returned_at)
