"""Runs `chaos check` in the test's process."""

from pathlib import Path

from click.testing import CliRunner, Result

from chaos.__main__ import main

ROOT = Path(__file__).parents[3]


def run(*arguments: str, text: str | bytes = "") -> Result:
    return CliRunner().invoke(main, ["check", *arguments], input=text)


def last_line(result: Result) -> str:
    return result.stdout.rstrip("\n").rsplit("\n", 1)[-1].split(":")[0]
