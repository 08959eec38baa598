"""Released nodes ignore the marks of drops and restores, and leave none behind."""

from contextlib import ExitStack

import pytest

import kvstore
from chaos.mixed_versions.processes import mixed_cluster
from kvstore.core.errors import ConfigError
from kvstore.local.topology import Topology


@pytest.mark.cluster
@pytest.mark.heavy
def test_drops_and_restores_end_whichever_version_leads(tmp_path):
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(mixed_cluster("57729df9", Topology.plain(3, "marks")))
        except ConfigError as error:
            pytest.skip(str(error))
        db = stack.enter_context(kvstore.Client(cluster.url, timeout=60))
        db.put("key", b"value")
        db.backup(tmp_path)
        for node in cluster.nodes:
            db.route_to(node=node)
            for leader in ("n1", "n2"):
                db.transfer_leader(0, leader)
                db.restore(tmp_path, replace=True)
                assert db.get("key") == b"value"
                assert "restore" not in str([report["problems"] for report in db.status().nodes])
