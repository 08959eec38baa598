"""Help: pages for commands, groups and topics. All but those of topics are derived from the registry."""

import re
import textwrap
from collections.abc import Callable, Iterator, Sequence

from kvstore.cli.parameters import Option
from kvstore.cli.registry import Availability, CliCommand, Registry

# ── help topics ──────────────────────────────────────────────────────────────────────────────────────────────────────

TOPICS = {
    "quoting": r"""
Quoting in the shell

  put user:1 Ada                    a plain word ends at a space; quotes inside it are ordinary characters (it's)
  put user:1 'Ada Lovelace'         '…' is taken literally
  put user:1 "one\ntwo\x00"         "…" supports \n \t \r \0 \" \\ and \xHH for any byte
  put user:1 {"name": "Ada"}        a word that starts with { or [ ends at the matching bracket
  put user:1 @photo.jpg             the content of a file; '@photo' in quotes is the text itself
  put note <<END                    the following lines, up to a line with only END
  get user:1 | jq .name             pipes the raw output to a command of the system shell
  3 get user:1                      runs the command three times
  del draft  # not needed           a # between spaces begins a comment; '#' in quotes is the text itself
  put rule 'color: red;'            a word that ends with ; needs quotes, because ; does not separate commands

An open quote, bracket or block continues on the next line; Ctrl-C cancels the input. On the command line, quote as your
own shell requires. There a value of - reads standard input, @FILE reads a file, and @@x is the text @x.
""",
    "options": """
Global options

The global options stand before or after the verb. Each has an environment variable. A setting comes from the
first of these that has it: its option, the URL of -c, its variable, the URL in a variable, the profile of that cluster.

The cluster to connect to is the first of these that is set: -c, KVSTORE_CLUSTER, KVSTORE_URL, the configuration file
~/.config/kvstore/config.toml, the only running local cluster, kv://127.0.0.1:7401. See: kvstore help

A command line is checked before anything runs. An empty option, name or bound is refused, because it mostly comes from
a shell variable that is not set. A value, the prefix of a read and --after may be empty, and an empty KVSTORE_ variable
counts as not set. A second value for an option is refused, and so is an option that has no effect on its verb. A
variable is a default, which only the verbs that use it read.
""",
    "levels": """
Consistency of reads and durability of writes (in the shell also: \\cl)

In a keyspace with a leader
  --consistency linearizable   the latest acknowledged value (default)
                leader         the value of the node that considers itself the leader; may be stale
                follower       the value of any replica; may be arbitrarily old
  --as-of       WHEN           get, scan, export: a snapshot of one point in time (see help history)
  --acks        majority       wait until a majority of the replicas has the write on disk
                               (default, unless the keyspace has another setting)
                all, leader    wait for all replicas, or only for the leader

In a leaderless keyspace, where any replica accepts reads and writes
  --read        one, quorum, all, or a number: replicas that must answer a read
  --write       one, quorum, all, or a number: replicas that must have a write on disk
  --sloppy      yes: hints stored for replicas that are down count as well
Without these options the keyspace's own R and W apply. If R + W > N, a read sees every acknowledged write.
Values written concurrently are kept as siblings (see help siblings, help resolve) or merged (see help counter).
An option that does not apply to the keyspace's mode is refused.

In a multileader keyspace, where every replica is a leader
  --write       one (default), quorum, all, or a number: replicas that must have a write on disk
One replica answers a read: that of --node, or one in the zone of --zone (or ?zone= in the URL).
""",
    "formats": r"""
Output formats (-o)

  table   for people: aligned columns, colours, times; the default on a terminal
  raw     for pipes: the unchanged value, or tab-separated lines with \t \n \\ \xHH; the default in a pipe
  json    one document; a key or value that is not UTF-8 is {"b64": "…"}
  jsonl   one JSON object per line
  csv     a header, then rows; a cell that is not UTF-8 is {"b64":"…"}

get --raw writes only the bytes of one value. Export writes jsonl or csv as above, so keys and values are preserved
exactly. In jsonl, a key with several values has "siblings": [{"value": "milk"}, {"value": "tea"}]. Import reads these
and other files: see help import.

A spreadsheet runs a cell of CSV that begins with = + - or @ as a formula, so such a cell gets an apostrophe in front.
In a table with keys or values, the last column, escaped, names those cells, and import removes their apostrophes.
--keep-formulas writes neither. On a terminal, control characters are shown as escapes, except in a single raw value.
""",
    "exit-codes": """
Exit codes

  0    all was done, and all was shown
  1    refused or failed on the server; the output could not be written or is incomplete; or a check found
       problems (repair --check, scrub, verify)
  2    usage error
  3    key not found (get and del of one key), or the requested history is no longer kept
  4    a condition did not hold, the key has siblings, or another client holds the lock
  5    cluster not available, quorum not reached, or status is not healthy
  6    timeout; a write may have happened
  7    transaction aborted because of a conflict or its time limit: run the whole transaction again
  8    no node could be reached
  9    node run: the node was removed from its cluster
  10   the login failed, or the user lacks a right
  11   node run: the node cannot start on its damaged files
  130  interrupted with Ctrl-C
""",
    "shell": r"""
The shell (kvstore, or kvstore shell)

  The shell accepts the verbs of the command line, in upper or lower case, and backslash commands: \? lists them all.
  Tab completes verbs, options, keyspaces, nodes and keys. The bottom line shows the syntax of the current
  command and the health of the cluster. The history omits lines with a leading space, a password or a token.
  begin opens a transaction, which the prompt shows; commit or rollback ends it. If a command of a script fails within a
  transaction, the transaction is rolled back.
  Ctrl-C clears the line; Ctrl-D or \q quits. `kvstore shell -e CMD`, `-f FILE` and a pipe into `kvstore shell` run
  commands without a prompt. Such a script stops at its first error, and has the exit code of that error. Within a
  transaction, a key that does not exist does not stop it. With --keep-going it stops only at Ctrl-C, and when use,
  begin, \c or \login fails; the exit code is then that of the last command that failed.
  Each pasted line runs as a command. After an error the remaining lines are not run; Up recalls them. A last line
  without a newline runs when you press Enter.
""",
}


