"""`kvstore bench` as a process, on a cluster with TLS and users."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from dataclasses import replace

import pytest

from kvstore import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def password_file(tmp_path_factory):
    file = tmp_path_factory.mktemp("bench") / "password"
    file.write_text("root-secret\n")
    return file


@pytest.fixture(scope="module")
def cluster(password_file):
    topology = Topology.plain(1, "test", {"auth": {"root_password_file": str(password_file)}})
    with ProcessCluster.create(replace(topology, tls=True)) as cluster:
        yield cluster


@pytest.fixture
def root(cluster):
    with Client(cluster.url, user="root", password="root-secret", timeout=30) as client:
        yield client


@pytest.fixture
def bench(cluster, root, password_file, tmp_path):
    """Starts the command with a profile, and checks afterwards that it has removed its keyspace."""
    (tmp_path / "kvstore").mkdir()
    (tmp_path / "kvstore" / "config.toml").write_text(f'[profiles.measured]\nurl = "{cluster.url}"\n')
    variables = os.environ | {"XDG_CONFIG_HOME": str(tmp_path)}
    command = [sys.executable, "-m", "kvstore", "-c", "measured", "--user", "root", "--password-file", password_file]
    command += ["bench", "--workers=2", "--records=150", "--timeout=30s", "--output=json"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}

    @contextmanager
    def bench(line):
        with subprocess.Popen([*command, *line.split()], env=variables, text=True, process_group=0, **pipes) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        assert [each.name for each in root.list_keyspaces()] == ["default"]

    return bench


def wait_for(process, text):
    return next(line for line in process.stderr if text in line)


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multi-leader"])
def test_all_workloads_run(bench, mode):
    with bench(f"--mode {mode} --duration 100ms") as process:
        output, notes = process.communicate()
    assert process.returncode == 0 and "no record" not in notes, notes
    totals = [row for row in json.loads(output) if row["operation"] == "all"]
    assert [row["workload"] for row in totals] == list("ABCFDE")
    assert all(0 < row["p50_ms"] <= row["p999_ms"] <= row["max_ms"] for row in totals)


@pytest.mark.parametrize(("send", "number"), [(os.killpg, signal.SIGINT), (os.kill, signal.SIGTERM)])
def test_a_signal_ends_the_workers_and_removes_the_keyspace(bench, send, number):
    with bench("A --duration 1h") as process:
        wait_for(process, "warm-up of A")
        send(process.pid, number)
        _, notes = process.communicate()
    assert process.returncode == 130 and "Traceback" not in notes


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("--mode leaderless --write 5", 1, "a worker failed: ConsistencyNotSupported"),
        ("--workers 0", 2, "--workers"),
        ("g", 2, "'g'"),
    ],
)
def test_errors_leave_no_keyspace(bench, line, status, message):
    with bench(line) as process:
        _, notes = process.communicate()
    assert process.returncode == status and message in notes, notes
