"""The commands of backups against SeaweedFS on loopback. tests/s3.sh runs this file."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import suppress

import pytest

import kvstore
from kvstore.local.ports import free_ports
from kvstore.testing import LocalCluster
from tests.support.client.backups import restored
from tests.support.client.schedules import eventually

s3fs = pytest.importorskip("s3fs")
botocore_errors = pytest.importorskip("botocore.exceptions")
WEED = shutil.which(os.environ.get("WEED", "weed"))
SECRET = "a-dummy-secret"

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.cluster,
    pytest.mark.timeout(600),
    pytest.mark.skipif(WEED is None, reason="SeaweedFS is not installed"),
]


class Seaweed:
    def __init__(self, folder):
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.endpoint = f"http://127.0.0.1:{ports['s3.port']}"
        self._folder = folder
        self._options = [f"-{name}={port}" for name, port in ports.items()]
        self._options += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
        self._options += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-master.volumeSizeLimitMB=16"]

    def start(self):
        """The server takes its only user from the environment."""
        with (self._folder / "log").open("a") as log:
            command = [WEED, "server", "-s3", "-dir=.", "-volume.max=50", *self._options]
            self._process = subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log)
        eventually(self._takes_writes)

    def _takes_writes(self):
        assert self._process.poll() is None, (self._folder / "log").read_text()
        with suppress(OSError, botocore_errors.BotoCoreError):
            files = s3fs.S3FileSystem(endpoint_url=self.endpoint)
            files.makedirs("backups", exist_ok=True)
            files.pipe_file("backups/probe", b"1")
            return True
        return False

    def kill(self):
        self._process.kill()
        self._process.wait()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = Seaweed(tmp_path_factory.mktemp("seaweed"))
    variables = {
        "AWS_ENDPOINT_URL": server.endpoint,
        "FSSPEC_S3_ENDPOINT_URL": server.endpoint,
        "AWS_ACCESS_KEY_ID": "a-dummy-id",
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_MAX_ATTEMPTS": "1",
        "no_proxy": "127.0.0.1",
    }
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("AWS_", "FSSPEC_"))]:
            patch.delenv(name)
        for name, value in variables.items():
            patch.setenv(name, value)
        patch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": server.endpoint})
        try:
            server.start()
            yield server
        finally:
            server.kill()


@pytest.fixture(scope="module")
def cluster(server):
    with LocalCluster(1) as cluster:
        yield cluster


def command(cluster, line):
    return [sys.executable, "-m", "kvstore", "-c", cluster.url, "-o", "json", *line.split()]


def run(cluster, line, status=0):
    done = subprocess.run(command(cluster, line), capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    return done.stdout


def test_a_schedule_begins_new_chains_and_removes_old_ones(cluster):
    db, target = cluster.client(timeout=60), "s3://backups/not/yet"
    db.put("key", b"scheduled")
    run(cluster, f"backup schedule {target} --every 4s --keep 4s --full-every 8s")
    first = eventually(lambda: db.backup_schedule().last_backup)
    eventually(lambda: first not in [info.name for info in kvstore.list_backups(target)])
    assert json.loads(run(cluster, "backup schedule"))["last_node"] == "n1"
    run(cluster, "backup schedule --remove")
    run(cluster, f"backup verify {target}")
    assert restored(db, target) == {b"key": b"scheduled"}


def test_a_refusal_of_the_server_is_reported(cluster):
    db = cluster.client(timeout=60)
    db.schedule_backups("s3://invalid_name/kv", every="1h", keep="1d")
    assert "s3://invalid_name/kv" in eventually(lambda: (found := db.backup_schedule()).failure or found.last_backup)
    shown = [run(cluster, "backup schedule", status=1), run(cluster, "status"), cluster.processes.logs(1)]
    assert all("cannot be" in text and SECRET not in text for text in shown)
    db.remove_backup_schedule()


def test_follow_continues_after_an_outage(cluster, server):
    db, target = cluster.client(timeout=60), "s3://backups/follow"
    words = command(cluster, f"cluster backup {target} --follow 2s")
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as follow:
        try:
            follow.stdout.readline()
            server.kill()
            assert any("trying again" in line for line in follow.stderr)
            during = db.put("key", b"during the outage")
            cluster.sleep(0.1)
            db.put("key", b"later")
            server.start()
            before = len(kvstore.list_backups(target))
            eventually(lambda: len(kvstore.list_backups(target)) > before + 1)
        finally:
            follow.kill()
    assert restored(db, target, at=during) == {b"key": b"during the outage"}


def test_a_prune_leaves_no_object_of_an_old_chain(cluster):
    db, target = cluster.client(timeout=60), "s3://backups/pruned"
    *_, last = [db.backup(target, incremental=incremental) for incremental in (False, True, False)]
    run(cluster, f"backup prune {target} --keep 1ms")
    assert kvstore.verify_backups(target) == [last]