# ── help ─────────────────────────────────────────────────────────────────────────────────────────────────────────────

Paint = Callable[[str, str], str]
"""Returns a text in the colour of a style, as `Terminal.paint` does."""
SECTIONS = ("data", "inspection and repair", "keyspaces", "users and rights", "deployment", "nodes", "shell", "general")
FIRST_STEPS = (
    ("kvstore local up", "start three nodes on this machine; kvstore local down stops them"),
    ("kvstore put user:1 Ada", "write a key"),
    ("kvstore get user:1", "read it"),
    ("kvstore demo", "watch five nodes survive crashes and network partitions"),
)
NAME_COLUMNS = 12
CALL_COLUMNS = 28
OPTION_COLUMNS = 26
TEXT_COLUMNS = 78
_COLUMNS = re.compile(r"\S {2,}\S")
"""Matches the gap between two columns."""


def plain(text: str, style: str) -> str:
    return text


def command_help(command: CliCommand, registry: Registry, where: Availability, paint: Paint = plain) -> str:
    """Return the help page of a command. In the shell it omits the global options."""
    prefix = "kvstore " if where is Availability.CLI else ""
    lines = [f"{paint(prefix + command.name, 'strong')}{command.syntax.removeprefix(command.name)}"]
    lines += ["", f"  {command.summary}"]
    lines += ["", *(f"  {line}".rstrip() for line in reflow(command.about, TEXT_COLUMNS - 2))] if command.about else []
    described = [(str(argument), argument.help) for argument in command.arguments if argument.help]
    lines += _section("arguments", [(name, text) for name, text in described], paint)
    lines += _section("options", [_describe_option(option) for option in command.options], paint)
    lines += _examples(command, prefix, paint)
    if where is Availability.CLI:
        lines += _shared(registry.global_options_of(command), paint)
    return "\n".join(lines)


def reflow(text: str, width: int = TEXT_COLUMNS) -> list[str]:
    """Return the lines of a text with its paragraphs wrapped to a width.

    A paragraph ends with a full stop or colon at the end of a line. Lines with columns are unchanged.
    """
    paragraph = ""
    lines = list[str]()
    for line in [*text.splitlines(), ""]:
        is_prose = bool(line.strip()) and _COLUMNS.search(line) is None
        if is_prose and paragraph and not paragraph.endswith((".", ":")):
            paragraph += " " + line.strip()
            continue
        if paragraph:
            indent = " " * (len(paragraph) - len(paragraph.lstrip()))
            lines += textwrap.wrap(
                paragraph, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
            )
        paragraph = line if is_prose else ""
        if not is_prose:
            lines.append(line)
    return lines[:-1]


def _describe_option(option: Option) -> tuple[str, str]:
    flags = ", ".join(option.flags) if option.short else f"    {', '.join(option.flags)}"
    shown = f"{flags} {option.shown_value}".rstrip()
    default = f" (default {option.default})" if option.default not in (None, False) else ""
    return shown, option.help + default


