r"""The commands of the shell that begin with a backslash, and `use`."""

import shlex
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from kvstore.cli import help as help_module
from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.execute import INTERRUPTED
from kvstore.cli.formats import OUTPUTS
from kvstore.cli.global_options import ACKS, CONSISTENCIES, NO_LIMIT, QUORUMS, flag_from, limit_from
from kvstore.cli.lexer import ENCODING, ERRORS, Word, split
from kvstore.cli.listings import TERMINAL_ROWS
from kvstore.cli.parameters import Argument, ArgumentType
from kvstore.cli.registry import Availability, CliCommand, Example, Parsed
from kvstore.cli.results import CliResult, Column, ReportResult, StyledLine, TableResult, TextResult
from kvstore.cli.shell.interpreter import Shell
from kvstore.cli.shell.scripts import run_file
from kvstore.cli.verbs.users import whoami
from kvstore.core.errors import NotConnected
from kvstore.core.text_format import seconds_from
from kvstore.system.files import private_opener

CLEAR_SCREEN = "\x1b[H\x1b[2J"
KEYSPACE_DEFAULT = "default"


def shell_of(context: Context) -> Shell:
    assert isinstance(context.shell, Shell), "the command line has no backslash commands"
    return context.shell


def _new_switch_state(parsed: Parsed, now: bool) -> bool:
    """Return the new state of a switch: on, off, or without an argument the opposite of the current one."""
    word = parsed.text("state")
    try:
        return (not now) if word is None else flag_from(word)
    except ValueError as error:
        raise CommandRefused(f"{word} is neither on nor off") from error


def overview(context: Context, parsed: Parsed) -> CliResult:
    text = help_module.overview(context.registry, Availability.SHELL, context.terminal.paint)
    return TextResult(text=context.terminal.fold(text))


def explain(context: Context, parsed: Parsed) -> CliResult:
    words = tuple(str(word) for word in parsed.words("command"))
    text = help_module.help_about(words, context.registry, Availability.SHELL, context.terminal.paint)
    if text is None:
        raise CommandRefused(f"there is no command {' '.join(words)}", "\\? lists all commands")
    return TextResult(text=context.terminal.fold(text))


def connect(context: Context, parsed: Parsed) -> CliResult:
    where = parsed.text("where")
    if where is not None:
        if shell_of(context).transaction is not None:
            raise CommandRefused(
                "cannot change the cluster while a transaction is open", "end it with commit or rollback"
            )
        context.switch_cluster(replace(context.settings.with_given({"cluster": where}), keyspace=None))
    connection = context.connection
    return TextResult(text=f"connected to {connection.cluster_name()} ({connection.address})")


def login(context: Context, parsed: Parsed) -> CliResult:
    if shell_of(context).transaction is not None:
        raise CommandRefused("cannot change the user while a transaction is open", "end it with commit or rollback")
    context.switch_cluster(replace(context.settings, user=str(parsed.word("name")), asks_password=True))
    return whoami(context, parsed)


def use(context: Context, parsed: Parsed) -> CliResult:
    name = str(parsed.word("name"))
    connection = context.connection
    mode = connection.mode_of(name)  # raises UnknownKeyspace
    before = connection.mode_of(connection.keyspace_name(context.settings))

    # Without a keyspace in the settings, commands use that of the URL or the profile. A joined folder implies none.
    unset = replace(context.settings, keyspace=None)
    is_implied = name == KEYSPACE_DEFAULT and connection.keyspace_name(unset) == name and not connection.is_joined
    context.settings = unset if is_implied else replace(context.settings, keyspace=name)

    if mode == before or not context.settings.levels:
        return TextResult(text=f"keyspace {name} ({mode})")
    context.settings = context.settings.without_levels()
    return TextResult(text=f"keyspace {name} ({mode}); consistency levels were reset to its defaults, see \\cl")


READS = (*CONSISTENCIES, *QUORUMS)
WRITES = (*ACKS, "one", "quorum")
LEADERLESS_LEVELS = f"read={'|'.join(QUORUMS)}|N, write={'|'.join(QUORUMS)}|N, sloppy=yes|no"


