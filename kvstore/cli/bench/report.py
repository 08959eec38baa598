"""The result of `kvstore bench`: a row for each workload, and for each of its operations."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from kvstore.benchmark.latencies import Latencies
from kvstore.benchmark.tally import Tally
from kvstore.benchmark.workloads import CORE_WORKLOADS
from kvstore.cli.results import Column, Shape, TableResult

PERCENTILES = {"p50": 0.5, "p95": 0.95, "p99": 0.99, "p99.9": 0.999, "max": 1.0}
COLUMNS = (
    Column("workload"),
    Column("operation"),
    Column("count", Shape.NUMBER, is_optional=True),
    Column("ops_per_s", Shape.NUMBER, title="ops/s"),
    *(
        Column(f"{name.replace('.', '')}_ms", Shape.MILLIS, title=name, is_optional=name in ("p95", "p99.9"))
        for name in PERCENTILES
    ),
    Column("errors", Shape.NUMBER),
)


class Measured(NamedTuple):
    workload: str
    tally: Tally
    seconds: float


def report(measured: Sequence[Measured], exit_code: int) -> TableResult:
    rows = [row for each in measured for row in _rows(each)]
    notes = [f"workload {each.workload}: {note}" for each in measured for note in _notes(each.tally)]
    return TableResult(columns=COLUMNS, rows=rows, notes=notes, exit_code=exit_code)


def _rows(measured: Measured) -> Iterator[tuple[object, ...]]:
    def row(operation: str, latencies_us: Latencies, errors: int) -> tuple[object, ...]:
        count = len(latencies_us)
        percentiles = (latencies_us.percentile(share) / 1_000 if count else None for share in PERCENTILES.values())
        return measured.workload, operation, count, round(count / measured.seconds), *percentiles, errors

    tally = measured.tally
    yield row("all", tally.all_latencies_us(), tally.errors.total())
    for operation in CORE_WORKLOADS[measured.workload].shares:
        yield row(operation.value, tally.latencies_us[operation], tally.errors[operation])


def _notes(tally: Tally) -> Iterator[str]:
    if tally.errors:
        yield f"the first error was {tally.first_error}"
    if tally.not_found:
        yield f"{tally.not_found:,} of the reads found no record, which can happen at a replica that lags"