def _shared(options: Sequence[Option], paint: Paint) -> Iterator[str]:
    """Yield the global options. Their environment variables follow one pattern, so one example suffices."""
    yield from _section("global options", [_describe_option(option) for option in options], paint)
    yield f"  {paint('Each has an environment variable, such as KVSTORE_OUTPUT for --output.', 'faint')}"


def _section(title: str, entries: list[tuple[str, str]], paint: Paint) -> Iterator[str]:
    if not entries:
        return
    yield ""
    yield paint(title, "strong")
    for name, text in entries:
        if len(name) >= OPTION_COLUMNS:
            yield f"  {name}"
            name = ""
        yield f"  {name.ljust(OPTION_COLUMNS)}{text}".rstrip()


def _examples(command: CliCommand, prefix: str, paint: Paint) -> Iterator[str]:
    if not command.examples:
        return
    yield ""
    yield paint("examples", "strong")
    longest = max(len(example.line) for example in command.examples)
    for example in command.examples:
        line = f"{prefix}{example.line.ljust(longest)}" if example.comment else f"{prefix}{example.line}"
        yield f"  {line}" + (f"   {paint('# ' + example.comment, 'faint')}" if example.comment else "")


def _introduction(paint: Paint) -> list[str]:
    return [
        f"{paint('kvstore', 'strong')}: a replicated key-value store",
        "",
        "  kvstore [OPTIONS] VERB [ARGUMENTS] [OPTIONS]     without a verb: start the shell",
        *_section("first steps", list(FIRST_STEPS), paint),
    ]


def first_screen(paint: Paint) -> str:
    """Return what `kvstore --help` shows at a terminal, where the first steps would scroll out of the overview."""
    more = [
        ("kvstore status", "show the nodes and their health"),
        ("kvstore help", "list all verbs, global options and topics"),
        ("kvstore help VERB", "explain a verb, with examples"),
    ]
    return "\n".join([*_introduction(paint), *_section("next", more, paint)])


def overview(registry: Registry, where: Availability, paint: Paint = plain) -> str:
    """Return all commands by section, one per line."""
    lines = _introduction(paint) if where is Availability.CLI else []
    width = NAME_COLUMNS if where is Availability.CLI else CALL_COLUMNS
    for section in SECTIONS:
        entries = list(_section_entries(registry, where, section))
        if entries:
            lines += ["", paint(section, "strong")]
            lines += [f"  {name.ljust(width)}{text}" for name, text in entries]
    if where is Availability.CLI:
        lines += _shared(registry.options, paint)
        more = "kvstore help VERB explains a verb, kvstore help TOPIC a topic: "
    else:
        more = "\\h COMMAND explains a command, help TOPIC a topic: "
    return "\n".join([*lines, "", more + ", ".join(TOPICS)])


def _section_entries(registry: Registry, where: Availability, section: str) -> Iterator[tuple[str, str]]:
    """Yield single commands with their summary (in the shell with their arguments), and each group with its verbs."""
    seen: set[str] = set()
    groups = registry.groups(where)
    for command in registry.at(where):
        head = command.path[0]
        if command.section != section or head in seen:
            continue
        seen.add(head)
        if head in groups and len(command.path) > 1:
            yield head, " | ".join(member.path[1] for member in groups[head] if member.section == section)
        else:
            yield command.call if where is Availability.SHELL else head, command.summary


def group_help(name: str, registry: Registry, where: Availability, paint: Paint = plain) -> str:
    """Return the commands of a group (`kvstore keyspace`) with their syntax."""
    prefix = "kvstore " if where is Availability.CLI else ""
    lines = [paint(prefix + name, "strong") + " VERB"]
    for command in registry.groups(where)[name]:
        lines += ["", f"  {prefix}{command.syntax}", f"      {command.summary}"]
    return "\n".join([*lines, "", f"{prefix}help {name} VERB explains one verb"])


def help_about(words: tuple[str, ...], registry: Registry, where: Availability, paint: Paint = plain) -> str | None:
    """Return the help page of a command, group or topic, or None if it has none; without words, the overview."""
    if not words:
        return overview(registry, where, paint)
    found, used = registry.find(words, where)
    if found is not None and used == len(words):
        return command_help(found, registry, where, paint)
    if len(words) == 1 and words[0].lower() in registry.groups(where):
        return group_help(words[0].lower(), registry, where, paint)
    if len(words) == 1 and words[0].lower() in TOPICS:
        return "\n".join(reflow(TOPICS[words[0].lower()].strip()))
    elsewhere, used = registry.find(words, ~where)
    if elsewhere is not None and used == len(words):
        place = "Only in the shell" if where is Availability.CLI else "Only on the command line"
        return f"{place}:\n\n{command_help(elsewhere, registry, ~where, paint)}"
    return None
