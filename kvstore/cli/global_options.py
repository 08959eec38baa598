"""The options that every verb accepts, before or after it. An option takes precedence over its KVSTORE_* variable."""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from kvstore.cli.formats import KEY_FORMATS, OUTPUTS
from kvstore.cli.parameters import ArgumentType, Option
from kvstore.core.text_format import bytes_from, check_local_path
from kvstore.core.text_format import seconds_from as seconds_from
lazy from kvstore.client.arguments.config import settings_named_in

CONSISTENCIES = ("linearizable", "leader", "follower")
ACKS = ("majority", "all", "leader")
NO_LIMIT = 1 << 62
"""The value of the limit `all`. No result has as many rows."""
QUORUMS = ("one", "quorum", "all")
"""Levels of leaderless keyspaces; a number of replicas is valid, too."""


def _global(name: str, *variables: str, **more: Any) -> Option:
    return Option(name, variables=(f"KVSTORE_{name.upper()}", *variables), **more)


GLOBAL_OPTIONS = (
    _global("cluster", "KVSTORE_URL", short="-c", kind=ArgumentType.ADDRESS, metavar="URL|NAME|FOLDER",
            help="a kv:// or kvs:// URL, a local cluster, a profile, or the folder of a database, such as ./data"),
    _global("user", metavar="USER", help="log in as this user; asks for the password unless KVSTORE_PASSWORD is set"),
    _global("password_file", kind=ArgumentType.FILE, metavar="FILE", help="a file with the password, or with a token"),
    _global("tls_ca", kind=ArgumentType.FILE, metavar="FILE", help="for kvs:// URLs: the CA of the cluster"),
    _global("tls_cert", kind=ArgumentType.FILE, metavar="FILE", help="the certificate of this client, if it has one"),
    _global("tls_key", kind=ArgumentType.FILE, metavar="FILE", help="the key of that certificate"),
    _global("output", short="-o", kind=ArgumentType.CHOICE, choices=OUTPUTS, metavar="FORMAT",
            help="table, raw, json, jsonl or csv (default: table on a terminal, raw in a pipe)"),
    _global("keyspace", short="-k", kind=ArgumentType.KEYSPACE, metavar="NAME",
            help="the keyspace (default: 'default')"),
    _global("consistency", kind=ArgumentType.CHOICE, choices=CONSISTENCIES, metavar="LEVEL",
            help="consistency of reads: linearizable, leader or follower"),
    _global("acks", kind=ArgumentType.CHOICE, choices=ACKS, metavar="LEVEL",
            help="replicas that a write waits for: majority, all or leader"),
    _global("read", choices=QUORUMS, metavar="R",
            help="leaderless: replicas that must answer a read: one, quorum, all or a number"),
    _global("write", choices=QUORUMS, metavar="W",
            help="leaderless, multileader: replicas that must have a write: one, quorum, all or a number"),
    _global("sloppy", kind=ArgumentType.CHOICE, choices=("yes", "no"), metavar="yes|no",
            help="leaderless: whether hints for replicas that are down count towards W"),
    _global("node", kind=ArgumentType.NODE, metavar="NODE", may_be_hidden=True,
            help="send all requests to this node; a follower forwards them"),
    _global("zone", metavar="ZONE", may_be_hidden=True, help="prefer the replicas in this zone"),
    _global("timeout", kind=ArgumentType.DURATION, help="time limit of one request, such as 500ms or 5s"),
    _global("key_format", kind=ArgumentType.CHOICE, choices=KEY_FORMATS, metavar="FORMAT",
            help="notation of keys in arguments and output: text, hex or base64"),
    _global("keep_formulas", kind=ArgumentType.FLAG,
            help="CSV for programs: no ' before cells that a spreadsheet would run"),
    _global("no_color", kind=ArgumentType.FLAG, help="do not use colours (like NO_COLOR)"),
    _global("quiet", short="-q", kind=ArgumentType.FLAG, help="print only results and errors, no notes"),
    _global("verbose", short="-v", kind=ArgumentType.FLAG, help="also print receipts and the details of errors"),
    _global("yes", kind=ArgumentType.FLAG, help="do not ask for confirmation"),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class GlobalOptions:
    """The global options of one command. None: not given, so the profile or the cluster decides."""

    cluster: str | None = None
    user: str | None = None
    password_file: str | None = None
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    output: str | None = None
    keyspace: str | None = None
    consistency: str | None = None
    acks: str | None = None
    read: str | None = None
    write: str | None = None
    sloppy: str | None = None
    node: str | None = None
    zone: str | None = None
    timeout: float | None = None
    key_format: str = "text"
    keep_formulas: bool = False
    no_color: bool = False
    quiet: bool = False
    verbose: bool = False
    yes: bool = False
    asks_password: bool = False
    """Whether to prompt despite a configured password. After `\\login`, that password belongs to another user."""
    has_keyspace_option: bool = False
    """Whether the keyspace is that of -k, although KVSTORE_KEYSPACE may name the same one."""

    @property
    def levels(self) -> dict[str, Any]:
        """Return the consistency levels that were given, as arguments of `with_options`."""
        given = {"consistency": self.consistency, "acks": self.acks, "read": self.read, "write": self.write,
                 "sloppy": None if self.sloppy is None else flag_from(self.sloppy)}  # fmt: skip
        return {name: level for name, level in given.items() if level is not None}

    @property
    def tls_files(self) -> dict[str, Any]:
        """Return the TLS files as arguments of the client; None for that of a variable, which the client reads."""
        given = {"tls_ca": self.tls_ca, "tls_cert": self.tls_cert, "tls_key": self.tls_key}
        return {
            name: None if path == os.environ.get(f"KVSTORE_{name.upper()}") else path for name, path in given.items()
        }

    def without_levels(self) -> "GlobalOptions":
        return replace(self, consistency=None, acks=None, read=None, write=None, sloppy=None)

    def with_given(self, given: Mapping[str, Any]) -> "GlobalOptions":
        """Return these settings, changed by the options that were given, and by the URL among them."""
        names = {field.name for field in fields(self)}
        changes = {name: value for name, value in given.items() if name in names and value not in (None, "")}
        if ":" in changes.get("cluster", ""):
            # The client applies the settings of the URL, so earlier ones, such as those of variables, must not remain.
            changes = dict.fromkeys(settings_named_in(changes["cluster"]) & names) | changes

        has_keyspace_option = self.has_keyspace_option or given.get("keyspace") is not None
        return replace(self, has_keyspace_option=has_keyspace_option, **changes)

    @classmethod
    def from_environment(cls, environment: Mapping[str, str] | None = None) -> "GlobalOptions":
        """Return the settings of the KVSTORE_* variables. Raises ValueError that names the variable."""
        variables = os.environ if environment is None else environment
        given: dict[str, Any] = {}
        for option in GLOBAL_OPTIONS:
            name = next((name for name in option.variables if variables.get(name)), None)
            if name is not None:
                try:
                    given[option.name] = convert(option, variables[name])
                except ValueError as error:
                    raise ValueError(f"{name}: {error}") from error
        return cls(**given)


def verb_position(words: Sequence[str]) -> int:
    """Return how many words at the start of a command are global options and their values."""
    options = {flag: option for option in GLOBAL_OPTIONS for flag in option.flags}
    at = 0
    while at < len(words):
        flag, has_value, _ = words[at].partition("=")
        if flag not in options:
            return at
        at += 2 if options[flag].takes_value and not has_value else 1
    return len(words)


def convert(option: Option, text: str) -> Any:
    """Convert the text of an option to its value. Raises ValueError that describes the expected form."""
    text = option.choice_aliases.get(text, text)
    match option.kind:
        case ArgumentType.FLAG:
            return flag_from(text)
        case ArgumentType.DURATION:
            return seconds_from(text)
        case ArgumentType.SIZE:
            return bytes_from(text)
        case ArgumentType.NUMBER:
            return number_from(text)
        case ArgumentType.LIMIT:
            return limit_from(text)
        case ArgumentType.CHOICE if text not in option.choices:
            raise ValueError(f"{text!r} is not one of {', '.join(option.choices)}")
        case ArgumentType.FILE | ArgumentType.FOLDER if not os.path.exists(text):
            check_local_path(text)
            return text
        case _:
            return text


def number_from(text: str) -> int:
    if not re.fullmatch(r"\d+", text):
        raise ValueError(f"{text!r} is not a whole number")
    return int(text)


def limit_from(text: str) -> int:
    """Return a number of rows, or NO_LIMIT. A computed limit may reach 0, which must not select everything."""
    if text.lower() == "all":
        return NO_LIMIT
    if not re.fullmatch(r"\d+", text) or not int(text):
        raise ValueError(f"{text!r} is not a number from 1; for no limit, write all")
    return min(int(text), NO_LIMIT)


def flag_from(text: str) -> bool:
    lowered = text.lower()
    if lowered in ("1", "yes", "true", "on"):
        return True
    if lowered in ("0", "no", "false", "off", ""):
        return False
    raise ValueError(f"{text!r} is neither yes nor no")
