"""Entry point of the command line: from the arguments to the exit code."""

import os
from collections.abc import Mapping, Sequence
from typing import Any

import click

from kvstore.cli import error_messages
from kvstore.cli.commandline import HelpRequested, Verbs, usage_error_lines
from kvstore.cli.commands import make_registry
from kvstore.cli.completion import COMPLETE_VARIABLE, PROGRAM, print_completions
from kvstore.cli.connection import connect as connect_now
from kvstore.cli.context import Connect, Context
from kvstore.cli.execute import FAILED, INTERRUPTED, execute
from kvstore.cli.global_options import GlobalOptions
from kvstore.cli.registry import CliCommand, Parsed
from kvstore.cli.terminal import Terminal

USAGE = 2


def run_program(
    words: Sequence[str],
    terminal: Terminal,
    connect: Connect = connect_now,
    environment: Mapping[str, str] | None = None,
) -> int:
    """Parse and run the command line, print the result and return the exit code.

    click's own `main` is not used because it ends the process.
    """
    registry = make_registry()
    variables = os.environ if environment is None else environment

    def invoke(command: CliCommand, parsed: Parsed, given: dict[str, Any]) -> int:
        try:
            settings = GlobalOptions.from_environment(variables).with_given(given)
        except ValueError as error:
            return error_messages.print_error(terminal, [str(error), "  see: kvstore help options"], USAGE)
        terminal.color = terminal.color and not settings.no_color
        context = Context(settings, terminal, registry, connect)
        try:
            return execute(context, command, parsed)
        finally:
            context.close()

    try:
        verbs = Verbs(registry, invoke)
        if tab := variables.get(COMPLETE_VARIABLE):
            print_completions(tab, verbs)
            return 0
        with verbs.make_context(PROGRAM, list(words)) as ctx:
            return int(verbs.invoke(ctx))
    except HelpRequested as request:
        terminal.print_line(terminal.fold(request.text(terminal.paint)))
        terminal.flush()
        return 0
    except click.UsageError as error:
        return _usage(terminal, error)
    except KeyboardInterrupt:
        terminal.print_note("interrupted")
        return INTERRUPTED
    except BrokenPipeError:  # the reader of standard output has closed it: `| head`
        terminal.discard_output()
        return 0
    except OSError as error:  # standard output cannot be written, for example because the disk is full
        return error_messages.print_error(terminal, [str(error)], FAILED)


def _usage(terminal: Terminal, error: click.UsageError) -> int:
    first, *more = usage_error_lines(error)
    return error_messages.print_error(terminal, [first, *(more or ["  see: kvstore --help"])], USAGE)
