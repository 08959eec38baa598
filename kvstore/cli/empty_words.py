"""The empty words that only get a warning, because scripts for version 0.5 may pass them.

Other empty words are refused (`commandline.py`). They were errors in 0.5 too, or did something else than was asked:
`token create ""` made a token of the caller.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from kvstore.cli.global_options import GLOBAL_OPTIONS
from kvstore.cli.parameters import Argument, Option
from kvstore.cli.registry import CliCommand, Parsed

GLOBAL: Final = ""
"""In place of a command's name, for the options that every command accepts."""

_TOLERATED: Final = {
    GLOBAL: ("cluster", "user", "password_file", "tls_ca", "tls_cert", "tls_key", "node", "zone"),
    "import": ("key_column", "value_column", "records", "encoding"),
    "keyspace alter": ("hub",),
    "keyspace create": ("conflicts", "hub"),
    "keyspace describe": ("name",),
    "local add": ("zone",),
    "local up": ("leader_zone",),
    "watch": ("since", "exec"),
}


def is_tolerated(command: str, name: str) -> bool:
    return name in _TOLERATED.get(command, ())


def label_of(part: Argument | Option) -> str:
    return part.long if isinstance(part, Option) else str(part).strip("[].")


def warnings_of(command: CliCommand, parsed: Parsed, global_options: Mapping[str, object]) -> Iterator[str]:
    """Yield a warning for each tolerated empty word of a call."""
    own: list[Argument | Option] = [*command.arguments, *command.options]
    empty = [part for part in own if is_tolerated(command.name, part.name) and parsed.is_empty(part.name)]
    empty += [option for option in GLOBAL_OPTIONS if global_options.get(option.name) == ""]

    for part in empty:
        yield f"{label_of(part)} is empty, and counts as not set. Is a shell variable not set?"
