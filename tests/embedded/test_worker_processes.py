"""A module-level database or client in a program whose workers come from `multiprocessing`, by each start method."""

import subprocess
import sys

import pytest

from kvstore.testing import LocalCluster

pytestmark = [pytest.mark.cluster, pytest.mark.parametrize("method", ["forkserver", "spawn", "fork"])]

PROGRAM = """
import multiprocessing, os, sys
from concurrent.futures import ProcessPoolExecutor
import kvstore

db = {opening}

def square(number):
    return number * number

def count(_):
    try:
        return db.increment("calls")
    except kvstore.errors.ClientClosed as error:
        return str(error)

if __name__ == "__main__":
    with ProcessPoolExecutor(2, multiprocessing.get_context(sys.argv[1])) as pool:
        db.put("sum", b"%d" % sum(pool.map(square, range(4))))
        print(db.get("sum"), os.getpid(), *sorted(pool.map(count, range(2))), sep="\\n")
    db.close()
"""


def run(opening, method, folder):
    (folder / "program.py").write_text(PROGRAM.format(opening=opening))
    done = subprocess.run(
        [sys.executable, "program.py", method], cwd=folder, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_an_embedded_database_stays_with_the_parent(method, tmp_path):
    total, parent, *answers = run("kvstore.open('db')", method, tmp_path)

    assert total == "b'14'" and len(answers) == 2
    assert all(f"opened by process {parent}, and works in that one only" in each for each in answers)


def test_each_worker_connects_by_itself(method, tmp_path):
    with LocalCluster(1) as cluster:
        total, _, *answers = run(f"kvstore.connect({cluster.url!r}, timeout=60)", method, tmp_path)

    assert (total, answers) == ("b'14'", ["1", "2"])
