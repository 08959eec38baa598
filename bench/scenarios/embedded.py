"""`bench embedded`: the latency of an embedded database for one call at a time, beside that of the fsync."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import click

from bench.harness.workload import VALUE_BYTES, OperationSource, as_loaded
from bench.load import exit_on_failure, folder_option, output_option, print_figures
from bench.scenarios.baseline import HEAD, Cost, Meter, cells_of, fdatasync_append, fdatasync_overwrite
from kvstore.embedded.database import Database


def measure_all(folder: Path, key_count: int, seconds: float) -> Iterator[Cost]:
    """Measure each call for `seconds`. Raises KvError or LoadFailed."""
    yield fdatasync_append(folder, seconds)
    yield fdatasync_overwrite(folder, seconds)
    workload = OperationSource("put", key_count, seed=1)
    with Database(folder / "database") as db:
        for puts in workload.every_key():
            db.put_many(puts)
        put = Meter("put", f"{VALUE_BYTES} bytes, on disk", seconds)
        yield put.run(lambda: db.put(workload.key(), workload.value()))
        get = Meter("get", f"one of {key_count:,} keys", seconds)
        yield get.run(lambda: as_loaded(key := workload.key(), db.get(key)))


@click.command("embedded")
@click.option("--keys", "key_count", type=click.IntRange(1), default=10_000, show_default=True)
@click.option(
    "--seconds", type=click.FloatRange(0.05), default=2.0, show_default=True, help="Duration of each measurement."
)
@folder_option
@output_option
def command(key_count: int, seconds: float, folder: Path | None, output: str) -> None:
    """Measure put and get of `kvstore.open`, one call at a time, and the fsync of the same disk."""
    with exit_on_failure("embedded"), tempfile.TemporaryDirectory(prefix="bench-embedded-", dir=folder) as place:
        costs = list(measure_all(Path(place), key_count, seconds))
    print_figures(costs, HEAD, cells_of, folder, output)