def levels(context: Context, parsed: Parsed) -> CliResult:
    """Show or set levels: \\cl read=leader write=all; in other modes than leader read=one write=2 sloppy=yes"""
    mode = _mode(context)
    settings = context.settings
    for word in parsed.words("levels"):
        settings = replace(settings, **_level(word, mode))
    context.settings = settings
    if mode != "leader":
        return TextResult(text="  ".join(_leaderless_levels(context)))
    read = settings.consistency or "linearizable (default)"
    write = settings.acks or "setting of the keyspace (default)"
    return TextResult(text=f"read={read}  write={write}")


def _leaderless_levels(context: Context) -> Iterator[str]:
    settings = context.settings
    info = context.db.info()
    own = {"read": info.read_quorum, "write": info.write_level, "sloppy": "yes" if info.sloppy else "no"}
    for name, default in own.items():
        yield f"{name}={getattr(settings, name) or f'{default} (default)'}"


def _mode(context: Context) -> str:
    """Return the mode of the keyspace in use; leader if nothing is connected yet."""
    if not context.is_connected:
        return "leader"
    return context.connection.mode_of(context.connection.keyspace_name(context.settings))


def _level(word: str, mode: str) -> dict[str, Any]:
    """Return the setting that an argument of \\cl changes.

    Raises CommandRefused with the levels that the mode supports.
    """
    name, _, level = word.partition("=")
    chosen = None if level in ("default", "") else level
    if mode != "leader":
        counted = name in ("read", "write") and (chosen is None or level in QUORUMS or level.isdecimal())
        if not counted and not (name == "sloppy" and (chosen is None or level in ("yes", "no"))):
            raise CommandRefused(f"{word} is not valid for a {mode} keyspace", f"use {LEADERLESS_LEVELS}, or =default")
        return {name: chosen}
    allowed = {"read": CONSISTENCIES, "write": ACKS}.get(name)
    if allowed is None or (chosen is not None and level not in allowed):
        raise CommandRefused(f"{word}: use read={'|'.join(CONSISTENCIES)} or write={'|'.join(ACKS)}, or =default")
    return {"consistency" if name == "read" else "acks": chosen}


def output(context: Context, parsed: Parsed) -> CliResult:
    chosen = parsed.text("format")
    if chosen is not None:
        context.settings = replace(context.settings, output=chosen.lower())
    return TextResult(text=f"output {context.output}")


def expanded(context: Context, parsed: Parsed) -> CliResult:
    shell = shell_of(context)
    shell.expanded = _new_switch_state(parsed, shell.expanded)
    return TextResult(text=f"expanded records {'on' if shell.expanded else 'off'}")


def timing(context: Context, parsed: Parsed) -> CliResult:
    shell = shell_of(context)
    shell.timing = _new_switch_state(parsed, shell.timing)
    return TextResult(text=f"timing {'on' if shell.timing else 'off'}")


def watch(context: Context, parsed: Parsed) -> CliResult:
    """Run a command repeatedly until Ctrl-C."""
    first, _, line = str(parsed.word("line")).partition(" ")
    try:
        seconds = seconds_from(first)
    except ValueError as error:
        raise CommandRefused(str(error), "\\watch SECONDS COMMAND, as in: \\watch 2 status") from error
    if not line.strip():
        raise CommandRefused("the command to repeat is missing", "\\watch SECONDS COMMAND, as in: \\watch 2 status")
    return CliResult(exit_code=_repeat(context, seconds, line))


def _repeat(context: Context, seconds: float, line: str) -> int:
    shell = shell_of(context)
    terminal = context.terminal
    code = 0
    try:
        while not shell.has_quit and code != INTERRUPTED and not terminal.is_output_closed:
            if terminal.stdout_is_terminal and terminal.color:
                terminal.write(CLEAR_SCREEN.encode())
            terminal.print_line(
                terminal.paint(f"{time.strftime('%H:%M:%S')}  every {seconds:g} s: {line}   (Ctrl-C ends)", "faint")
            )
            code = shell.run(line)
            time.sleep(seconds)
    except KeyboardInterrupt:
        return 0
    return 0 if code == INTERRUPTED else code


def run_script(context: Context, parsed: Parsed) -> CliResult:
    return CliResult(exit_code=run_file(shell_of(context), str(parsed.word("file"))))


