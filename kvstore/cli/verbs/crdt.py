"""CRDTs: one verb for each type, which shows or updates the value."""

from collections.abc import Callable
from typing import Any

from msgspec import json

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.lexer import Word
from kvstore.cli.parameters import Argument, ArgumentType, Option
from kvstore.cli.registry import CliCommand, Example, Parsed
from kvstore.cli.results import CliResult, DoneResult, ReportResult, StyledLine
from kvstore.core.errors import KvError, NotFound
from kvstore.crdt.state import to_json_value
from kvstore.crdt.updates import Type

UPDATES = {
    Type.COUNTER: ("add", "subtract"),
    Type.SET: ("add", "remove"),
    Type.MAP: ("remove",),
    Type.REGISTER: ("assign",),
    Type.FLAG: ("enable", "disable"),
}
"""The updates of each type, named as the methods of its handle. `subtract` exists because -1 looks like an option."""
REGISTER_TYPES = {
    "newest": Type.REGISTER,
    "all": Type.MULTI_REGISTER,
    "largest": Type.MAXIMUM,
    "smallest": Type.MINIMUM,
}
"""Values of --keep: which of the values assigned to a register it keeps."""


def make_verb(kind: Type) -> Callable[[Context, Parsed], CliResult]:
    """Return the function that implements the verb of a type."""

    def run(context: Context, parsed: Parsed) -> CliResult:
        chosen = REGISTER_TYPES[parsed.text("keep") or "newest"] if kind == Type.REGISTER else kind
        key = context.key(parsed.word("key"))
        does = parsed.text("does")
        context.creates_database = does is not None
        handle = _handle(context, chosen, key, [str(name) for name in parsed.words("field")])
        if does is None:
            return value_report(context, key, handle.value())
        values = parsed.words("values") if kind != Type.FLAG else ()
        return _update(context, chosen, key, handle, does, values)

    return run


def _handle(context: Context, kind: Type, key: bytes, path: list[str]) -> Any:
    """Return `db.set(key)`, or `db.map(key)["a"]["b"].set("c")` for a path."""
    container: Any = context.db
    field: Any = key
    for name in path:
        container = container.map(field)
        field = name
    return getattr(container, kind.name.lower())(field)


def value_report(context: Context, key: bytes, value: Any) -> CliResult:
    """Return a result with the value of a key. Raises NotFound for None."""
    context.add_recent_key(key)
    if value is None:
        raise NotFound(f"{context.key_text(key)} has no value", key=key)
    document = {"key": context.json_key(key), "value": to_json_value(value)}
    return ReportResult(blocks=[StyledLine(line) for line in _lines(value)], document=document)


def _lines(value: Any) -> list[str]:
    """Return the elements of a value, one per line; other values take one line."""
    shown = to_json_value(value)
    each = shown if isinstance(shown, list) else [shown]
    return [one if isinstance(one, str) else json.encode(one).decode() for one in each]


def _update(context: Context, kind: Type, key: bytes, handle: Any, does: str, words: tuple[Word, ...]) -> CliResult:
    if kind == Type.COUNTER and not words:
        words = (Word("1"),)
    if not words and kind != Type.FLAG:
        raise CommandRefused(f"{does} needs a value")
    if does == "assign" and len(words) > 1:
        raise CommandRefused("assign takes one value", "put a value with spaces in quotes")

    arguments = [_argument(context, kind, word) for word in words]
    if kind == Type.COUNTER:
        amount = sum(arguments)
        arguments = [-amount if does == "subtract" else amount]
        does = "add"
    # A removal returns whether it found anything. Other updates return a version.
    done = getattr(handle, does)(*arguments)
    if done is False:
        raise NotFound(f"{context.key_text(key)} contains none of these elements; nothing was written", key=key)

    facts: dict[str, Any] = {"key": context.json_key(key)} | ({} if done is True else {"version": str(done)})
    try:
        value = handle.value()
    except KvError:  # the update is written; only its new value cannot be shown
        return DoneResult(message="OK", facts=facts)
    text = " ".join(_lines(value))
    return DoneResult(message=f"OK  {text}", facts=facts | {"value": to_json_value(value)}, raw=text)


def _argument(context: Context, kind: Type, word: Word) -> Any:
    match kind:
        case Type.COUNTER:
            return number_in(word, int)
        case Type.MAXIMUM | Type.MINIMUM:
            return number_in(word, int if str(word).lstrip("+-").isdecimal() else float)
        case Type.MAP:
            return str(word)
    data = context.value(word)
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def number_in(word: Word, kind: type[int] | type[float]) -> float:
    """Convert a word to a number. Raises CommandRefused."""
    try:
        return kind(str(word))
    except ValueError:
        raise CommandRefused(f"{str(word)!r} is not a {'whole ' if kind is int else ''}number") from None


def _command(
    kind: Type, summary: str, *examples: Example, values: str = "", about: str = "", options: tuple[Option, ...] = ()
) -> CliCommand:
    choices = UPDATES[kind]
    words = f"{' or '.join(choices)}; if omitted, the value is shown"
    does = Argument("does", ArgumentType.CHOICE, "VERB", choices=choices, required=False, help=words)
    given = Argument("values", ArgumentType.VALUE, values, many=True, required=False)
    field = Option("field", metavar="NAME", many=True, help="use this field of a map; repeat it for nested maps")
    return CliCommand(
        (kind.word,),
        summary,
        make_verb(kind),
        section="data",
        writes=True,
        creates_database=True,
        arguments=(Argument("key", ArgumentType.KEY), does, *([given] if values else [])),
        options=(*options, field),
        examples=examples,
        about=about + ABOUT,
        advice={"OutcomeUnknown": "try again only if the write did not happen"},
    )


ABOUT = (
    "Available in every keyspace with a leader, and in the others if created with --conflicts crdt. There,\n"
    "concurrent updates are merged: none is lost, and a key never has siblings."
)

COMMANDS = (
    _command(
        Type.COUNTER,
        "show a counter, or add to it",
        Example("counter visits add 3"),
        Example("counter visits subtract 1"),
        Example("counter visits"),
        Example("counter user:1 add --field visits", "adds 1 to a field of a map"),
        values="N",
    ),
    _command(
        Type.SET,
        "show a set, or add and remove elements",
        Example("set cart:42 add milk tea"),
        Example("set cart:42 remove tea"),
        values="ELEMENT",
        about="If an element is added and removed concurrently, the add wins.\n",
    ),
    _command(
        Type.MAP,
        "show a map of counters, sets and other such values, or remove fields",
        Example("map user:1"),
        Example("map user:1 remove tags"),
        values="NAME",
        about="Fields are created by the verbs of their types with --field.\n",
    ),
    _command(
        Type.REGISTER,
        "show a register, or assign its value",
        Example("register motd assign hello"),
        Example("register highscore assign 9000 --keep largest"),
        values="V",
        options=(
            Option(
                "keep",
                kind=ArgumentType.CHOICE,
                choices=tuple(REGISTER_TYPES),
                help="which of the assigned values the register keeps (default newest)",
            ),
        ),
    ),
    _command(Type.FLAG, "show a flag, or enable or disable it", Example("flag dark-mode enable")),
)
