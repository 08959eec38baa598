"""Error messages: what happened, what to do, and for writes whether the write may have happened."""

import ast
import re
from collections.abc import Sequence

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.lexer import printable
from kvstore.cli.registry import CliCommand
from kvstore.cli.terminal import Terminal
from kvstore.core.errors import KvError
from kvstore.core.shell_words import QUOTED_WORD, shell_word

PROGRAM = "kvstore"
_PROGRAM = re.compile(rf"({QUOTED_WORD})|(?<![^\s`(]){PROGRAM} ")
_BYTES = re.compile(rf"""({QUOTED_WORD})|\bb(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")""")
"""Matches bytes as written by repr(). Both patterns skip the quoted words of advice, in their first group."""

# What to do about an error, by its name on the wire. The page "Errors" shows these texts, too.
# A remedy gives no value for a setting of a keyspace: pasted, it would lower a limit that is higher already.
REMEDIES = {
    "NotFound": "",
    "ConflictError": "put KEY VALUE --replace overwrites them, siblings KEY lists them, resolve KEY picks one",
    "PreconditionFailed": "read the key again (get --meta shows its version) and retry with the new version",
    "DuplicateValue": "choose another value, or change the document that has it",
    "SiblingsExceeded": "put KEY VALUE --replace overwrites them, siblings KEY lists them, resolve KEY picks one",
    "FeedCompacted": "watch again with --snapshot, which first lists all current keys and then the changes; "
    "a group can instead go on with --skip-gaps",
    "HistoryGone": "history KEY lists the kept versions; to keep more from now on, raise the present limits: "
    "kvstore keyspace alter NAME --history TIME --history-versions N",
    "TransactionError": "correct what the message names, and run the whole transaction again",
    "TransactionConflict": "run the whole transaction again",
    "TransactionTooLarge": "split it into several transactions; import does so automatically",
    "TransactionExpired": "run the transaction again, and do its slow work before it begins",
    "LockHeld": "wait longer with --timeout 1m; lock NAME --holder shows the holder",
    "LockLost": "run it again with a longer --ttl, and check for changes by another holder",
    "Unavailable": "try again; if the error persists, start or reconnect the nodes that kvstore status names",
    "QuorumUnreachable": "kvstore status shows which nodes are down; --read or --write can require fewer replicas",
    "QuorumNotMet": "start the nodes that kvstore status shows as down; repeat a write only if it did not happen",
    "NoLeader": "try again in a moment; if the error persists, start or reconnect the nodes that kvstore status names",
    "NotReady": "try again in a moment, or connect to another node",
    "MergeFunctionMissing": "kvstore status shows which nodes lack the function or rejected it, and why; "
    "install it there, and restart them",
    "NotConnected": "start a cluster with: kvstore local up; or give its address with -c kv://HOST:PORT or KVSTORE_URL",
    "TlsError": "with TLS the address is kvs://HOST:PORT?ca=FILE, and &cert=FILE&key=FILE for a client certificate",
    "DeadlineExceeded": "allow more time with --timeout 10s; repeat a write only if it did not happen",
    "OutcomeUnknown": "repeat the write only if it did not happen; with --if-version or --if-absent it cannot be "
    "applied twice",
    "Overloaded": "try again with fewer concurrent requests; kvstore top shows the busiest keys and clients",
    "Unauthenticated": "log in with --user USER (in the shell: \\login USER), or set KVSTORE_TOKEN",
    "PermissionDenied": "kvstore whoami shows your rights; an administrator adds one with kvstore grant",
    "ChangeIncomplete": "kvstore status shows nodes that are down and moves in progress; start those nodes, and repeat "
    "the command",
    "SplitCancelled": "the same command begins it again",
    "InvalidRequest": "correct what the message names; the arguments are explained by: kvstore help {command}",
    "EmptyKey": "give a key; if it comes from a variable, check that this is set",
    "KeyTooLarge": "use a hash of the long key as the key, and keep the long one in the value",
    "ValueTooLarge": "divide the value among several keys, or allow more: kvstore keyspace alter NAME "
    "--value-bytes-max BYTES",
    "RequestTooLarge": "send fewer operations at once",
    "ConsistencyNotSupported": "leave the level out, or choose one of the mode that kvstore keyspace describe shows",
    "UnknownKeyspace": "kvstore keyspace list shows all keyspaces; kvstore keyspace create creates one",
    "KeyspaceExists": "choose another name; --if-absent accepts a keyspace whose fixed settings are the same",
    "WrongMode": "use a keyspace in another mode; kvstore keyspace list shows the mode of each, and kvstore keyspace "
    "copy changes one",
    "WrongType": "get KEY shows the value. The verbs increment, hash and members are for the types of Redis; "
    "counter, map and set for CRDTs",
    "KeyClaimed": "kvstore documents put and del change a document; del --prefix removes a whole collection or queue",
    "NotANumber": "get KEY shows the value; it and the amount must be decimal text, such as 41 or -0.5",
    "NumberOutOfRange": "add a smaller amount, or continue the count in a new key",
    "NotYetAvailable": "upgrade the node or client that lacks the feature; kvstore cluster level shows what the "
    "cluster waits for",
    "UnknownMergeFunction": "kvstore merge list shows all merge functions of this machine; install a missing one on "
    "every node, and restart them",
    "WrongCluster": "check the addresses given with -c or KVSTORE_URL",
    "WrongTimeline": "the cluster was restored: connect again (in the shell with \\c) and read the key again",
    "ForgottenLeader": "open the folder once with join=URL and rejoin=True, or if that is refused, join from an empty "
    "folder",
    "ClonedLeader": "use only one copy, or open this one once with join=URL and rejoin=True",
    "DivergedLeader": "join from an empty folder, and copy there what only this one has",
    "OutsidePrefix": "use a client of the cluster for this key, or join from an empty folder with a shorter prefix",
    "OperationExpired": "read the key to see whether the write happened",
    "OperationReused": "increase operation.sequence for each write, and keep it only for an unchanged retry",
    "RequestFailed": "this is a fault of kvstore: report the message, with the output of kvstore version --all",
    "MalformedFrame": "check that the address is a node's client port, and compare both sides with kvstore version "
    "--all",
    "CodecError": "read the key with the codec that wrote it, or convert the value to a type that the codec takes",
    "ConfigError": "correct the setting that the message names; kvstore local ls lists the clusters of this machine, "
    "and help options explains how one is chosen",
    "StorageFull": "delete keys (this still works), free disk space, raise the quota, or increase "
    "storage.map_bytes_max and restart",
    "Corruption": "try again, another replica may have the data; kvstore cluster scrub repairs rows from other "
    "replicas, and kvstore node verify DIR checks a stopped node",
    "VersionSkew": "upgrade the older side; kvstore version shows what is installed here, and kvstore status what the "
    "nodes run",
    "ForeignData": "correct node.data, node.id or cluster.id in the node's configuration",
    "BackupError": "kvstore backup list TARGET shows all backups; kvstore backup verify TARGET checks them",
    "MissingFile": "put the file back, or use another backup; kvstore backup verify TARGET shows which are whole",
    "ClockTooFarAhead": "synchronise the clocks of the nodes (timedatectl, chronyc tracking); kvstore status names a "
    "wrong one",
    "NotLeader": "try again; if the error persists, start or reconnect the nodes that kvstore status names",
    "WrongPartition": "send the request again with the present ring; the Python client does so by itself",
    "ClientClosed": "create a new client, and close it only after its last call",
    "UnknownError": "the cluster may be newer than this client: upgrade it; repeat a write only if it did not happen",
}


