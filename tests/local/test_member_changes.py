"""The commands of docs/operate/resize.md that change members, on real processes and in all modes."""

import pytest

import kvstore
from kvstore.testing import LocalCluster
from tests.support.cli.real_client import command_line_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
MODES = {"default": "leader", "carts": "leaderless", "notes": "multileader"}


def test_a_node_is_replaced_and_another_one_leaves():
    with LocalCluster(nodes=3, partitions=1) as cluster, kvstore.Client(cluster.url, timeout=60) as db:
        run = command_line_on(db)
        for name in ("carts", "notes"):
            db.create_keyspace(name, mode=MODES[name], replicas=3, write_quorum=2)

        def change(*words):
            for name in MODES:
                db.keyspace(name).put(" ".join(words), b"v")
            result = run(*words, "--yes")
            assert result.code == 0, result.err

        cluster.kill("n3")
        cluster.add_node()
        for plan in db.cluster.progress(timeout=60):
            if [each.node for each in plan.members if each.is_up and each.state == "up"] == ["n1", "n2", "n4"]:
                break
        change("cluster", "replace", "n3", "n4")
        for name in MODES:
            change("keyspace", "alter", name, "-n", "2", "--stage")
        change("cluster", "leave", "n1", "--stage")
        change("cluster", "commit")
        db.cluster.wait(timeout=60)
        assert [node.id for node in db.nodes()] == ["n2", "n4"]
        assert [len(list(db.keyspace(name).scan())) for name in MODES] == [6, 6, 6]
