"""A cluster of real processes that is founded locked, with the command line: lost disks, new nodes and a recovery."""

import json
import os
import subprocess

import pytest

from kvstore.core.errors import PermissionDenied, Unauthenticated
from kvstore.local.cluster_files import log_file
from kvstore.local.clusters import status
from kvstore.local.process import wait_until
from kvstore.testing import LocalCluster
from tests.support.forks.servers import forked_kvstore

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


def test_users_outlive_kills_lost_disks_and_a_recovery(tmp_path):
    (file := tmp_path / "password").write_text("root-secret\n")
    with LocalCluster(3, settings={"auth": {"root_password_file": str(file)}}, history_versions=2) as cluster:
        processes = cluster.processes

        def kvstore(line, stdin="", status=0, login=("--user", "root", "--password-file", str(file)), **variables):
            command = [*forked_kvstore(), "-c", cluster.url, "--timeout", "30s", *login, *line.split()]
            done = subprocess.run(command, capture_output=True, text=True, input=stdin, env=os.environ | variables)
            assert done.returncode == status, done.stderr
            return done.stdout + done.stderr

        assert "requires a login" in kvstore("get a", login=(), status=10)
        kvstore("role add shop")
        kvstore("grant shop read,write default --prefix cart:")
        kvstore("user add ada --role shop", stdin="ada-secret\n")
        token = kvstore("token create ada").strip()
        assert kvstore("whoami", login=(), KVSTORE_TOKEN=token) == "ada\n"
        ada = cluster.client(near="n1", user="ada", password="ada-secret", timeout=30)
        ada.put("cart:1", b"milk", acks="all")
        kvstore("revoke shop write default --prefix cart:")
        processes.kill("n1", "n2", "n3")
        processes.wipe("n2")
        for node in cluster.nodes:
            processes.start(node, wait=False)
        processes.wait_ready()
        assert ada.get("cart:1") == b"milk"
        with pytest.raises(PermissionDenied):
            ada.put("cart:1", b"tea")
        with pytest.raises(Unauthenticated):
            cluster.client(user="ada", password="wrong-secret", timeout=30).get("cart:1")

        processes.add_node("n4")
        assert wait_until(lambda: all(node.is_up and node.document for node in status(processes).nodes), 60)
        assert all(json.loads(row)["reads_per_s"] is not None for row in kvstore("top --once -o jsonl").splitlines())
        cluster.partition(["n4"])
        cluster.heal()

        processes.kill("n2", "n3", "n4")
        kvstore("cluster recover n2 n3 n4 --yes")
        assert "user 'ada' needs write" in kvstore("put cart:1 tea", login=(), status=10, KVSTORE_TOKEN=token)
        kvstore("get cart:1", login=(), status=10)
        logs = "".join(log_file(processes.folder, node).read_text() for node in ("n1", "n2", "n3"))
        assert "action=recover result=ok" in logs and "login failed: user=ada address=127.0.0.1:" in logs
        assert "-secret" not in logs and token not in logs
