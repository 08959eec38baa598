"""kvstore without the calls that macOS and Windows lack (tests/support/emulated_system)."""

import os
import subprocess
import sys
from contextlib import closing
from errno import EIO
from pathlib import Path
from unittest.mock import Mock

import pytest
import redis

from kvstore.core.errors import OutcomeUnknown
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.storage.lmdb_engine.engine import LmdbEngine
from kvstore.system.processes import facts_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
ROOT = Path(__file__).parents[2]
TOPOLOGY = """
ports = {client = 0, http = 0, peer = 0, redis = 0}
nodes = [{id = "n1", zone = "z1"}, {id = "n2", zone = "z2"}, {id = "n3", zone = "z3"}]
"""


class EmulatedSystem:
    def __init__(self, name, folder):
        self.folder = folder
        self.environment = os.environ | {
            "EMULATED_SYSTEM": name,
            "EMULATED_SYNCS": str(folder / "syncs"),
            "PYTHONPATH": f"{ROOT / 'tests/support/emulated_system'}:{ROOT}",
            **dict.fromkeys(("XDG_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_CONFIG_HOME"), str(folder)),
        }

    def python(self, *words, stdin="", code=0):
        done = subprocess.run(
            [sys.executable, *words], input=stdin, env=self.environment, cwd=self.folder, capture_output=True, text=True
        )
        assert done.returncode == code and "Traceback" not in done.stderr, done.stderr
        return (done.stdout or done.stderr).strip()

    def kvstore(self, *words, **keywords):
        return self.python("-m", "kvstore", *words, **keywords)


@pytest.fixture(scope="module")
def macos(tmp_path_factory):
    return EmulatedSystem("macos", tmp_path_factory.mktemp("macos"))


@pytest.fixture
def windows(tmp_path):
    return EmulatedSystem("windows", tmp_path)


@pytest.fixture(scope="module")
def cluster(macos):
    """Three nodes with TLS on the emulated macOS."""
    (macos.folder / "cluster.toml").write_text(TOPOLOGY)
    try:
        macos.kvstore("local", "up", "--file", "cluster.toml", "--dir", "cluster", "--tls")
        yield ProcessCluster(macos.folder / "cluster")
    finally:
        macos.kvstore("local", "down")


def test_macos_empties_the_drive_cache_for_the_journal_and_for_lmdb(tmp_path):
    macos = EmulatedSystem("macos", tmp_path)
    macos.python(
        stdin="""
import kvstore, pathlib
syncs = pathlib.Path("syncs")
with kvstore.open("data") as db:
    syncs.write_text("")
    db.put("fruit", b"apple")
    assert "journal" in syncs.read_text()
assert "data.mdb" in syncs.read_text()
with kvstore.open("data") as db:
    assert db.get("fruit") == b"apple"
"""
    )


def test_a_commit_is_not_acknowledged_if_the_drive_cache_cannot_be_emptied(tmp_path, monkeypatch):
    with closing(LmdbEngine.open(tmp_path / "data", map_bytes_max=1 << 24)) as engine:
        monkeypatch.setattr("kvstore.storage.lmdb_engine.engine.NEEDS_FULL_FSYNC", True)
        monkeypatch.setattr("kvstore.system.files.NEEDS_FULL_FSYNC", True)
        monkeypatch.setattr("fcntl.fcntl", Mock(side_effect=OSError(EIO, os.strerror(EIO))))
        with pytest.raises(OutcomeUnknown):
            engine.begin().commit()
        assert engine.refuses_writes


def test_macos_pauses_kills_and_restarts_nodes(macos, cluster):
    macos.kvstore("put", "fruit", "apple", "--timeout", "60s")
    macos.kvstore("local", "pause", "3")
    assert "paused" in macos.kvstore("local", "status", code=5)
    macos.kvstore("local", "kill", "3")
    macos.kvstore("local", "start", "3")
    assert macos.kvstore("get", "fruit", "--node", "n3", "--timeout", "60s") == "apple"


def test_macos_runs_lua(cluster):
    with redis.Redis.from_url(cluster.record.redis_url, ssl_ca_certs=cluster.node(1).ca, socket_timeout=60) as client:
        assert client.eval("return 6 * 7", 0) == 42


def test_macos_ends_the_orphans_of_a_command_under_a_lock(macos, cluster):
    script = "sleep 300 >/dev/null 2>&1 & echo $! > orphan; kill $$"
    macos.kvstore("lock", "job", "--timeout", "60s", "--", "sh", "-c", script, code=143)
    orphan = int((macos.folder / "orphan").read_text())
    assert wait_until(lambda: (facts := facts_of(orphan)) is None or facts.state == "Z", 30)


def test_windows_has_the_client(windows, cluster):
    windows.python(
        stdin=f"""
import asyncio, kvstore
assert kvstore.discover() == []
with kvstore.connect({cluster.url!r}, timeout=60) as db:
    for number in range(20):
        db.put("number", b"%d" % number)
        assert db.get("number") == b"%d" % number
    with db.lock("door", 60), db.transaction() as tx:
        tx.put("door-state", b"open")
    db.backup("backups")

async def read():
    async with kvstore.AsyncClient({cluster.url!r}, timeout=60) as db:
        return await db.get("door-state")
assert asyncio.run(read()) == b"open"
"""
    )


def test_windows_has_the_command_line(windows, cluster):
    windows.kvstore("cert", "--client", "ada")
    script = "help\nput tree oak\nexport --to keys.jsonl\nimport keys.jsonl\nget tree | tr a-z A-Z\n"
    assert windows.kvstore("-c", cluster.url, "--timeout", "60s", stdin=script).endswith("OAK")


@pytest.mark.parametrize("line", ["local list", "demo", "node run", "node verify .", "lock a b", "-c ./data put a b"])
def test_windows_is_told_what_the_rest_needs(windows, line):
    assert "needs Linux or macOS" in windows.kvstore(*line.split(), code=2)
