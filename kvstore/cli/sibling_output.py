"""Output of keys with several values (siblings)."""

from typing import Any

from kvstore.cli.context import Context
from kvstore.cli.formats import format_count, iso_time, json_bytes, wall_ms
from kvstore.cli.lexer import quote
from kvstore.cli.results import Column, ReportResult, Shape, StyledLine, TableResult

UNRESOLVED = 4
COLUMNS = (
    Column("#", Shape.NUMBER),
    Column("value", Shape.VALUE),
    Column("written", Shape.TIME),
    Column("version", for_people=False),
)
EXPIRES = Column("expires", Shape.UNTIL)
"""Only displayed if a value expires."""


def has_siblings(record: Any) -> bool:
    return len(record.siblings) > 1


def warning(context: Context, key: bytes, count: int) -> str:
    return f"! {context.key_text(key)} has {format_count(count, 'sibling')}"


def sibling_table(record: Any) -> TableResult:
    columns: tuple[Column, ...] = COLUMNS
    rows: list[tuple[Any, ...]] = [
        (number, one.value, one.version.wall, str(one.version)) for number, one in enumerate(record.siblings, start=1)
    ]
    if any(one.expires is not None for one in record.siblings):
        ends = [None if one.expires is None else wall_ms(one.expires) for one in record.siblings]
        rows, columns = [(*row, end) for row, end in zip(rows, ends, strict=True)], (*columns, EXPIRES)
    return TableResult(columns=columns, rows=rows, one="sibling", many="siblings")


def conflict_report(context: Context, record: Any) -> ReportResult:
    """Return what `get` displays instead of a value."""
    key = quote(record.key) if context.settings.key_format == "text" else context.key_text(record.key)
    blocks: list[StyledLine | TableResult] = [
        StyledLine(warning(context, record.key, len(record.siblings)), "warn"),
        sibling_table(record),
        StyledLine(f"resolve {key} --pick N | --value V | --merge NAME"),
    ]
    return ReportResult(blocks=blocks, document=sibling_document(context, record), exit_code=UNRESOLVED)


def sibling_document(context: Context, record: Any) -> dict[str, Any]:
    siblings = [
        {"value": json_bytes(one.value), "written": iso_time(one.version.wall), "version": str(one.version)}
        | ({"expires": iso_time(wall_ms(one.expires))} if one.expires is not None else {})
        for one in record.siblings
    ]
    return {"key": context.json_key(record.key), "version": str(record.version), "siblings": siblings}
