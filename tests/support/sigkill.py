"""A program that prints numbers, one a line, until it is killed with SIGKILL."""

import subprocess
import sys
from pathlib import Path
from textwrap import dedent

ROOT = Path(__file__).parents[2]


def last_output(program: str, *args: str, lines: int, before: int) -> int:
    """Run Python text until it has printed this number of lines, kill it, and return its last complete number.

    Output up to its death counts. `before`: the last number of earlier runs.
    """
    output = before
    command = [sys.executable, "-c", dedent(program), *args]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT, text=True) as process:
        assert process.stdout is not None
        try:
            for _ in range(lines):
                output = int(process.stdout.readline())
        finally:
            process.kill()
        for line in process.stdout:
            if line.endswith("\n"):
                output = int(line)
    return output
