"""Completion for the shell, and for the command line in bash, zsh and fish.

The shell of kvstore calls `candidates`. The command line calls `print_completions`, which builds on click. It has its
own scripts, because keys may contain any character: in click's, bash ends a word at a colon, and fish at a comma.
"""

import os
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import click
import msgspec
from click.shell_completion import (
    BashComplete,
    CompletionItem,
    FishComplete,
    ShellComplete,
    ZshComplete,
    split_arg_string,
)

from kvstore.cli.help import TOPICS
from kvstore.cli.lexer import ENCODING, ERRORS, PartialLine, Word, parse_partial, quote
from kvstore.cli.parameters import Argument, ArgumentType, Option
from kvstore.cli.registry import Availability, CliCommand, Registry
from kvstore.core.errors import KvError

FILES_MAX = 200
COMPLETED_KEYS_MAX = 100
_JOB_KEY = re.compile(rb"(.+)/(?:due/[0-9a-f]{16}/[0-9a-f]+/\d+/[a-z]+|dead(?:-notes)?/[0-9a-f]+)", re.DOTALL)
"""Matches the keys of a queue (`layers/queues/layout.py`), with its name."""


def _none() -> Iterable[str]:
    return ()


class NameSources(msgspec.Struct, frozen=True):
    """Sources of names. Each call must be quick and returns nothing if the names are not available."""

    keyspaces: Callable[[], Iterable[str]] = _none
    nodes: Callable[[], Iterable[str]] = _none
    clusters: Callable[[], Iterable[str]] = _none
    users: Callable[[], Iterable[str]] = _none
    roles: Callable[[], Iterable[str]] = _none
    keys: Callable[[bytes], Iterable[bytes]] = lambda begun: ()
    """Returns keys that begin with these bytes."""
    commands: Callable[[], Iterable[str]] = _none

    def queues(self, begun: bytes) -> Iterable[bytes]:
        """Return the queues that have a job among the keys that `keys` returns."""
        jobs = map(_JOB_KEY.fullmatch, self.keys(begun))
        return dict.fromkeys(job[1] for job in jobs if job)

    def of(self, part: Argument | Option, begun: str = "") -> Iterator[tuple[str, str]]:
        """Yield (text to insert, description) for an argument or option."""
        if part.choices:
            yield from ((choice, "") for choice in part.choices)
        match part.kind:
            case ArgumentType.KEYSPACE:
                yield from ((name, "keyspace") for name in self.keyspaces())
            case ArgumentType.NODE:
                yield from ((name, "node") for name in self.nodes())
            case ArgumentType.USER:
                yield from ((name, "user") for name in self.users())
            case ArgumentType.ROLE:
                yield from ((name, "role") for name in self.roles())
            case ArgumentType.CLUSTER | ArgumentType.ADDRESS:
                yield from ((name, "local cluster") for name in self.clusters())
                if part.kind is ArgumentType.ADDRESS and begun.startswith((".", "/", "~")):
                    yield from files(begun, folders_only=True)
            case ArgumentType.KEY:
                yield from ((quote(key), "key") for key in self.keys(begun.encode(ENCODING, ERRORS)))
            case ArgumentType.QUEUE:
                yield from ((quote(name), "queue") for name in self.queues(begun.encode(ENCODING, ERRORS)))
            case ArgumentType.COMMAND:
                yield from ((name, "") for name in self.commands())
            case ArgumentType.FILE | ArgumentType.FOLDER:
                yield from files(begun, folders_only=part.kind is ArgumentType.FOLDER)
            case ArgumentType.VALUE if begun.startswith("@"):
                yield from (("@" + name, what) for name, what in files(begun[1:]))


def files(begun: str, folders_only: bool = False) -> Iterator[tuple[str, str]]:
    """Yield the files whose path begins with this text; folders end with a slash."""
    folder, _, name = begun.rpartition("/")
    shown = f"{folder}/" if "/" in begun else ""
    try:
        with os.scandir(os.path.expanduser(shown) or ".") as entries:
            found = sorted((entry.name, entry.is_dir()) for entry in entries if entry.name.startswith(name))
    except OSError:
        return
    for entry, is_folder in found[:FILES_MAX]:
        if (is_folder or not folders_only) and (not entry.startswith(".") or name.startswith(".")):
            yield shown + entry + ("/" if is_folder else ""), "folder" if is_folder else "file"


class CompletionCandidate(msgspec.Struct, frozen=True):
    """A completion: replaces the text from `start` on with `text`; `about` describes it."""

    text: str
    start: int
    about: str = ""