def edit(context: Context, parsed: Parsed) -> CliResult:
    """Open an editor for commands, with those of the last call, and run them if the editor exits without an error."""
    shell = shell_of(context)
    if not context.terminal.stdin_is_terminal:
        raise CommandRefused("\\e needs a terminal", "\\i FILE runs the commands of a file")
    with tempfile.NamedTemporaryFile(prefix="kvstore-", suffix=".txt") as draft:
        draft.write(shell.edited_text.encode(ENCODING, ERRORS))
        draft.flush()
        code = shell.system(f"${{VISUAL:-${{EDITOR:-vi}}}} {shlex.quote(draft.name)}")
        if code:
            raise CommandRefused("the editor failed, no command was run", "$EDITOR selects the editor", exit_code=code)
        shell.edited_text = Path(draft.name).read_bytes().decode(ENCODING, ERRORS)
        return CliResult(exit_code=run_file(shell, draft.name))


def system(context: Context, parsed: Parsed) -> CliResult:
    line = str(parsed.word("line"))
    return CliResult(exit_code=shell_of(context).system(line or "${SHELL:-sh}"))


def tee(context: Context, parsed: Parsed) -> CliResult:
    name = parsed.text("file")
    terminal = context.terminal
    if terminal.copy_to is not None:
        terminal.copy_to.close()
        terminal.copy_to = None
    if name is None or name == "off":
        return TextResult(text="output is no longer copied to a file")
    try:
        terminal.copy_to = open(Path(name).expanduser(), "ab", opener=private_opener)  # noqa: SIM115
    except OSError as error:
        raise CommandRefused(f"{name} cannot be written: {error.strerror}") from error
    return TextResult(text=f"output is copied to {name}")


_ABOUT_PREFERENCES = {
    "hints": "whether the bottom line is shown",
    "vi": "vi key bindings instead of Emacs ones",
    "pager": "show long output in $PAGER",
    "null": "text of an empty cell",
    "limit": f"rows of a scan, or all; unset: {TERMINAL_ROWS} on a terminal, else all",
}


def preferences(context: Context, parsed: Parsed) -> CliResult:
    known = shell_of(context).preferences
    name = parsed.text("name")
    value = parsed.text("value")
    if name is None:
        rows = [(f.name, _format_preference(getattr(known, f.name)), _ABOUT_PREFERENCES[f.name]) for f in fields(known)]
        return TableResult(columns=(Column("name"), Column("value"), Column("meaning")), rows=rows)
    if name not in _ABOUT_PREFERENCES:
        raise CommandRefused(f"there is no preference {name}", f"the preferences are {', '.join(_ABOUT_PREFERENCES)}")
    if value is not None:
        try:
            setattr(known, name, _parse_preference(getattr(known, name), value))
        except ValueError as error:
            raise CommandRefused(f"{name}: {error}") from error
    return TextResult(text=f"{name} = {_format_preference(getattr(known, name))}")


def _parse_preference(old: Any, text: str) -> Any:
    if isinstance(old, bool):
        return flag_from(text)
    return text if isinstance(old, str) else limit_from(text)


def _format_preference(value: Any) -> str:
    if isinstance(value, bool):
        return "on" if value else "off"
    return {None: "unset", NO_LIMIT: "all"}.get(value, str(value))


DEMO_VERBS = ("ls", "status", "kill", "stop", "start", "restart", "pause", "resume", "partition", "heal", "logs")


def demo(context: Context, parsed: Parsed) -> CliResult:
    """Run a verb of `local` on the connected cluster."""
    words = split(str(parsed.word("line"))).words
    with suppress(NotConnected):  # the name is then unknown, which is reported below
        context.connection.cluster_name()
    if context.local_name() is None:
        raise CommandRefused(
            "this cluster was not started by kvstore local, and \\demo only works on local clusters",
            "local up starts one; \\c demo connects to it",
        )
    if not words:
        return _demo_verbs(context)
    if words[0].lower() not in DEMO_VERBS:
        raise CommandRefused(f"\\demo has no verb {words[0]}", f"its verbs are {', '.join(DEMO_VERBS)}")
    verb = "status" if words[0].lower() == "ls" else words[0].lower()
    return CliResult(exit_code=shell_of(context).run_words([Word("local"), Word(verb), *words[1:]]))


