"""The table of commands.

A command is written once, against `call.keys`. It then runs directly, in MULTI and in scripts:

    @command("STRLEN", Flag.READ)
    async def strlen(call: Call, key: bytes) -> Reply:
        row = await call.keys.read(key)
        return 0 if row is None else len(string_of(row.value))

Its parameters define how many arguments it takes. A command that uses `call.keys` more than once, and must be atomic,
has `Flag.TRANSACTION`. It may be run again after a conflict, so it has no other effects.
"""

import enum
import re
from asyncio import Future
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from inspect import Parameter, signature
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvstore.data_model.edits import parse_integer
from kvstore.gateway.redis.replies import NOT_AN_INTEGER, RedisError, Reply, shown

if TYPE_CHECKING:
    from kvstore.gateway.redis.keys import Database, Keys
    from kvstore.gateway.redis.session import Session


class Flag(enum.Flag):
    """Properties of a command."""

    NONE = 0
    READ = enum.auto()
    WRITE = enum.auto()
    TRANSACTION = enum.auto()
    """It gets a transaction of its own, unless it is part of a larger one."""
    MANY_KEYS = enum.auto()
    """It gets that transaction only if it names several keys."""
    ALONE = enum.auto()
    """It does not run together with other commands of its pipeline, as if it named no keys."""
    NOT_NESTED = enum.auto()
    """It is refused in MULTI and in scripts."""
    NOT_QUEUED = enum.auto()
    """It is executed at once after MULTI, too, and refused in scripts."""
    BEFORE_LOGIN = enum.auto()
    WHILE_SUBSCRIBED = enum.auto()
    """It is allowed on a RESP2 connection that has subscriptions."""


NO_KEYS: Final = slice(0, 0)
FIRST_KEY: Final = slice(1, 2)
ALL_KEYS: Final = slice(1, None)


class Call(NamedTuple):
    """The context in which a command runs."""

    session: "Session"
    keys: "Keys"


Handler = Callable[..., Awaitable[Reply]]


class Shortcut(NamedTuple):
    """Runs the usual form of a frequent command without a task."""

    start: Callable[["Database", list[bytes]], Future[Any] | None]
    """Gets the words, and returns None if the command has to run as usual."""
    finish: Callable[["Database", list[bytes], Any], Reply]
    """Gets the words and the result of the future."""


@dataclass(slots=True)
class Command:
    """An entry of the table."""

    name: str
    """In lower case; a subcommand as `client|id`."""
    run: Handler
    flags: Flag
    keys: slice
    """The words that are keys. Word 0 is the name."""
    words_min: int
    words_max: float
    shortcut: Shortcut | None = None
    name_words: int = field(init=False)
    is_alone: bool = field(init=False)
    """Whether it has no keys or `Flag.ALONE`. Flags are too slow to be tested for each command."""
    writes: bool = field(init=False)
    uses_data: bool = field(init=False)
    is_script: bool = field(init=False)
    may_nest: bool = field(init=False)

    def __post_init__(self) -> None:
        self.name_words = 1 + self.name.count("|")
        self.is_alone = Flag.ALONE in self.flags or self.keys == NO_KEYS
        self.writes = Flag.WRITE in self.flags
        self.uses_data = self.writes or Flag.READ in self.flags or self.keys != NO_KEYS
        self.is_script = self.name.startswith("eval")
        self.may_nest = not self.flags & (Flag.NOT_NESTED | Flag.NOT_QUEUED)


COMMANDS: Final[dict[bytes, Command]] = {}
"""By name in upper case. Importing the package `commands` fills it."""
CONTAINERS: Final[set[bytes]] = set()
"""The commands that have subcommands."""

_LIST_OR_SORTED_SET: Final = re.compile(
    rb"B?([LR](PUSHX?|POP)|RPOPLPUSH|LMOVE|LMPOP|Z[A-Z]+)|L(INDEX|INSERT|LEN|POS|RANGE|REM|SET|TRIM)"
)
_SEE_REFERENCE: Final = "See docs/reference/redis.md for those of kvstore."
_WITHOUT_LISTS: Final = (
    "kvstore has no lists or sorted sets. For jobs, use a queue (docs/guides/queues.md), on which Celery and Django's "
    "tasks also run (docs/guides/tasks.md). For items in order, use an index (docs/guides/documents.md)."
)


def command[H: Handler](
    name: str, flags: Flag = Flag.NONE, keys: slice | None = None, shortcut: Shortcut | None = None
) -> Callable[[H], H]:
    """Add a function to the table. `keys` defaults to the first argument if the command reads or writes."""
    if keys is None:
        keys = FIRST_KEY if flags & (Flag.READ | Flag.WRITE) else NO_KEYS

    def add(handler: H) -> H:
        _, *parameters = signature(handler).parameters.values()
        named = [each for each in parameters if each.kind is not Parameter.VAR_POSITIONAL]
        container, *subcommand = name.encode().split(b"|")
        words_min = 1 + len(subcommand) + sum(each.default is Parameter.empty for each in named)
        words_max = 1 + len(subcommand) + len(named) if named == parameters else float("inf")
        COMMANDS[name.encode()] = Command(name.lower(), handler, flags, keys, words_min, words_max, shortcut)
        if subcommand:
            CONTAINERS.add(container)
        return handler

    return add


def find_command(words: list[bytes]) -> Command:
    """Return the command that the words call. Raises RedisError if there is none, or if their number is wrong."""
    name = words[0].upper()
    if name in CONTAINERS and len(words) > 1:
        found = COMMANDS.get(name + b"|" + words[1].upper())
        if found is None:
            raise RedisError(f"ERR unknown subcommand '{shown(words[1])}'. {_SEE_REFERENCE}")
    elif (found := COMMANDS.get(name)) is None or (found.name_words > 1):
        if name in CONTAINERS:
            raise arity_error(shown(name).lower())
        advice = _WITHOUT_LISTS if _LIST_OR_SORTED_SET.fullmatch(name) else _SEE_REFERENCE
        raise RedisError(f"ERR unknown command '{shown(words[0])}'. {advice}")
    if not found.words_min <= len(words) <= found.words_max:
        raise arity_error(found.name)
    return found


def arity_error(name: str) -> RedisError:
    return RedisError(f"ERR wrong number of arguments for '{name}' command")


def integer_of(word: bytes, error: str = NOT_AN_INTEGER) -> int:
    """Return an argument as a 64-bit integer. Raises RedisError."""
    number = parse_integer(word)
    if number is None:
        raise RedisError(error)
    return number