def candidates(registry: Registry, text: str, names: NameSources) -> list[CompletionCandidate]:
    """Return the completions of a partly typed line of the shell."""
    now = parse_partial(text)
    if now.piped:
        return []
    words = now.words[1:] if now.words and now.words[0].isdecimal() else now.words  # `3 get a` repeats
    offers = _suggestions(registry, words, now, names)
    begun = text[now.start :]
    found = {text: about for text, about in offers if _matches(text, begun, now)}
    return [CompletionCandidate(text, now.start, about) for text, about in found.items()]


def _matches(offer: str, begun: str, now: PartialLine) -> bool:
    if now.quote:  # a word begun with either kind of quote may be completed by the form that `quote` returns
        return offer.removeprefix('"').startswith(now.unfinished_word)
    return offer.lower().startswith(begun.lower())


def _suggestions(
    registry: Registry, words: list[Word], now: PartialLine, names: NameSources
) -> Iterator[tuple[str, str]]:
    if not words:
        yield from _verbs(registry)
        return

    command, used = registry.find(words, Availability.SHELL)
    if command is None:
        if len(words) == 1:
            members = registry.groups(Availability.SHELL).get(words[0].lower(), [])
            yield from ((member.path[1], member.summary) for member in members)
        return

    rest = words[used:]
    if rest and (option := option_awaiting_value(command, registry, rest)) is not None:
        yield from names.of(option, now.unfinished_word)
    elif now.unfinished_word.startswith("-") and not now.quote:
        yield from _options(command, registry, rest)
    else:
        argument = argument_at(command, registry, rest)
        if command.name in NESTED_COMMANDS and rest:
            yield from _suggestions(registry, NESTED_COMMANDS[command.name](rest), now, names)
        elif argument is not None:
            yield from names.of(argument, now.unfinished_word)
        elif not now.unfinished_word:
            yield from _options(command, registry, rest, own_only=True)


NESTED_COMMANDS: dict[str, Callable[[list[Word]], list[Word]]] = {
    "\\watch": lambda words: words[1:],
    "\\demo": lambda words: [Word("local"), *words],
}
"""Backslash commands that take another command as argument; returns the words of that command."""


def _verbs(registry: Registry) -> Iterator[tuple[str, str]]:
    groups = registry.groups(Availability.SHELL)
    seen: set[str] = set()
    for command in registry.at(Availability.SHELL):
        head = command.path[0]
        if head not in seen:
            seen.add(head)
            members = groups.get(head) if len(command.path) > 1 else None
            yield head, " | ".join(member.path[1] for member in members) if members else command.summary


def option_awaiting_value(command: CliCommand, registry: Registry, words: list[Word]) -> Option | None:
    """Return the option that expects the next word as its value, if the last word is such an option."""
    last = words[-1]
    found = (option for option in registry.options_of(command) if last in option.flags and not last.quoted)
    return next((option for option in found if option.takes_value), None)


def argument_at(command: CliCommand, registry: Registry, words: list[Word]) -> Argument | None:
    """Return the argument that the next positional word belongs to."""
    positional = 0
    skip = False
    for at, word in enumerate(words):
        if skip:
            skip = False
        elif word.startswith("-") and len(word) > 1 and not word.quoted:
            skip = option_awaiting_value(command, registry, words[: at + 1]) is not None
        else:
            positional += 1
    if positional < len(command.arguments):
        return command.arguments[positional]
    return command.arguments[-1] if command.arguments and command.arguments[-1].many else None


def _options(
    command: CliCommand, registry: Registry, words: list[Word], own_only: bool = False
) -> Iterator[tuple[str, str]]:
    given = {option.name for option in registry.options_of(command) if set(option.flags) & set(words)}
    groups = {option.group for option in command.options if option.name in given and option.group}
    for option in command.options if own_only else registry.options_of(command):
        if option.name in ("cluster", "user", "password_file"):
            continue  # the shell has one connection; \\c and \\login replace it
        if option.name not in given and option.group not in groups:
            yield option.long, option.help


def command_names(registry: Registry, where: Availability) -> list[str]:
    """Return all names that `help` accepts: commands, groups and topics."""
    heads = [command.path[0] for command in registry.at(where)]
    return list(dict.fromkeys([*heads, *TOPICS]))


Source = Callable[[Mapping[str, Any]], NameSources]
"""Returns the names for completion in bash, zsh and fish, given the global options typed so far."""


