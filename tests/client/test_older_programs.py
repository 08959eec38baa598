"""Clients and nodes refuse a partner from before version 1.0, and name the step that ends the refusal."""

import pytest

from kvstore import errors
from kvstore.client.rpc import connection
from kvstore.testing import SimCluster
from kvstore.wire import rings


@pytest.fixture
def cluster():
    with SimCluster(1, partitions=1) as cluster:
        yield cluster


def test_an_older_client_is_refused_at_once(cluster, monkeypatch):
    with monkeypatch.context() as patch, pytest.raises(errors.VersionSkew, match="upgrade its kvstore package"):
        patch.setattr(connection, "CLIENT_LEVEL", 7)
        began = cluster.now
        cluster.client().put("key", b"value")
    assert cluster.now - began < 1
    assert cluster.client().get("key") is None


@pytest.mark.parametrize("reader", ["calls", "copiers"], ids=["page", "log"])
def test_an_older_backup_job_gets_no_rows(cluster, tmp_path, monkeypatch, reader):
    db = cluster.client()
    db.put("key", b"value")
    monkeypatch.setattr(f"kvstore.client.backup.{reader}.NEWEST_LEVEL", 8)
    with pytest.raises(errors.VersionSkew, match=r"backup job is older than version 1\.0: upgrade its kvstore package"):
        db.backup(tmp_path)


def test_a_client_writes_nothing_to_an_older_cluster_but_can_release_its_level(cluster, monkeypatch):
    encode_nodes = rings._encode_nodes

    def encode_at_level_8(ring):
        encoded = encode_nodes(ring)
        encoded.level = 8
        return encoded

    with monkeypatch.context() as patch:
        patch.setattr(rings, "_encode_nodes", encode_at_level_8)
        db = cluster.client()
        for call in (lambda: db.put("key", b"value"), lambda: db.get("key"), lambda: list(db.scan())):
            with pytest.raises(errors.VersionSkew, match="kvstore cluster level release"):
                call()
        assert db.status().nodes and db.hold_level(False) == []
    assert cluster.client().get("key") is None


def test_a_split_cannot_be_forced(cluster):
    db = cluster.client()
    with pytest.raises(errors.InvalidRequest, match="leave out `force`"):
        db.alter_keyspace("default", partitions=2, force=True)
    assert len(db.partitions()) == 1
