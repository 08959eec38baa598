"""Schemathesis sends valid and invalid requests to a real node, and compares the answers with the OpenAPI document."""

import os
import subprocess

import pytest

import kvstore
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

PROGRAM = os.environ.get("SCHEMATHESIS")
pytestmark = [
    pytest.mark.heavy,
    pytest.mark.cluster,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not PROGRAM, reason="tests/openapi.sh runs this"),
]
CONFIG = """
[checks.positive_data_acceptance]
# A schema cannot say which versions exist, or what the mode of a keyspace allows.
expected-statuses = ["2XX", "304", "404", "409", "410", "412", "422"]

[parameters]
"query.timeout" = "30s"  # with a tiny one, 504 is the right answer
"""
OF_KEYS = r"^/v1/keyspaces/\{keyspace\}/"


@pytest.fixture(scope="module")
def cluster():
    with ProcessCluster.create(Topology.plain(1, "http")) as cluster:
        yield cluster


def check(cluster, folder, config, *options):
    (folder / "schemathesis.toml").write_text(config, encoding="utf-8")
    url = f"http://{cluster.node(1).http}/v1/openapi.json"
    command = [PROGRAM, "run", url, "--checks", "all", "--max-examples", "30", "--no-color", *options]
    run = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    print(run.stdout, run.stderr)
    assert run.returncode == 0
    assert "Traceback" not in cluster.logs(1)


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_the_routes_of_keys(cluster, tmp_path, mode):
    with kvstore.Client(cluster.url) as db:
        db.create_keyspace(mode, mode=mode, partitions=2)
    config = f'{CONFIG}"path.keyspace" = "{mode}"\n'
    waiting = ("--exclude-operation-id", "watch_keys", "--exclude-operation-id", "take_job")
    check(cluster, tmp_path, config, "--include-path-regex", OF_KEYS, *waiting)


def test_the_routes_of_keyspaces(cluster, tmp_path):
    check(cluster, tmp_path, CONFIG, "--exclude-path-regex", OF_KEYS)
