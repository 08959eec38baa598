"""Scheduled backups on real processes with TLS and users, of which one runs the last release and one is killed."""

import psutil
import pytest

import kvstore
from chaos.mixed_versions.revisions import node_command
from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.targets import open_target
from kvstore.local import cluster_files
from kvstore.local.cluster import NODE_COMMAND, ProcessCluster
from kvstore.local.topology import Topology
from kvstore.system.processes import facts_of
from kvstore.tls.certificate_folder import make_certificates
from tests.support.client.schedules import TIMEOUT_S, eventually
from tests.support.releases import released_tree

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

MODES = ("leader", "multileader", "leaderless")
ROWS = {b"key%03d" % number: bytes(1_000) for number in range(200)}


def restart_with_tls(cluster, folder):
    """Return the URL for root. n2 keeps the last release."""
    make_certificates(folder, {node: [] for node in cluster.nodes}, ["root"], 90)
    cluster.kill(*cluster.nodes)
    url = f"kvs{cluster.url[2:]}/?ca={folder}/ca.pem&cert={folder}/client-root.pem&key={folder}/client-root.key"
    for node in cluster.nodes:
        with cluster_files.config_file(cluster.folder, node).open("a") as file:
            own = folder / f"node-{node}"
            file.write(f'\n[tls]\nca = "{folder}/ca.pem"\ncert = "{own}.pem"\nkey = "{own}.key"\n')
        cluster.start(node, wait=False, command=None if node == "n2" else NODE_COMMAND)
    return url


def test_another_node_completes_the_backup_of_a_killed_one(tmp_path):
    target = tmp_path / "backups"
    tree = released_tree()
    with (
        ProcessCluster.create(Topology.plain(3), command=node_command(tree)) as cluster,
        kvstore.Client(restart_with_tls(cluster, tmp_path), timeout=TIMEOUT_S) as db,
    ):
        eventually(lambda: db.status().healthy)
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, partitions=2)
            db.keyspace(mode).put_many(ROWS, **({} if mode == "leader" else {"write": "all"}))
        db.access.add_user("root", "a long password", roles=["root"])
        db.access.enable()

        db.schedule_backups(target, every="1h", keep="1d", rate=100_000)
        eventually(lambda: list(target.glob("*.running")))
        first = db.backup_schedule().running_on
        (worker,) = psutil.Process(cluster.node(first).process.pid).children()
        worker.parent().kill()
        eventually(lambda: (facts := facts_of(worker.pid)) is None or facts.state in "ZX")
        assert not list(target.glob("*/manifest.json"))
        assert eventually(lambda: db.backup_schedule().last_node) != first
    with kvstore.open(tmp_path / "restored") as db:
        name = db.restore(target, users=False).backup
        assert list(Catalog(open_target(target)).get(name).access.users) == ["root"]
        assert all(dict(db.keyspace(mode).scan()) == ROWS for mode in MODES)
        assert db.backup_schedule() is None
