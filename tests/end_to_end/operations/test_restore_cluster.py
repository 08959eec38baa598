"""Restores into real nodes: one whose process is killed, and one without room for a second copy."""

import signal
import subprocess
import sys

import pytest

from kvstore import errors
from kvstore.testing import LocalCluster
from tests.support.client.backups import MODES
from tests.support.forks.servers import forked_kvstore

pytestmark = pytest.mark.cluster

KILLED_RESTORE = """
import os, signal, sys, kvstore
kill = lambda progress: os.kill(os.getpid(), signal.SIGKILL)
kvstore.connect(sys.argv[1], timeout=60).restore(sys.argv[2], replace=True, progress=kill)
"""


def test_a_killed_restore_leaves_the_present_keys_in_service(tmp_path):
    with LocalCluster(3) as cluster:
        db = cluster.client(timeout=60)
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, partitions=2)
            db.keyspace(mode).put("saved", b"1")
        db.backup(tmp_path)
        for mode in MODES:
            db.keyspace(mode).put("later", b"1")
        assert subprocess.call([sys.executable, "-c", KILLED_RESTORE, cluster.url, tmp_path]) == -signal.SIGKILL
        assert all(db.keyspace(mode).get("later") for mode in MODES)
        command = [*forked_kvstore(), "-c", cluster.url]
        status = subprocess.run([*command, "status"], capture_output=True, text=True, check=False)
        assert "hidden keyspaces default~" in status.stdout + status.stderr
        subprocess.run([*command, "cluster", "restore", tmp_path, "--replace", "--yes"], check=True)
        assert len(db.list_keyspaces(latest=True)) == db.status().nodes[0]["keyspaces"] == 4
        assert all(dict(db.keyspace(mode).scan()) == {b"saved": b"1"} for mode in MODES)


@pytest.mark.parametrize("mode", [MODES[0], *(pytest.param(mode, marks=pytest.mark.heavy) for mode in MODES[1:])])
def test_without_room_for_both_the_present_keys_can_be_dropped_first(tmp_path, mode):
    rows = {b"%d" % number: bytes(100_000) for number in range(200)}
    storage = {"map_bytes_start": 1 << 20, "map_bytes_max": 56 << 20}
    with LocalCluster(1, mode=mode, partitions=1, settings={"storage": storage}) as cluster:
        db = cluster.client(timeout=60)
        for key, value in rows.items():
            db.put(key, value)
        db.backup(tmp_path)
        with pytest.raises(errors.StorageFull, match=r"n1 lacks about .*nothing was changed.*--drop-first"):
            db.restore(tmp_path, replace=True)
        db.put("later", b"the disk is not full")
        with pytest.raises(errors.InvalidRequest, match="needs replace"):
            db.restore(tmp_path, drop_first=True)
        db.restore(tmp_path, replace=True, drop_first=True)
        assert dict(db.scan()) == rows
