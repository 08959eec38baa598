"""A start checks its file only if that is suspect, and is neither silent nor endless meanwhile."""

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import kvstore
from kvstore.server.storage import damage
from kvstore.testing import LocalCluster

ENGINE = '  File "kvstore/storage/lmdb_engine/engine.py", line 1 in get'
OTHER = '  File "kvstore/server/main.py", line 1 in run'
ENDLESS_CHECK = """
import runpy, threading
from kvstore.server import startup_check
from kvstore.server.storage import damage
startup_check.REPORT_INTERVAL_S = 0.05
damage.page_problems = lambda file: threading.Event().wait()
runpy.run_module("kvstore", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("crash", "is_checked"),
    [
        (f"Aborted\n\nThread 0x1:\n{OTHER}\n\nCurrent thread 0x2:\n{ENGINE}", True),
        (f"Aborted\n\nThread 0x1:\n{ENGINE}\n\nCurrent thread 0x2:\n{OTHER}", False),
        (f"Segmentation fault\n\nThread 0x1:\n{ENGINE}", False),
        (f"Bus error\n\nCurrent thread 0x2:\n{OTHER}", True),
    ],
)
def test_only_a_crash_in_the_engine_makes_the_file_suspect(tmp_path, crash, is_checked, monkeypatch):
    monkeypatch.setattr(damage, "_SLICE_ROWS", 2)
    kvstore.open(tmp_path).close()
    progress = damage.CheckProgress()
    damage.check_suspect_file(tmp_path / "data", f"Fatal Python error: {crash}", progress)
    assert ("step 2" in str(progress)) == is_checked


@pytest.mark.cluster
def test_a_long_check_reports_until_sigterm_and_known_damage_prevents_restarts(monkeypatch):
    with LocalCluster(1) as cluster, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        cluster.stop("n1")
        folder = cluster.processes.data_path("n1")
        run = ["node", "run", "--config", next(folder.parent.glob("*.toml"))]
        (folder / "lock").write_text(32 * " " + "the data file is damaged")
        manager.bind("")
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{manager.getsockname()[1:].decode()}")

        with subprocess.Popen([sys.executable, "-c", ENDLESS_CHECK, *run]) as node:
            try:
                assert manager.recv(1_000).startswith(b"EXTEND_TIMEOUT_USEC=300000000\nSTATUS=checking the data file")
                node.send_signal(signal.SIGTERM)
                assert node.wait(60) == 0
            finally:
                node.kill()
        assert "damaged" in (folder / "lock").read_text(), "the next start checks again"

        (folder / "data/data.mdb").write_bytes(bytes(1 << 16))
        unit = (Path(kvstore.__file__).with_name("deploy") / "kvstore.service").read_text()
        status = subprocess.call([sys.executable, "-m", "kvstore", *run])
        assert f"RestartPreventExitStatus=9 {status}\n" in unit