def remedy_for(error: KvError, command: CliCommand | None = None) -> str:
    """Return what the user can do about the error. The advice of the failed command takes precedence over REMEDIES."""
    own = command.advice if command is not None else {}
    for kind in type(error).__mro__:
        for table in (own, REMEDIES):
            if kind.__name__ in table:
                return table[kind.__name__].format(command=command.name if command is not None else "").rstrip()
    return ""


def error_lines(error: KvError, command: CliCommand | None = None, keyspace: str | None = None) -> list[str]:
    """Return the lines to print, the first without its `error:`. `keyspace` is the one given by an option, if any."""
    message = describe_error(error)
    is_write = command is not None and command.writes
    if error.facts.get("deleted") or error.facts.get("requeued"):  # a change of many keys has stopped partway
        return [message, "  run the command again"]
    outcome = ""
    if is_write and error.maybe_applied:
        outcome = " The write may have happened."
    elif is_write and not _states_no_write(message) and not any(error.facts.get("versions", {}).values()):
        outcome = " Nothing was written."
    end = "" if message.endswith((".", "?", "!")) else "."
    first = f"{message}{end}{outcome}" if outcome else message
    question = _outcome_command(error, keyspace) if is_write and error.maybe_applied else ""
    # A message that names a command already says what to do.
    remedy = "" if "`kvstore " in message else remedy_for(error, command)
    return [first, *(f"  {line}" for line in (question, remedy) if line)]


