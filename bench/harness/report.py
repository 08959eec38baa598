"""Reports: tables, JSON and ratios, and the facts about the machine that are needed to interpret the figures."""

import json
import os
import platform
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

lazy from rich.console import Console
lazy from rich.table import Table

from bench.harness.workload import LoadResult
from kvstore.benchmark.latencies import Latencies

ROOT = Path(__file__).resolve().parents[2]
OUTPUTS = ("table", "json")
OTHER_CPU_SHARE_NOISY = 0.10
"""If other processes take more than this share of the machine, a figure is marked as noisy."""

Cells = Sequence[Sequence[str]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One store under one load. Latencies are per call, everything else per operation; a batch is 100 operations."""

    store: str
    op: str
    outstanding: int
    ops_per_s: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    node_cpu_us_per_op: float
    """All nodes together."""
    client_cpu_us_per_op: float
    """The load generator."""
    ops: int
    errors: int
    seconds: float
    other_cpu_share: float
    """CPU used by other processes than the nodes and the generator, 0 to 1 of the machine."""
    background_cpu_share: float = 0.0
    """CPU used by other processes than the compared stores just before a window, 0 to 1 of the machine."""
    rounds: int = 1
    ops_per_s_min: float = 0.0
    ops_per_s_max: float = 0.0
    ops_per_s_ratio: float | None = None
    """The median over the rounds of this store's throughput, divided by that of the reference store."""
    ops_per_s_interval: tuple[float, float] | None = None
    """The 95 % confidence interval of that ratio."""
    p50_ratio: float | None = None
    p99_ratio: float | None = None
    first_error: str = ""
    lag_p50_ms: float | None = None
    """The time from the acknowledgement of a write until it was read at another node."""
    lag_p99_ms: float | None = None
    conflicts: int = 0
    """How often a transaction was repeated because of a conflict."""


def row_of(store: str, op: str, outstanding: int, result: LoadResult, lags: Latencies | None = None) -> Row:
    """Convert a generator's result to the units of the table."""
    ops = max(result.ops, 1)
    ops_per_s = round(result.ops / result.seconds, 1)
    return Row(
        store=store,
        op=op,
        outstanding=outstanding,
        ops_per_s=ops_per_s,
        p50_ms=result.p50_us / 1_000,
        p99_ms=result.p99_us / 1_000,
        p999_ms=result.p999_us / 1_000,
        node_cpu_us_per_op=round(result.node_cpu_seconds * 1e6 / ops, 2),
        client_cpu_us_per_op=round(result.cpu_seconds * 1e6 / ops, 2),
        ops=result.ops,
        errors=result.errors,
        seconds=result.seconds,
        other_cpu_share=result.other_cpu_share,
        ops_per_s_min=ops_per_s,
        ops_per_s_max=ops_per_s,
        first_error=result.first_error,
        lag_p50_ms=None if lags is None else lags.percentile(0.5) / 1_000,
        lag_p99_ms=None if lags is None else lags.percentile(0.99) / 1_000,
        conflicts=result.conflicts,
    )


def median_round(rounds: Sequence[Row]) -> Row:
    """Return the round with the median throughput, with the spread of all; of an even number the lower middle.

    Errors are summed, so that a failed round is not hidden by a successful one.
    """
    ranked = sorted(rounds, key=lambda row: row.ops_per_s)
    return replace(
        ranked[(len(ranked) - 1) // 2],
        rounds=len(ranked),
        ops_per_s_min=ranked[0].ops_per_s,
        ops_per_s_max=ranked[-1].ops_per_s,
        errors=sum(row.errors for row in ranked),
        first_error=next((row.first_error for row in ranked if row.first_error), ""),
    )


def interval_text(row: Row) -> str:
    return "–".join(f"{end:.2f}" for end in row.ops_per_s_interval or ()) or "–"


def load_table(rows: Sequence[Row], against: str | None = None) -> tuple[list[str], list[list[str]]]:
    """Return head and cells of the table; with `against`, ratios to that store are the last columns."""
    head = [
        "store",
        "op",
        "outstanding",
        "ops/s",
        "p50 ms",
        "p99 ms",
        "p99.9 ms",
        "node µs/op",
        "client µs/op",
        "errors",
    ]
    lags = any(row.lag_p50_ms is not None for row in rows)
    if lags:
        head += ["lag p50 ms", "lag p99 ms"]
    if against is not None:
        head += [f"ops/s ÷ {against}", "interval", f"p50 ÷ {against}", f"p99 ÷ {against}"]
    return head, [_cells(row, lags, against is not None) for row in rows]


def _cells(row: Row, lags: bool, ratios: bool) -> list[str]:
    throughput = f"{row.ops_per_s:,.0f}"
    if row.rounds > 1:
        throughput += f" ({row.ops_per_s_min:,.0f}–{row.ops_per_s_max:,.0f})"
    cells = [row.store, row.op, str(row.outstanding), throughput]
    cells += [f"{figure:.2f}" for figure in (row.p50_ms, row.p99_ms, row.p999_ms)]
    cells += [f"{row.node_cpu_us_per_op:.1f}", f"{row.client_cpu_us_per_op:.1f}", str(row.errors)]
    if lags:
        cells += ["–" if lag is None else f"{lag:.1f}" for lag in (row.lag_p50_ms, row.lag_p99_ms)]
    if ratios:
        rate, p50, p99 = (
            "–" if ratio is None else f"{ratio:.2f}" for ratio in (row.ops_per_s_ratio, row.p50_ratio, row.p99_ratio)
        )
        cells += [rate, interval_text(row), p50, p99]
    return cells


def error_remarks(rows: Sequence[Row]) -> list[str]:
    return [
        f"{row.store} {row.op} {row.outstanding}: {row.errors} errors, the first: {row.first_error}"
        for row in rows
        if row.errors
    ]


def remarks(rows: Sequence[Row]) -> list[str]:
    """Return remarks for the reader of the table: errors, and measurements disturbed by other processes."""
    lines = error_remarks(rows)
    noisy = [row for row in rows if row.other_cpu_share > OTHER_CPU_SHARE_NOISY]
    lines += [
        f"{row.store} {row.op} {row.outstanding}: other processes took {row.other_cpu_share:.0%} of the machine"
        for row in noisy
    ]
    return lines


def plain_table(head: Sequence[str], cells: Cells) -> str:
    """Format aligned columns, text to the left and numbers to the right, for pipes and files."""
    columns = list(zip(head, *cells, strict=True))
    widths = [max(len(cell) for cell in column) for column in columns]
    right = [_is_numeric(column[1:]) for column in columns]
    return "\n".join(_aligned(line, widths, right) for line in (head, *cells))


def _aligned(line: Sequence[str], widths: Sequence[int], right: Sequence[bool]) -> str:
    padded = (
        cell.rjust(width) if to_right else cell.ljust(width)
        for cell, width, to_right in zip(line, widths, right, strict=True)
    )
    return "  ".join(padded).rstrip()


def _is_numeric(column: Sequence[str]) -> bool:
    return bool(column) and all(cell.lstrip("+-")[:1].isdigit() or cell == "–" for cell in column)


def print_table(head: Sequence[str], cells: Cells) -> None:
    """Print to stdout: a drawn table on a terminal, aligned text in a pipe."""
    if not sys.stdout.isatty():
        print(plain_table(head, cells))
        return

    table = Table()
    for name, *column in zip(head, *cells, strict=True):
        table.add_column(name, justify="right" if _is_numeric(column) else "left")
    for line in cells:
        table.add_row(*line)
    Console().print(table)


def print_progress_line(head: Sequence[str], cells: Sequence[str]) -> None:
    """Print one line of a table to stderr, while the later ones are being measured."""
    print(" · ".join(f"{name} {cell}" for name, cell in zip(head, cells, strict=True)), file=sys.stderr)


def as_json(rows: Sequence[Any]) -> str:
    """Format dataclasses as a JSON list with one object per row, each on its own line."""
    return "[" + ",\n ".join(json.dumps(asdict(row), ensure_ascii=False) for row in rows) + "]"


def machine_facts(folder: Path) -> dict[str, str]:
    """Return date, machine and commit. `folder` is where the stores write: the cost of fsync depends on its file
    system.
    """
    return {
        "date": datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "cores": str(os.cpu_count()),
        "cpu": _cpu_model(),
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.release()}",
        "disk": filesystem_of(folder),
        "commit": commit(),
    }


def facts_line(facts: Mapping[str, str]) -> str:
    return " · ".join(f"{name} {value}" for name, value in facts.items())


def commit() -> str:
    """Return the checkout's commit, with `-dirty` if files differ from it; `unknown` outside a repository."""
    command = ["git", "-C", str(ROOT), "describe", "--always", "--dirty"]
    try:
        described = subprocess.run(command, capture_output=True, text=True, check=True, timeout=10)
    except OSError, subprocess.SubprocessError:
        return "unknown"
    return described.stdout.strip()


def filesystem_of(folder: Path) -> str:
    """Return the type of a folder's file system, for example `ext4`; on `tmpfs` an fsync costs nothing."""
    where = folder.resolve()
    kinds = {Path(fields[1]): fields[2] for fields in map(str.split, Path("/proc/mounts").read_text().splitlines())}
    return next((kinds[place] for place in (where, *where.parents) if place in kinds), "unknown")


def _cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()