def words_for(part: Argument | Option, names: NameSources, begun: str) -> list[str]:
    """Return the completions of an argument or option. Keys are not quoted, which is up to the shell."""
    if part.kind in (ArgumentType.KEY, ArgumentType.QUEUE):
        source = names.keys if part.kind is ArgumentType.KEY else names.queues
        keys = (key.decode(ENCODING, ERRORS) for key in source(begun.encode(ENCODING, ERRORS)))
        return [key for key in keys if key.isprintable()]
    return [text for text, _ in names.of(part, begun) if text.startswith(begun)]


# ── bash, zsh and fish ────────────────────────────────────────────────────────────────────────────────────────────────

PROGRAM = "kvstore"
COMPLETE_VARIABLE = "_KVSTORE_COMPLETE"
"""Set by the scripts when they request completions."""

_SPECIAL = {"": re.compile(r"([^\w%+,./:=@^-])"), '"': re.compile(r'(["$`\\])'), "'": re.compile("(?!)")}
"""Characters that need a backslash in bash, by the quotation mark before them."""


class _WholeWords(ShellComplete):
    """Completes `--keyspace=ca` to `--keyspace=carts`. click returns only `carts`."""

    def get_completions(self, args: list[str], incomplete: str) -> list[CompletionItem[str]]:
        found = super().get_completions(args, incomplete)
        option, equals, _ = incomplete.partition("=")
        if equals and option.startswith("--"):
            for item in found:
                item.value = f"{option}={item.value}"
        return found


class _Bash(_WholeWords, BashComplete):
    source_template = """\
%(complete_func)s() {
    local type value
    COMPREPLY=()
    while IFS=, read -r type value; do
        case $type in
            dir) compopt -o dirnames ;;
            file) compopt -o default ;;
            plain) COMPREPLY+=("$value") ;;
        esac
    done < <(COMP_WORDS="${COMP_LINE:0:COMP_POINT}" COMP_BREAKS="$COMP_WORDBREAKS" \\
        %(complete_var)s=bash_complete "$1" 2>/dev/null)
}
complete -o nosort -F %(complete_func)s %(prog_name)s
"""

    def get_completion_args(self) -> tuple[list[str], str]:
        # one more letter at the cursor belongs to the last word, or is a new word
        words = split_arg_string(os.environ["COMP_WORDS"] + "x")
        return words[1:-1], words[-1][:-1]

    def format_completion(self, item: CompletionItem[str]) -> str:
        """Return what bash inserts: the rest of the word after the last character that ends a word, with escapes."""
        quote = _open_quote(os.environ["COMP_WORDS"])
        _, begun = self.get_completion_args()
        value = item.value
        if not quote and value.startswith(begun):
            breaks = [at for at, letter in enumerate(begun) if letter in os.environ.get("COMP_BREAKS", "")]
            if breaks:
                value = value[breaks[-1] + (begun[breaks[-1]] != "@") :]  # an @ is part of the word
        escaped = _SPECIAL[quote].sub(r"\\\1", value)
        return f"{item.type},{escaped}"


def _open_quote(line: str) -> str:
    """Return the quotation mark that is not closed; empty if there is none."""
    lexer = shlex.shlex(line, posix=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    with suppress(ValueError):
        for _ in lexer:
            pass
        return ""
    state: str = lexer.state  # type: ignore[attr-defined]  # missing in the stubs
    return state if state in ('"', "'") else ""


class _Zsh(_WholeWords, ZshComplete):
    pass


class _Fish(_WholeWords, FishComplete):
    source_template = """\
function %(complete_func)s
    for line in (%(complete_var)s=fish_complete COMP_WORDS=(commandline -cp) COMP_CWORD=(commandline -t) \\
            %(prog_name)s 2>/dev/null)
        set -l parts (string split -m 1 "," -- $line)
        switch $parts[1]
            case dir
                __fish_complete_directories $parts[2]
            case file
                __fish_complete_path $parts[2]
            case plain
                echo $parts[2]
        end
    end
end
complete --no-files --command %(prog_name)s --arguments "(%(complete_func)s)"
"""


_SHELLS: dict[str, type[ShellComplete]] = {"bash": _Bash, "zsh": _Zsh, "fish": _Fish}


def completion_script(shell: str, command: click.Command) -> str:
    return _SHELLS[shell](command, {}, PROGRAM, COMPLETE_VARIABLE).source()


def print_completions(request: str, command: click.Command) -> None:
    """Print the completions that a script requests, for example with `bash_complete`.

    A failure prints nothing, because the terminal shows the line that is being typed.
    """
    shell = request.partition("_")[0]
    with suppress(click.ClickException, KvError, OSError, ValueError, LookupError):
        click.echo(_SHELLS[shell](command, {}, PROGRAM, COMPLETE_VARIABLE).complete())
