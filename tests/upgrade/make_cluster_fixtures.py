"""Makes the fixtures of released clusters: `python -m tests.upgrade.make_cluster_fixtures`.

Each has the directories of three nodes twice: as a kill of all nodes leaves them, and after an orderly stop. The first
three fixtures are stages of one cluster, which 2c0d979 founded. The last one was founded at level 2.
"""

import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import kvstore
from chaos.mixed_versions.revisions import checkout, node_command
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from tests.upgrade import fixtures
from tests.upgrade.archives import pack
from tests.upgrade.make_fixture import DATA

CLUSTERS = DATA / "clusters"
LAST_KEYS = [f"last:{number}" for number in range(16)]
"""Written just before the end, with the name of the fixture as their value. So a kill leaves them only in the logs."""


@contextmanager
def founded(tree):
    """Yield a cluster with all features, as the nodes and the client of a revision write them, and their facts."""
    with ProcessCluster.create(Topology.plain(3, "stage"), command=node_command(tree)) as cluster:
        command = [sys.executable, "-P", fixtures.__file__, cluster.url]
        facts = subprocess.run(command, env={"PYTHONPATH": str(tree)}, stdout=subprocess.PIPE, check=True).stdout
        with kvstore.Client(cluster.url, timeout=60) as db:
            yield cluster, db, facts


def capture(cluster, db, facts, name):
    """Write a fixture, and leave the cluster stopped."""
    db.put_many(dict.fromkeys(LAST_KEYS, name.encode()))
    with tempfile.TemporaryDirectory() as folder:
        for node in cluster.nodes:
            cluster.pause(node)
        for node in cluster.nodes:
            shutil.copytree(cluster.data_path(node), Path(folder, "killed", node))
        for node in cluster.nodes:
            cluster.begin_stop(node)
        assert wait_until(lambda: all(cluster.state(node) == "stopped" for node in cluster.nodes), 60)
        for node in cluster.nodes:
            shutil.copytree(cluster.data_path(node), Path(folder, "stopped", node))
        Path(folder, fixtures.FACTS).write_bytes(facts)
        pack(Path(folder), CLUSTERS / f"{name}.tar.xz")


def start(cluster, nodes, tree):
    for node in nodes:
        cluster.start(node, wait=False, command=node_command(tree))
    cluster.wait_ready()


def is_migrating(db):
    """Return whether some of the 16 partitions in leader mode have migrated, and the others have not."""
    return all(0 < report["format_level"]["single_groups"] < 14 for report in db.status().nodes)


def main():
    CLUSTERS.mkdir(exist_ok=True)
    with checkout("2c0d979") as first, checkout("57729df9") as second:
        with founded(first) as (cluster, db, facts):
            capture(cluster, db, facts, "2c0d979")
            start(cluster, ["n1", "n2"], second)
            db.hold_level(True)
            start(cluster, ["n3"], second)
            capture(cluster, db, facts, "57729df9-held")
            start(cluster, cluster.nodes, second)
            db.hold_level(False)
            assert wait_until(lambda: is_migrating(db), 60)
            capture(cluster, db, facts, "57729df9-migrating")
        with founded(second) as (cluster, db, facts):
            capture(cluster, db, facts, "57729df9-level-2")


if __name__ == "__main__":
    main()
