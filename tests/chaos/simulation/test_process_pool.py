"""Several processes give the results of one, and exit with their parent."""

import subprocess
import sys
from pathlib import Path

from chaos.simulation.process_pool import map_in_processes

LONG_WORK = """
from chaos.simulation.process_pool import map_in_processes
list(map_in_processes(exec, ["import os, time; os.write(1, b'+'); time.sleep(100)"] * 2, 2))
"""


def test_several_processes_give_the_results_of_one() -> None:
    assert list(map_in_processes(abs, range(-9, 9), 2, chunk=2)) == list(map_in_processes(abs, range(-9, 9), 1))


def test_workers_exit_when_their_parent_is_killed() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", LONG_WORK], cwd=Path(__file__).parents[3], stdout=subprocess.PIPE
    ) as parent:
        assert parent.stdout is not None
        assert parent.stdout.read(2) == b"++"  # both workers have begun
        parent.kill()
        assert parent.communicate(timeout=50) == (b"", None)  # it ends when no process can write any more
