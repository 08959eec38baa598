"""The command line: what it lists, and that it imports a subcommand only when that is called."""

import asyncio
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import uvloop
from click.testing import CliRunner

from bench.__main__ import COMMANDS, _end, main

ROOT = Path(__file__).parents[2]


def test_help_lists_every_command() -> None:
    done = CliRunner().invoke(main, ["--help"])
    assert done.exit_code == 0
    assert all(name in done.stdout for name in COMMANDS)


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_has_help(name: str) -> None:
    done = CliRunner().invoke(main, [name, "--help"])
    assert done.exit_code == 0
    assert "--output" in done.stdout


def test_an_unknown_command_is_wrong_usage() -> None:
    assert CliRunner().invoke(main, ["fly"]).exit_code == 2


def test_help_imports_no_subcommand() -> None:
    script = (
        "import sys; from bench.__main__ import main; main(['--help'], standalone_mode=False); "
        "sys.exit(sorted(m for m in sys.modules if m.startswith('bench.') and m != 'bench.__main__') or None)"
    )
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_sigterm_ends_the_benchmark_also_in_a_callback_that_drops_exceptions():
    async def interrupted():
        with suppress(SystemExit):
            _end(signal.SIGTERM, None)
        await asyncio.sleep(0)

    with pytest.raises(SystemExit, match="143"):
        uvloop.run(interrupted())
    with pytest.raises(SystemExit, match="143"):
        _end(signal.SIGTERM, None)
