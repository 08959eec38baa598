"""Which global options have an effect on which command.

A global option that is given on the command line and has no effect there is refused before the command runs.
Environment variables and the settings of the shell are defaults for many commands, so they are not checked.

A command's own options state their conditions themselves, in `parameters.py`.
"""

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.parameters import ArgumentType, Option
from kvstore.cli.registry import CliCommand, Parsed

Scope = frozenset[str]
"""Names of global options."""

DISPLAY = Scope({"output", "keep_formulas", "no_color", "quiet", "verbose", "yes"})
CONNECTING = Scope({"user", "password_file", "tls_ca", "tls_cert", "tls_key", "timeout"})
"""Options that take effect when the connection is opened."""
READ_LEVELS = Scope({"consistency", "read"})
WRITE_LEVELS = Scope({"acks", "write", "sloppy"})

CLUSTER = DISPLAY | {"cluster"}
MAINTENANCE = CLUSTER | {"timeout"}
KEYS = MAINTENANCE | {"keyspace", "key_format", "node", "zone"}
READS = KEYS | READ_LEVELS
WRITES = KEYS | WRITE_LEVELS
EVERYTHING = READS | WRITES

_COMMANDS: tuple[tuple[Scope, tuple[str, ...]], ...] = (
    (READS, ("get", "scan", "count", "history", "siblings", "watch", "export", "latency", "bigkeys", "\\peek")),
    (WRITES, ("put", "del", "increment", "append", "pop", "expire", "persist")),
    (EVERYTHING, ("hash", "members", "counter", "set", "map", "register", "flag")),
    (EVERYTHING, ("resolve", "conflicts restore", "import", "shell", "\\i", "\\e", "\\watch")),
    (EVERYTHING - {"keyspace", "key_format"}, ("bench",)),
    (KEYS | {"acks"}, ("begin", "txn", "lock")),
    (KEYS | {"acks"}, ("queue requeue", "documents put", "documents del")),
    (KEYS, ("queue", "documents", "conflicts", "where", "outcome", "why-not-gc")),
    (KEYS - {"node", "zone"}, ("replicas",)),
    (CLUSTER | WRITE_LEVELS | {"read"}, ("keyspace create",)),
    (MAINTENANCE | WRITE_LEVELS | {"read"}, ("keyspace alter",)),
    (MAINTENANCE | {"keyspace"}, ("cluster backup", "cluster restore", "cluster repair")),
    (MAINTENANCE, ("keyspace spread", "cluster scrub", "cluster drain", "cluster recover", "node compact")),
    (MAINTENANCE | {"key_format"}, ("keyspace copy",)),
    (MAINTENANCE, ("consumers",)),
    (CLUSTER | {"keyspace"}, ("keyspace describe", "explain", "cluster move")),
    (CLUSTER | {"key_format"}, ("grant", "revoke", "role list", "whoami")),
    (CLUSTER, ("status", "top", "cluster", "keyspace", "auth", "user", "token", "role", "local")),
    (CLUSTER, ("backup schedule",)),
    (CLUSTER, ("commit", "rollback", "use", "\\d", "\\cl")),
    (CLUSTER | CONNECTING, ("\\c", "\\login")),
    (MAINTENANCE | CONNECTING, ("local heal", "local add")),
    (DISPLAY, ("local up", "local ls", "local rm")),
    (DISPLAY, ("cluster init", "cluster install", "cluster add-host", "cluster renew")),
    (DISPLAY, ("cluster apply", "cluster adopt", "cluster uninstall")),
)
SCOPES = {name: scope for scope, names in _COMMANDS for name in names}
"""The options that have an effect, by command or group of commands. A command without an entry uses no cluster."""


def scope_of(command: CliCommand) -> Scope:
    return SCOPES.get(command.name) or SCOPES.get(command.path[0], DISPLAY)


def check_global_options(context: Context, command: CliCommand, parsed: Parsed) -> None:
    """Raise CommandRefused if a given global option has no effect on this call."""
    effective = _scope_of_call(context, command, parsed)
    for option in context.registry.options:
        if option.name in context.given and option.name not in effective:
            what = f"{option.long} has no effect on this call of {command.name}, so nothing was done"
            raise CommandRefused(what, _remedy(context, command, option))


def _remedy(context: Context, command: CliCommand, option: Option) -> str:
    if option.name in ("acks", "write"):
        if _is_in_transaction(context, command):
            return "leave it out; for a commit that waits for all replicas, give --acks all to begin or txn"
        if "acks" in scope_of(command):
            return "leave it out; --acks all waits for all replicas"
    if context.shell is not None:
        return "leave it out"
    return f"leave it out; {option.variables[0]} sets it for all commands that use it"


def _scope_of_call(context: Context, command: CliCommand, parsed: Parsed) -> Scope:
    """Return the scope of a command, corrected for its arguments and for the state of the shell."""
    scope = scope_of(command)
    if "cluster" in scope and command.path[0] != "local" and not context.is_connected:
        scope |= CONNECTING
    if named := _named_keyspaces(command, parsed):
        scope = scope | {"keyspace"} if context.settings.keyspace in named else scope - {"keyspace"}
    if "read" in context.given and _reads_before_writing(context, command, parsed):
        scope |= {"read"}
    if command.name == "del" and "keys" not in parsed:
        scope |= {"consistency"}  # of the scan that finds the keys
    if "all_keyspaces" in parsed.given:
        scope -= {"keyspace"}
    if "as_of" in parsed.given or (command.name == "watch" and "snapshot" not in parsed.given):
        scope -= READ_LEVELS
    if context.output != "csv" and command.name not in ("export", "shell"):
        scope -= {"keep_formulas"}
    if _is_in_transaction(context, command):
        scope -= READ_LEVELS | WRITE_LEVELS | {"timeout"}
    return scope


def _reads_before_writing(context: Context, command: CliCommand, parsed: Parsed) -> bool:
    """Return whether a write reads its key, as some do without a leader."""
    if command.name == "put":
        return "replace" in parsed.given and context.db.info().is_leaderless
    return command.name in ("del", "increment", "expire", "persist") and context.db.info().is_leaderless


def _named_keyspaces(command: CliCommand, parsed: Parsed) -> list[str]:
    arguments = (each for each in command.arguments if each.kind is ArgumentType.KEYSPACE)
    return [word for each in arguments for word in parsed.words(each.name)]


def _is_in_transaction(context: Context, command: CliCommand) -> bool:
    return command.section == "data" and context.shell is not None and context.shell.transaction is not None