def _demo_verbs(context: Context) -> ReportResult:
    found = {verb: context.registry.get("local", verb) for verb in DEMO_VERBS if verb != "ls"}
    calls = [
        (verb if verb == "status" else " ".join([verb, *map(str, command.arguments)]), command.summary)
        for verb, command in found.items()
        if command is not None
    ]
    return ReportResult(
        blocks=[StyledLine(f"\\demo {call.ljust(18)}{text}") for call, text in calls], document=list(DEMO_VERBS)
    )


def quit_shell(context: Context, parsed: Parsed) -> CliResult:
    shell_of(context).quit()
    return CliResult()


def _backslash(
    name: str, summary: str, run: Callable[[Context, Parsed], CliResult], *arguments: Argument, **more: Any
) -> CliCommand:
    return CliCommand((name,), summary, run, section="shell", where=Availability.SHELL, arguments=arguments, **more)


_SWITCH = Argument("state", ArgumentType.CHOICE, choices=("on", "off"), required=False)
_LINE = Argument("line", ArgumentType.LINE, metavar="COMMAND", required=False)

COMMANDS = (
    _backslash("\\?", "list all commands", overview),
    _backslash("\\h", "explain a command", explain,
               Argument("command", ArgumentType.COMMAND, many=True, required=False), examples=(Example("\\h put"),)),
    _backslash("\\c", "connect to another cluster, or show the current connection", connect,
               Argument("where", ArgumentType.ADDRESS, metavar="URL|NAME|FOLDER", required=False),
               examples=(Example("\\c demo"), Example("\\c kv://10.0.0.1:7401,10.0.0.2:7401"))),
    _backslash("\\login", "connect again as another user", login, Argument("name", ArgumentType.USER, "USER")),
    _backslash("use", "switch to another keyspace", use, Argument("name", ArgumentType.KEYSPACE, metavar="KEYSPACE")),
    _backslash("\\cl", "show or set the consistency levels of reads and writes", levels,
               Argument("levels", ArgumentType.CHOICE, metavar="read=L|write=L", many=True, required=False,
                        choices=(*(f"read={level}" for level in READS), *(f"write={level}" for level in WRITES),
                                 "sloppy=yes", "sloppy=no")),
               examples=(Example("\\cl read=follower write=all"), Example("\\cl read=default"),
                         Example("\\cl read=one write=2 sloppy=yes", "in a leaderless keyspace"))),
    _backslash("\\o", "show or set the output format", output,
               Argument("format", ArgumentType.CHOICE, "FORMAT", choices=OUTPUTS, required=False,
                        help=" | ".join(OUTPUTS))),
    _backslash("\\x", "show each row as a record, one field per line", expanded, _SWITCH),
    _backslash("\\timing", "show the duration of each command", timing, _SWITCH),
    _backslash("\\watch", "repeat a command until Ctrl-C", watch,
               Argument("line", ArgumentType.LINE, metavar="SECONDS COMMAND"), examples=(Example("\\watch 2 status"),)),
    _backslash("\\i", "run the commands of a file", run_script, Argument("file", ArgumentType.FILE)),
    _backslash("\\e", "edit commands in $EDITOR, then run them", edit),
    _backslash("\\!", "run a command of the system shell", system, _LINE, examples=(Example("\\! ls"),)),
    _backslash("\\tee", "copy the output to a file; off stops it", tee,
               Argument("file", ArgumentType.FILE, required=False)),
    _backslash("\\set", "show or change preferences", preferences,
               Argument("name", ArgumentType.CHOICE, choices=tuple(_ABOUT_PREFERENCES), metavar="NAME", required=False),
               Argument("value", required=False, may_be_empty=True), examples=(Example("\\set vi on"),)),
    _backslash("\\demo", "inject and repair faults in the local cluster: " + " ".join(DEMO_VERBS), demo,
               Argument("line", ArgumentType.LINE, metavar="VERB NODE", required=False, choices=DEMO_VERBS),
               examples=(Example("\\demo kill 2"), Example("\\demo start 2"))),
    _backslash("\\q", "quit; Ctrl-D does the same", quit_shell),
    _backslash("exit", "quit", quit_shell, hidden=True),
    _backslash("quit", "quit", quit_shell, hidden=True),
)  # fmt: skip
