"""kvstore cluster level: shows the format level of the cluster, holds it back and releases it."""

from collections.abc import Mapping
from typing import Any

from kvstore.cli.cluster_view import natural_order
from kvstore.cli.context import Context
from kvstore.cli.registry import Argument, ArgumentType, CliCommand, Example, Parsed
from kvstore.cli.results import CliResult, Column, ReportResult, Shape, StyledLine, TableResult

NOT_ALL = 5
HOLD, RELEASE = "hold", "release"
COLUMNS = (
    Column("node"),
    Column("level", Shape.NUMBER),
    Column("newest", Shape.NUMBER, title="reads up to"),
    Column("held"),
)


def level(context: Context, parsed: Parsed) -> CliResult:
    action = parsed.text("action")
    silent = context.client.hold_level(action == HOLD) if action else []
    reports = sorted(context.client.status().nodes, key=lambda report: natural_order(report["node"]))
    rows = [_row(report) for report in reports]
    waits_for = sorted({why for report in reports for why in report.get("format_level", {}).get("waits_for", ())})
    blocks: list[StyledLine | TableResult] = [TableResult(columns=COLUMNS, rows=rows, one="node", many="nodes")]
    if waits_for:
        blocks += [StyledLine(), StyledLine("the cluster does not rise to the newest level yet:")]
        blocks += [StyledLine(f"  {why}") for why in waits_for]
    known = [report["format_level"] for report in reports if "format_level" in report]
    single_groups = max((each.get("single_groups", 0) for each in known), default=0)
    hand_over = next((each["hand_over"] for each in known if each.get("hand_over")), "")
    if single_groups:
        blocks += [
            StyledLine(),
            StyledLine(f"partitions of level 1 that still have a Raft group of their own: {single_groups}"),
        ]
    if hand_over:
        blocks.append(StyledLine(f"handing over {hand_over}"))
    if silent:
        effect = "the hold of the other nodes is enough" if action == HOLD else "they may still hold the level back"
        blocks += [StyledLine(), StyledLine(f"no answer from {', '.join(silent)}: {effect}", "warn")]
    document = {
        "nodes": [dict(zip((column.name for column in COLUMNS), row, strict=True)) for row in rows],
        "waits_for": waits_for,
        "single_groups": single_groups,
        "hand_over": hand_over,
        "silent": silent,
    }
    return ReportResult(blocks=blocks, document=document, exit_code=NOT_ALL if silent else 0)


def _row(report: Mapping[str, Any]) -> tuple[Any, ...]:
    """Return the row of a node. Nodes that are down or of an older version do not report a level."""
    found = report.get("format_level")
    return (report["node"], None, None, None) if found is None else (
        report["node"], found["level"], found["newest"], "yes" if found["held"] else "no"
    )  # fmt: skip


COMMANDS = (
    CliCommand(
        ("cluster", "level"),
        "show the format level of the cluster, hold it back or release it",
        level,
        section="inspection and repair",
        arguments=(Argument("action", ArgumentType.CHOICE, required=False, choices=(HOLD, RELEASE)),),
        examples=(Example("cluster level"), Example("cluster level hold"), Example("cluster level release")),
        about="A new version of kvstore may store data in a format that older versions cannot read. It does so only\n"
        "after the format level of the cluster has risen: when all nodes are up and run the new version. From\n"
        "then on no node can go back to the older version. Hold the level before an upgrade that you may want\n"
        "to take back, and release it afterwards.\n"
        "Exit code 5: some nodes did not answer.",
    ),
)
