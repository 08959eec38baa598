"""`kvstore chaos export`: writes a recorded history in the format of another checker.

Exit status: 0 if it was written, 2 if the file is not a history or the format cannot express it.
"""

import sys
from collections.abc import Callable, Hashable, Iterator, Sequence
from pathlib import Path
from typing import TextIO
from urllib.parse import quote

import click

from chaos.checkers.linearizable import by_key
from chaos.history import Operation
from chaos.output_path import OutputPath
from chaos.readers import MalformedHistory, read_history
from chaos.writers import elle, knossos, porcupine
from chaos.writers.events import NotExpressible

Lines = Callable[[Sequence[Operation], Hashable], Iterator[str]]
"""Formats operations, given the initial value of registers."""


def format_of(name: str, operations: Sequence[Operation]) -> tuple[Lines, str, bool]:
    """Return the function that formats the history, the file extension, and whether a file holds only one object."""
    if name == "elle":
        return elle.lines, ".edn", False
    if name == "knossos":
        return knossos.lines, ".edn", True
    if porcupine.has_strings(operations):
        return porcupine.string_lines, ".txt", False
    return porcupine.register_lines, ".log", True


@click.command()
@click.option(
    "--to",
    "name",
    type=click.Choice(["porcupine", "knossos", "elle"]),
    required=True,
    help="The checker that will read it.",
)
@click.option(
    "-o",
    "--output",
    type=OutputPath(dir_okay=True, path_type=Path),
    help="A file, or a directory for one file of each key.",
)
@click.option("--key", "wanted", help="Only this key.")
@click.argument("history", type=click.File(encoding="utf-8"))
def export(name: str, output: Path | None, wanted: str | None, history: TextIO) -> None:
    """Write HISTORY (- for standard input) in the format of another checker.

    Porcupine and Knossos check one register at a time: for several keys choose one with --key, or write a file for
    each. Elle checks transactions. In all formats an operation of unknown outcome stays open.
    """
    try:
        reading = read_history(history.read())
        operations = reading.operations
        if wanted is not None:
            operations = tuple(one for one in operations if key_text(one.key) == wanted)

        lines, ending, is_single = format_of(name, operations)
        keys = by_key(operations) if is_single else {None: operations}
        if output is not None and output.is_dir():
            for key, its_operations in keys.items():
                stem = quote(key_text(key), safe="") or "history"
                _write(output / f"{stem}{ending}", lines(its_operations, reading.initial_value))
        elif len(keys) > 1:
            raise NotExpressible(f"{len(keys)} keys, and {name} checks one: choose it with --key, or -o DIRECTORY")
        else:
            _write(output, (line for one in keys.values() for line in lines(one, reading.initial_value)))
    except (MalformedHistory, NotExpressible) as error:
        click.echo(f"{history.name}: {error}", err=True)
        sys.exit(2)


def key_text(key: Hashable) -> str:
    """Return a key as it is typed on the command line."""
    if isinstance(key, bytes):
        return key.decode("utf-8", "backslashreplace")
    return "" if key is None else str(key)


def _write(path: Path | None, lines: Iterator[str]) -> None:
    """Write all lines or none: errors occur before the file is opened."""
    text = "".join(f"{line}\n" for line in lines)
    if path is None:
        click.echo(text, nl=False)
    else:
        path.write_text(text, encoding="utf-8")
        click.echo(f"wrote {path}: {text.count(chr(10))} events", err=True)
