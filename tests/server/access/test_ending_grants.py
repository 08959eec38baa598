"""A grant ends with its keyspace, unless another keyspace is meant to take its place."""

import pytest

from kvstore.access.actions import AddRole, AlterRole
from kvstore.core import format_levels
from kvstore.core.format_levels import ENDING_GRANTS
from tests.support.cli.real_client import command_line_on
from tests.support.gateway.api_client import api_of
from tests.support.server.gated_simulation import GatedCluster
from tests.support.server.locked_cluster import change, may
from tests.support.server.real_nodes import running_cluster


@pytest.fixture
def cluster(request, monkeypatch):
    """The user `app` may read `default`. The parameter is the format level."""
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", getattr(request, "param", ENDING_GRANTS.level))
    with GatedCluster(partitions=1) as cluster:
        cluster.lock(*may("r", "default"))
        assert readable_at(cluster) == list(cluster.nodes)
        yield cluster


def readable_at(cluster):
    return [name for name in cluster.nodes if cluster.run(cluster[name].admits_read("app", b"key"))]


def grants_of(db, role):
    return set(db.access.describe().roles[role])


@pytest.mark.detects("grants-end-with-their-keyspace")
def test_a_grant_does_not_open_a_later_keyspace_of_that_name(cluster):
    db = cluster.client()
    lasting = {*may("a", "default"), *may("r", "default2"), *may("w", "")}
    cluster.change(AddRole("mixed"), AlterRole("mixed", grant=(*lasting, *may("rwa", "default", b"eu:"))))

    db.drop_keyspace("default")
    db.create_keyspace("default", partitions=1)
    assert readable_at(cluster) == []
    assert grants_of(db, "mixed") == lasting

    for name in cluster.nodes:
        cluster.kill(name)
    for name in cluster.nodes:
        cluster.start(name)
    cluster.sleep(5)
    assert readable_at(cluster) == [] and grants_of(db, "app") == set()


@pytest.mark.parametrize("cluster", [ENDING_GRANTS.level - 1], indirect=True)
def test_beside_nodes_of_the_last_release_a_drop_changes_no_grant(cluster):
    db = cluster.client()
    db.drop_keyspace("default")
    assert grants_of(db, "app") == set(may("r", "default"))


def test_grants_stay_on_request_and_through_splits_and_restores(cluster, tmp_path):
    db = cluster.client()
    assert command_line_on(db)("keyspace", "drop", "default", "--keep-grants", "--yes").code == 0
    db.create_keyspace("default", mode="leaderless", partitions=1)
    db.put("key", b"value")
    db.alter_keyspace("default", partitions=2)
    db.backup(tmp_path, keyspaces=["default"])
    for drop_first in (False, True):
        db.restore(tmp_path, replace=True, drop_first=drop_first)
        assert readable_at(cluster) == list(cluster.nodes)


def test_a_copy_that_replaces_its_source_takes_the_grants_of_that_and_ends_its_own(cluster):
    db = cluster.client()
    db.put("key", b"value")
    cluster.change(AlterRole("app", grant=may("r", "copy")))
    assert command_line_on(db)("keyspace", "copy", "default", "copy", "--replace", "--yes").code == 0
    assert grants_of(db, "app") == set(may("r", "default"))


async def test_a_drop_over_http_keeps_the_grants_only_on_request(tmp_path, monkeypatch):
    monkeypatch.setattr(format_levels, "NEWEST_LEVEL", ENDING_GRANTS.level)
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        await change(cluster, AddRole("app"), AlterRole("app", grant=may("r", "reports")))
        for query, left in (("?keep_grants=true", may("r", "reports")), ("", ())):
            assert (await api.put("reports", json={"partitions": 1})).status == 201
            assert (await api.delete(f"reports{query}")).status == 204
            assert cluster.one.node.replicas.metadata.access.roles["app"] == left
