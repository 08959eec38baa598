"""kvstore chaos and kvstore demo. The harness, package `chaos`, is a program above kvstore and replaces the process."""

import os
import sys
from collections.abc import Sequence
from typing import NoReturn

from kvstore.cli.context import Context
from kvstore.cli.parameters import Argument, ArgumentType, Option
from kvstore.cli.registry import Availability, CliCommand, Example, Parsed


def chaos(context: Context, parsed: Parsed) -> NoReturn:
    _run_harness(parsed.words("arguments") or ["--help"])


def demo(context: Context, parsed: Parsed) -> NoReturn:
    _run_harness(["demo", *(f"--{name}={value}" for name, value in parsed.items() if value is not None)])


def _run_harness(arguments: Sequence[str]) -> NoReturn:
    """Run the harness that is installed beside kvstore. `-P` keeps a `chaos.py` in the user's folder from hiding it."""
    from kvstore.local.cluster import environment

    os.execve(sys.executable, [sys.executable, "-P", "-m", "chaos", *arguments], environment())


COMMANDS = (
    CliCommand(
        ("demo",),
        "break five real nodes under load, and check that nothing is lost",
        demo,
        section="nodes",
        where=Availability.CLI,
        options=(
            Option("report", kind=ArgumentType.FILE, metavar="FILE", help="the HTML report (default: temporary)"),
            Option("drawn", kind=ArgumentType.NUMBER, help="number of random faults after the fixed ones (default 3)"),
            Option("seed", kind=ArgumentType.NUMBER, help="seed of all random choices, to repeat a run"),
        ),
        examples=(Example("demo"),),
        about="The demo starts its own cluster, and takes about two minutes. Exit code 1: a check failed.",
    ),
    CliCommand(
        ("chaos",),
        "inject faults and check histories: live | sim | check | report | scenarios",
        chaos,
        section="nodes",
        where=Availability.CLI,
        arguments=(Argument("arguments", many=True, required=False, help="a command of the harness and its options"),),
        passes_options=True,
        examples=(
            Example("chaos live --nemesis partition,loss,reorder", "real processes"),
            Example("chaos sim --mode leaderless --seeds 0-9", "virtual time"),
            Example("chaos check --model cas-register run.jsonl", "judges a history"),
            Example("chaos report run.jsonl", "writes an HTML report"),
            Example("chaos scenarios --runs 5", "tries anomalies of transactions"),
        ),
        about="`kvstore chaos` lists all commands of the harness, `kvstore chaos COMMAND --help` their options.",
    ),
)
