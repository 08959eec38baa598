"""Writes the command in progress again with other options, as advice that the user can paste."""

from collections.abc import Iterator, Mapping
from typing import Any

from kvstore.cli.completion import PROGRAM
from kvstore.cli.connection import is_folder
from kvstore.cli.context import Context
from kvstore.cli.parameters import Option
from kvstore.cli.registry import CliCommand, Parsed
lazy from kvstore.transport.credentials import split_credentials


def repeated_command(context: Context, command: CliCommand, parsed: Parsed, changes: Mapping[str, Any]) -> str:
    """Return the command with these values of its own options. None leaves an option out."""
    given = dict(context.given)
    if "cluster" in given and not is_folder(given["cluster"]):
        given["cluster"] = _without_password(given["cluster"])
    own = {name: value for name, value in parsed.items() if name in parsed.given} | dict(changes)

    options = [
        *_option_words(context, command.options, own),
        *_option_words(context, context.registry.options, given),
    ]
    arguments = [context.word(word) for argument in command.arguments for word in parsed.words(argument.name)]
    resembles_option = any(word.lstrip("$'\"").startswith("-") and word != "-" for word in arguments)
    words = [*options, "--", *arguments] if resembles_option else [*arguments, *options]
    return " ".join([PROGRAM, command.name, *words] if context.shell is None else [command.name, *words])


def _option_words(context: Context, options: tuple[Option, ...], values: Mapping[str, Any]) -> Iterator[str]:
    for option in options:
        value = values.get(option.name)
        if value is not None and value is not False:
            yield f"{option.long} {context.word(str(value))}" if option.takes_value else option.long


def _without_password(url: str) -> str:
    """Errors end up in logs, so the user must fill the login in again."""
    bare, credentials = split_credentials(url)
    scheme, mark, place = bare.rpartition("://")
    return f"{scheme}{mark}USER:PASSWORD@{place}" if credentials.password else url
