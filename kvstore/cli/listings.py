"""The one rule for the length of a listing: a default limit applies only on a terminal.

A program would not notice that rows are missing, so a pipe or a file gets all of them unless an option sets a limit.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from kvstore.cli.context import Context
from kvstore.cli.execute import FAILED
from kvstore.cli.global_options import NO_LIMIT
from kvstore.cli.parameters import ArgumentType, Option
from kvstore.cli.registry import Parsed
from kvstore.cli.results import TableResult

TERMINAL_ROWS = 100


def limit_option(what: str, name: str = "limit", default: int = TERMINAL_ROWS) -> Option:
    help_text = f"maximum number of {what} (default: {default:,} on a terminal, else all)"
    return Option(name, kind=ArgumentType.LIMIT, help=help_text)


def default_limit(context: Context, on_terminal: int) -> int | None:
    """Return the largest number of rows if no option sets it; None for all."""
    return on_terminal if context.terminal.stdout_is_terminal else None


def row_limit(context: Context, parsed: Parsed) -> int | None:
    """Return the largest number of rows for a command with --limit; None for all."""
    limit = _chosen_limit(context, parsed) or default_limit(context, TERMINAL_ROWS)
    return None if limit == NO_LIMIT else limit


def _chosen_limit(context: Context, parsed: Parsed) -> int | None:
    return parsed.number("limit") or (context.shell.preferences.limit if context.shell is not None else None)


def limited_rows(
    context: Context, parsed: Parsed, rows: Iterator[tuple[Any, ...]], table: TableResult
) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of a table up to the `row_limit`, and report if there are more."""
    yield from islice(rows, row_limit(context, parsed))
    if next(rows, None) is not None:
        report_cut(context, parsed, table)


def report_cut(context: Context, parsed: Parsed, table: TableResult, advice: str = "") -> None:
    """Say that the `row_limit` has left rows out. A script on a terminal must not take the default for all rows."""
    limit = row_limit(context, parsed)
    context.defer_note(f"there are more than {limit:,} {table.many}; --limit all shows all{advice}")

    is_at_prompt = context.shell is not None and context.shell.is_interactive
    if not (is_at_prompt or _chosen_limit(context, parsed)):
        table.exit_code = table.exit_code or FAILED
