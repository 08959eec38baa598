"""Writes measured rows into the manual and the README, between `<!-- measured: NAME -->` and `<!-- end -->`."""

import re
import textwrap
from collections.abc import Mapping, Sequence
from typing import Final

from bench.compare import OURS
from bench.harness.report import ROOT, Row, error_remarks, interval_text
from bench.harness.workers import GRPC, GRPC_ALONE

PAGES: Final = (ROOT / "README.md", ROOT / "docs" / "reference" / "benchmarks.md")
REFERENCE: Final = "etcd"
LEASES: Final = "leases"
"""The name of the only kvstore cluster whose nodes have another setting than the default."""
README_ROWS: Final = {
    OURS: "leader",
    "multileader": "multi-leader",
    "leaderless": "leaderless",
    GRPC_ALONE: "leader, with our client on gRPC alone",
    GRPC: "leader, with a stock gRPC client",
    LEASES: "leader, with `raft.lease_reads = true`",
}
LINE_LENGTH: Final = 120


def sections_of(table: str, rows: Sequence[Row], conditions: str) -> dict[str, str]:
    """Return the section of a table, and that of its summary if the README has one."""
    sections = {table: "\n\n".join([_table(rows), conditions, *error_remarks(rows)])}
    if table in SUMMARIES:
        sections[f"summary of {table}"] = SUMMARIES[table]({(row.op, row.store): row for row in rows})
    return sections


def _table(rows: Sequence[Row]) -> str:
    figures = ["per second", "÷ etcd", "interval", "rounds", "p50 ms", "p99 ms", "client CPU µs", "servers' CPU µs"]
    lines = [_line(["load", "store", *figures]), "|---|---|" + "--:|" * len(figures)]
    for row in rows:
        is_variant = row.store in README_ROWS and row.store != OURS
        cells = [
            row.op,
            f"{OURS}, {row.store}" if is_variant else row.store,
            _rate(row),
            *(["–", "–"] if row.store == REFERENCE else [_ratio(row), interval_text(row)]),
            str(row.rounds),
            f"{row.p50_ms:.2f}",
            f"{row.p99_ms:.1f}",
            f"{row.client_cpu_us_per_op:,.0f}",
            f"{row.node_cpu_us_per_op:,.0f}",
        ]
        lines.append(_line(cells))
    return "\n".join(lines)


def _summary_of_workers(rows: Mapping[tuple[str, str], Row]) -> str:
    lines = [_line(["Mode", "Durable puts a second", "÷ etcd", "Gets a second", "÷ etcd"]), "|---|--:|--:|--:|--:|"]
    for store, title in README_ROWS.items():
        puts, gets = rows.get(("put", store)), rows["get", store]
        put_cells = [_rate(puts), _ratio(puts)] if puts else ["–", "–"]
        lines.append(_line([title, *put_cells, _rate(gets), _ratio(gets)]))

    puts, gets = rows["put", "valkey"], rows["get", "valkey"]
    remark = (
        f"Valkey, a fork of Redis that keeps all data in memory, makes {_rate(puts)} durable puts and {_rate(gets)} "
        f"gets a second in the same run: {_ratio(puts)} and {_ratio(gets)} times etcd's rates."
    )
    return "\n".join([*lines, "", textwrap.fill(remark, LINE_LENGTH)])


def _summary_of_one_worker(rows: Mapping[tuple[str, str], Row]) -> str:
    puts, gets, leased = rows["put", OURS], rows["get", OURS], rows["get", LEASES]
    summary = (
        f"A single process makes {_rate(puts)} puts or {_rate(gets)} gets a second in leader mode: {_ratio(puts)} and "
        f"{_ratio(gets)} times etcd's rates. With leases it makes {_rate(leased)} gets."
    )
    return textwrap.fill(summary, LINE_LENGTH)


SUMMARIES: Final = {"workers": _summary_of_workers, "one worker": _summary_of_one_worker}


def _line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _rate(row: Row) -> str:
    return f"{round(row.ops_per_s, -1):,.0f}"


def _ratio(row: Row) -> str:
    return "–" if row.ops_per_s_ratio is None else f"{row.ops_per_s_ratio:.2f}"


def publish(sections: Mapping[str, str]) -> None:
    """Replace these sections in the pages that have them."""
    pattern = re.compile(f"<!-- measured: ({'|'.join(sections)}) -->.*?<!-- end -->", re.DOTALL)

    def replacement(found: re.Match[str]) -> str:
        return f"<!-- measured: {found[1]} -->\n\n{sections[found[1]]}\n\n<!-- end -->"

    for page in PAGES:
        page.write_text(pattern.sub(replacement, page.read_text(encoding="utf-8")), encoding="utf-8")
