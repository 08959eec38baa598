"""Only an operator's request lets a real node bootstrap a cluster, and no restart repeats it."""

import shutil
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import replace

import pytest

import kvstore
from kvstore.core.errors import ConfigError
from kvstore.local.process import readiness_problem
from kvstore.server.storage.bootstrap_permit import has_permit, permit_unless_founded
from kvstore.testing import LocalCluster
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, running_cluster


@pytest.fixture
def config(tmp_path):
    return InProcessCluster(tmp_path, 1).config("n1")


def wait_until(holds):
    give_up_at = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < give_up_at
        time.sleep(0.05)


def waits_for_permit(http):
    return "kvstore node bootstrap" in readiness_problem(http)


@pytest.mark.detects("founded-nodes-get-no-permit")
async def test_only_a_directory_without_a_cluster_gets_the_permit(config, tmp_path):
    assert permit_unless_founded(config) and has_permit(config)

    async with running_cluster(tmp_path / "founded", 1) as cluster:
        founded = cluster.config("n1")
        assert not permit_unless_founded(founded) and not has_permit(founded)


@pytest.mark.parametrize("setting", [{"bootstrap": False}, {"join": ("127.0.0.1:1",)}])
def test_settings_can_forbid_it(config, setting):
    forbidding = replace(config, cluster=replace(config.cluster, **setting))
    with pytest.raises(ConfigError, match="nothing was changed"):
        permit_unless_founded(forbidding)

    permit_unless_founded(config)
    assert not has_permit(forbidding)


@pytest.mark.cluster
def test_a_command_line_that_is_repeated_on_an_empty_disk_waits(config, tmp_path):
    member = config.own_line
    line = ", ".join(f'{name} = "{getattr(member, name)}"' for name in ("id", "client", "peer", "http"))
    file = tmp_path / "n1.toml"
    file.write_text(f'[node]\nid = "n1"\ndata = "n1"\n[cluster]\nid = "shop"\nbootstrap = true\nnodes = [{{{line}}}]\n')

    @contextmanager
    def running():
        with subprocess.Popen([sys.executable, "-m", "kvstore", "node", "run", "--config", file]) as node:
            try:
                yield
            finally:
                node.kill()

    with running():
        wait_until(lambda: waits_for_permit(member.http))
        subprocess.run([sys.executable, "-m", "kvstore", "node", "bootstrap", "--config", file], check=True)
        wait_until(lambda: not readiness_problem(member.http))
        with kvstore.connect(f"kv://{member.client}") as db:
            db.put("balance", b"100")

    volume = (tmp_path / "n1").rename(tmp_path / "unmounted")
    with running():
        wait_until(lambda: waits_for_permit(member.http))

    shutil.rmtree(tmp_path / "n1")
    volume.rename(tmp_path / "n1")
    with running():
        wait_until(lambda: not readiness_problem(member.http))
        with kvstore.connect(f"kv://{member.client}") as db:
            assert db.get("balance") == b"100"


@pytest.mark.cluster
def test_a_local_node_that_began_alone_waits_until_it_is_asked_or_a_member_reaches_it():
    with LocalCluster(1) as cluster:
        http = cluster.processes.node("n1").http

        def restart_empty():
            cluster.kill("n1")
            cluster.wipe("n1")
            cluster.start("n1", wait=False)
            wait_until(lambda: waits_for_permit(http))

        restart_empty()
        cluster.bootstrap()
        cluster.wait_ready()

        others = [cluster.add_node(), cluster.add_node()]
        db = cluster.client()
        db.cluster.wait()
        db.cluster.set_replicas("default", 3)
        db.cluster.commit()
        db.cluster.wait()
        db.put("balance", b"100")

        cluster.kill(*others)
        restart_empty()
        for node in others:
            cluster.start(node, wait=False)
        cluster.wait_ready()
        assert cluster.client(near="n1").get("balance") == b"100"
