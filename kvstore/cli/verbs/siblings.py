"""The verbs siblings and resolve: show the concurrent values of a key and replace them by one."""

from typing import Any

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.registry import Argument, ArgumentType, CliCommand, Example, Option, Parsed
from kvstore.cli.results import CliResult, DoneResult, ReportResult
from kvstore.cli.sibling_output import sibling_document, sibling_table
from kvstore.cli.verbs.data import write_result
from kvstore.core.errors import NotFound


def show(context: Context, parsed: Parsed) -> CliResult:
    record = _read_existing(context, parsed)
    context.add_recent_key(record.key)
    return ReportResult(blocks=[sibling_table(record)], document=sibling_document(context, record))


def _read_existing(context: Context, parsed: Parsed) -> Any:
    """Return the record of an existing key. Raises NotFound."""
    key = context.key(parsed.word("key"))
    record = context.db.read(key)
    if not record.exists:
        raise NotFound(f"there is no key {context.key_text(key)}", key=key)
    return record


def resolve(context: Context, parsed: Parsed) -> CliResult:
    pick, value, function = parsed.number("pick"), parsed.words("value"), parsed.text("merge")
    if pick is None and not value and function is None:
        raise CommandRefused(
            "resolve needs --pick, --value or --merge",
            "--pick N selects one of siblings KEY, --value V sets another value, --merge NAME merges all siblings",
        )
    given = context.value(value[0]) if value else b""
    record = _read_existing(context, parsed)
    if pick is not None:
        if not 1 <= pick <= len(record.siblings):
            raise CommandRefused(
                f"there is no sibling {pick}: {context.key_text(record.key)} has {len(record.siblings)}"
            )
        given = record.siblings[pick - 1].value
    elif function is not None:
        given = _merge(function, [one.value for one in record.siblings])
    written = context.db.write(record.key, given, context=record)
    result = write_result(context, record.key, written)
    shown = context.value_text(given)
    return DoneResult(message=f"OK  {shown}", facts=result.facts, raw=result.raw, response_info=result.response_info)


def _merge(name: str, values: list[bytes]) -> bytes:
    """Return the result of a merge function for siblings. Raises ConfigError, CommandRefused."""
    from kvstore.core.merge_functions.merger import STEPS_MAX, Failed, Steps, merged_all
    from kvstore.server.merge_functions import find_by_name

    function = find_by_name(name).function
    assert function is not None, "named() returns usable functions"
    try:
        return merged_all(function, Steps(STEPS_MAX), values)
    except Failed as error:
        raise CommandRefused(
            f"{function} cannot merge the siblings: {error}", "resolve KEY --pick N | --value V"
        ) from error


COMMANDS = (
    CliCommand(
        ("siblings",),
        "list the concurrent values of a key",
        show,
        section="data",
        arguments=(Argument("key", ArgumentType.KEY),),
        examples=(Example("siblings cart:42"), Example("siblings cart:42 -o json | jq .siblings[0].value")),
        about=(
            "In leaderless and multileader keyspaces, concurrent writes to a key create siblings, so that no value\n"
            "is lost. With -o json each sibling has its version, and the key has a version that covers all of\n"
            "them: a put with this version as --context replaces all siblings."
        ),
    ),
    CliCommand(
        ("resolve",),
        "replace all siblings of a key by one value",
        resolve,
        section="data",
        writes=True,
        arguments=(Argument("key", ArgumentType.KEY),),
        options=(
            Option(
                "pick", kind=ArgumentType.NUMBER, group="which", help="the sibling with this number in `siblings KEY`"
            ),
            Option("value", kind=ArgumentType.VALUE, metavar="V|-|@FILE", group="which", help="a new value"),
            Option("merge", metavar="NAME", group="which", help="the result of this merge function (see merge list)"),
        ),
        examples=(
            Example("resolve cart:42 --pick 2"),
            Example("resolve cart:42 --merge json-union"),
            Example('resolve cart:42 --value \'{"milk": 1, "tea": 2}\''),
        ),
        about="A value that is written concurrently is not replaced: it is kept as a sibling.",
    ),
)
