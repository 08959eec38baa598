"""The blocking client in programs that gevent or eventlet has patched."""

import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.testing import LocalCluster

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, partitions=1) as cluster:
        yield cluster


@pytest.mark.parametrize("order", ["patch-first", "import-first", "native-threads"])
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_a_patched_program_uses_the_client(cluster, tmp_path, library, order):
    pytest.importorskip("greenlet")
    command = [
        sys.executable,
        "-W",
        "ignore",
        Path(__file__).with_name("green_program.py"),
        library,
        order,
        cluster.url,
    ]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert (ended.returncode, ended.stdout) == (0, "done\n"), ended.stderr
    assert "Traceback" not in ended.stderr
