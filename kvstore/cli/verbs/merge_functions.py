"""kvstore merge: lists the merge functions of this machine and checks them as a node does."""

from typing import Any

from kvstore.cli.context import Context
from kvstore.cli.registry import Argument, ArgumentType, CliCommand, Example, Option, Parsed
from kvstore.cli.results import CliResult, Column, ReportResult, StyledLine, TableResult

BROKEN = 1
COLUMNS = (Column("function"), Column("form"), Column("from"), Column("reference", is_optional=True), Column("problem"))


def list_all(context: Context, parsed: Parsed) -> CliResult:
    from kvstore.server.merge_functions import find_all

    rows = [
        (None, None, each.origin, each.reference, each.error)
        if each.function is None
        else (str(each.function), each.function.form.value, each.origin, each.reference, None)
        for each in find_all(_configured(parsed))
    ]
    return TableResult(columns=COLUMNS, rows=rows, one="function", many="functions")


def check(context: Context, parsed: Parsed) -> CliResult:
    from kvstore.server.merge_functions import find_by_name, run_trials

    found = find_by_name(str(parsed.word("name")), _configured(parsed))
    context.note(f"testing {found.function} with its samples and similar values ...")
    trial = run_trials(found.reference)
    tried = f"{trial.merges:,} merges" + (f", {trial.refused:,} of them refused" if trial.refused else "")
    document: dict[str, Any] = {
        "function": str(found.function),
        "reference": found.reference,
        "from": found.origin,
        "lawful": trial.broken is None,
        "merges": trial.merges,
        "refused": trial.refused,
    }
    if trial.broken is None:
        laws = "commutative, associative, idempotent, deterministic and bounded"
        return ReportResult(
            blocks=[StyledLine(f"OK  {found.function} is {laws} in all tests: {tried}", "good")], document=document
        )
    shown = trial.broken.shown
    width = max(map(len, shown), default=0)
    lines = [StyledLine(f"    {name.ljust(width)}  {text}") for name, text in shown.items()]
    document |= {"law": trial.broken.law, "counterexample": shown}
    message = StyledLine(f"a node would reject {found.function}: {trial.broken.law}", "bad")
    return ReportResult(blocks=[message, *lines], document=document, exit_code=BROKEN)


def _configured(parsed: Parsed) -> tuple[str, ...]:
    """Return the functions that a node's configuration names. Raises ConfigError."""
    from kvstore.server.config_file import read_config

    file = parsed.text("config")
    return () if file is None else read_config(file).merge.functions


_CONFIG = Option(
    "config", kind=ArgumentType.FILE, metavar="FILE", help="also include the functions of this node configuration"
)
_ADVICE = {"ConfigError": "kvstore merge list shows all merge functions, and errors of those that cannot be used"}

COMMANDS = (
    CliCommand(
        ("merge", "list"),
        "list the merge functions installed on this machine",
        list_all,
        section="keyspaces",
        options=(_CONFIG,),
        about=(
            "In a keyspace created with --conflicts merge:NAME@VERSION, reads return the result of this function\n"
            "for values that were written concurrently. Every node needs the function: either as an entry point\n"
            "kvstore.merge_functions of an installed package, or as MODULE:NAME in merge.functions of its\n"
            "configuration."
        ),
    ),
    CliCommand(
        ("merge", "check"),
        "test a merge function as a node does before using it",
        check,
        section="keyspaces",
        advice=_ADVICE,
        arguments=(Argument("name", metavar="NAME", help="NAME, NAME@VERSION or MODULE:NAME"),),
        options=(_CONFIG,),
        examples=(Example("merge check json-union"), Example("merge check shop.merging:cart")),
        about=(
            "The function must be commutative, associative, idempotent, deterministic and bounded. It is tested\n"
            "with its own samples and similar values.\n"
            "Exit code 0: all tests passed; 1: a test failed, and the smallest counterexample found is printed."
        ),
    ),
)