def describe_error(error: KvError) -> str:
    """Return the error's message. For a failed condition or siblings, describe the current state of the key instead."""
    current = error.facts.get("current")
    record = error.facts.get("record")
    if error.code == "ConflictError" and record is not None and error.key is not None:
        return f"{printable(error.key)} has {len(record.siblings)} siblings"
    if error.code != "PreconditionFailed" or current is None or error.key is None:
        return with_plain_keys(str(error).strip() or type(error).__name__)
    key = printable(error.key)
    if not current.exists:
        return f"the condition does not hold: there is no key {key}"
    return f"the condition does not hold: {key} exists, as version {current.version}"


def with_plain_keys(text: str) -> str:
    """Return an error's text with keys in the notation of the shell instead of Python's: a, not b'a'."""
    return _BYTES.sub(lambda found: found[1] or printable(ast.literal_eval(found[0])), text)


def _states_no_write(message: str) -> bool:
    return "nothing was" in message.lower()


def _outcome_command(error: KvError, keyspace: str | None) -> str:
    """Return the command that finds out whether the write happened."""
    operation = error.facts.get("operation")
    where = f" -k {shell_word(keyspace)}" if keyspace is not None else ""
    return f"find out with: {PROGRAM} outcome {operation}{where}" if operation else ""


def report(context: Context, error: KvError | CommandRefused, command: CliCommand | None = None) -> int:
    """Print an error to standard error and return the exit code."""
    in_shell = context.shell is not None
    settings = context.settings
    if isinstance(error, CommandRefused):
        lines = [str(error), *(f"  {line.lstrip()}" for line in error.remedy.split("\n") if line)]
    else:
        lines = error_lines(error, command, None if in_shell else settings.keyspace)
        if error.code == "NotConnected" and settings.node and context.is_connected:
            lines[1:] = [f"  --node {settings.node} allows no other node; kvstore status shows which are up"]
        if error.code == "NoLeader" and command is not None and command.name in ("get", "scan", "count"):
            lines.append("  --consistency follower reads without a leader, but the value may be stale")
        if settings.verbose:
            facts = " ".join(f"{name}={value!r}" for name, value in error.facts.items() if value is not None)
            lines.append(with_plain_keys(f"  {error.code} {facts}".rstrip()))
    print_error(context.terminal, lines, error.exit_code, in_shell)

    if isinstance(error, CommandRefused):
        for purpose, whole in error.commands.items():
            context.terminal.print_note(f"  {purpose}:")
            context.terminal.print_note(f"    {whole}", folds=False)  # a shell would run each folded line alone
    return error.exit_code


def print_error(terminal: Terminal, lines: Sequence[str], exit_code: int, in_shell: bool = False) -> int:
    """Print the lines of an error. In the shell, commands in them are shown without the program's name."""
    is_red = terminal.stderr_is_terminal and terminal.color
    terminal.print_note(f" {lines[0]}", label=terminal.paint("error:", "bad") if is_red else "error:")
    for line in lines[1:]:
        terminal.print_note(_PROGRAM.sub(r"\1", line) if in_shell else line)
    return exit_code
