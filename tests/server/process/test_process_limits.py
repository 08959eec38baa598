"""A node whose process lacks open files or threads, or whose data directory is gone."""

import resource
import shutil
import threading
from dataclasses import replace

import pytest

import kvstore
from kvstore.node.config import NodeConfig, TlsConfig
from kvstore.server import main
from tests.support.server.real_nodes import running_cluster, until


@pytest.mark.parametrize(("files", "connections"), [(64, 1), (1_024, 464), (1 << 20, 10_000)])
def test_clients_cannot_take_the_files_of_the_node(monkeypatch, files, connections):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files, files))
    assert main._within_file_limit(NodeConfig.single("data")).limits.connections_max == connections


def test_a_session_with_tls_counts_as_four_files(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1_024, 1_024))
    config = replace(NodeConfig.single("data"), tls=TlsConfig(ca="ca", cert="cert", key="key"))
    assert main._within_file_limit(config).limits.connections_max == 232


@pytest.mark.parametrize("started", [1, 2])
def test_a_database_opens_after_an_attempt_that_got_too_few_threads(tmp_path, monkeypatch, started):
    start, left = threading.Thread.start, iter(range(started))

    def start_a_few(self):
        if next(left, None) is None:
            raise RuntimeError("can't start new thread")
        start(self)

    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="new thread"):
        patch.setattr(threading.Thread, "start", start_a_few)
        kvstore.open(tmp_path / "data").close()
    with kvstore.open(tmp_path / "data") as db:
        db.put("key", b"value")


async def test_a_node_warns_if_its_data_directory_was_removed(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster:
        assert not cluster.one.directory.warnings()
        shutil.rmtree(tmp_path / "n1")
        await until(lambda: "was removed or replaced" in " ".join(cluster.one.node.status.warnings), "no warning")
