"""`bench scale` on the smallest clusters. Rates depend on the machine, so only their presence is checked."""

import json
from importlib.util import find_spec

from click.testing import CliRunner

from bench.__main__ import main
from bench.simulated import scale
from bench.simulated.node_meter import metered
from kvstore.testing import SimCluster


def test_a_grown_keyspace_is_split_and_measured_beside_a_founded_one(monkeypatch, tmp_path):
    monkeypatch.setattr(scale, "ROUND_NODES", 1)
    monkeypatch.setattr(scale, "COUNTED_CALLS", 50)
    picture = tmp_path / "scale.png"
    arguments = ["scale", "--founded", "4", "--grown", "4", "--counted", "3", "--seconds", "0.02"]
    arguments += ["--mode", "leaderless", "--call", "single", "-o", "json"]
    if has_matplotlib := find_spec("matplotlib") is not None:
        arguments += ["--picture", str(picture)]

    results = json.loads(CliRunner().invoke(main, arguments, catch_exceptions=False).stdout)

    sizes = [(peak["history"], peak["nodes"], peak["nodes_used"]) for peak in results["peaks"]]
    assert sizes == [("founded", 3, 3), ("founded", 4, 4), ("grown", 3, 3), ("grown", 4, 4)]
    assert all(peak["ratio"] > 0 for peak in results["peaks"])
    (cost,) = results["costs"]
    assert 1 < cost["frames"] < 4
    assert picture.exists() == has_matplotlib


def test_a_node_with_one_core_takes_no_step_while_it_is_busy():
    with SimCluster(1, seed=1) as cluster:
        db = cluster.client()
        began = cluster.now
        with metered(cluster, has_one_core=True) as meter:
            db.put_many({f"key{number}": b"value" for number in range(2_000)})
            cluster._cluster.machines["n1"].busy_until = cluster._cluster.now + 500_000
            db.get("key1")
        assert cluster.now - began > 0.49
        assert meter.work.cpu_s > 0 and meter.fsyncs >= 1


def test_transactions_are_refused_in_other_modes():
    done = CliRunner().invoke(main, ["scale", "--mode", "leaderless", "--call", "transaction"])
    assert done.exit_code == 2 and "--mode leader" in done.stderr
