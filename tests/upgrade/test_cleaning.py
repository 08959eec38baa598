"""The manual's commands remove the heap that release 1.0 has left in the file of an embedded database and of a node."""

import platform
from contextlib import closing

import pytest

import kvstore
from chaos.mixed_versions.revisions import node_command
from kvstore.cli import main
from kvstore.local.cluster import NODE_COMMAND, ProcessCluster
from kvstore.local.topology import Topology
from tests.support.releases import ReleasedProgram, released_tree
from tests.upgrade.archives import RELEASES

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(300),
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc"),
]

HEAP = b"#" * 8
FILLED_HEAP = ("MALLOC_PERTURB_", str(0xFF ^ HEAP[0]))
"""With this variable, glibc fills all memory that it hands out with the complement of the byte."""
ROWS = {b"key:%d" % size: b"v" * size for size in (10, 3_000, 5_000, 20_000)}


def files_with_heap(folder):
    return [file.name for file in folder.rglob("*") if file.is_file() and HEAP in file.read_bytes()]


def test_a_closed_folder_is_cleaned_and_keeps_its_level(tmp_path, monkeypatch):
    monkeypatch.setenv(*FILLED_HEAP)
    with closing(ReleasedProgram(released_tree(RELEASES["1.0"]))) as old:
        opening = f"with kvstore.open({str(tmp_path)!r}) as db:"
        old.run(f"{opening} db.put_many({ROWS})")
        assert files_with_heap(tmp_path) == ["data.mdb"]

        assert main(["node", "compact", "--data", str(tmp_path)]) == 0

        assert files_with_heap(tmp_path) == []
        old.run(f"{opening} assert dict(db.scan()) == {ROWS}")


def test_an_upgraded_node_is_cleaned_while_it_serves_and_stays_clean():
    filling = ("/usr/bin/env", "=".join(FILLED_HEAP))
    old_node = (*filling, *node_command(released_tree(RELEASES["1.0"])))
    with ProcessCluster.create(Topology.plain(1), command=old_node) as cluster:
        with kvstore.Client(cluster.url, timeout=60) as db:
            db.put_many(ROWS)
        cluster.stop("n1")
        cluster.start("n1", command=(*filling, *NODE_COMMAND))
        assert files_with_heap(cluster.data_path("n1")) == ["data.mdb"]

        assert main(["-c", cluster.url, "--timeout", "60s", "node", "compact"]) == 0

        with kvstore.Client(cluster.url, timeout=60) as db:
            assert dict(db.scan()) == ROWS
            db.put_many(ROWS)
        cluster.stop("n1")
        assert files_with_heap(cluster.data_path("n1")) == []
