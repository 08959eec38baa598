"""Clusters of the format levels 1 to 7 are migrated under faults, and the verdict notices what is lost."""

from contextlib import closing
from textwrap import dedent

import msgspec
import pytest
from click.testing import CliRunner

from chaos.migration import run
from chaos.migration.command import migration
from chaos.migration.records import OldCluster, Tally
from chaos.migration.run import restore_old_disks, run_migration_seed
from chaos.migration.writer import WRITING_REVISION, old_writer
from kvstore.testing import SimCluster
from tests.support.releases import ReleasedProgram, released_tree
from tests.support.seeds import heavy_after

SINGLE_NODE_SEED = 6


@pytest.fixture(scope="module")
def write():
    with old_writer(released_tree(WRITING_REVISION)) as writer:
        yield writer


@pytest.mark.detects("emptied-groups-keep-their-rows")
@pytest.mark.parametrize("seed", heavy_after(2, dict.fromkeys([0, 4, *range(32)])))
def test_nothing_is_lost_and_the_cluster_serves(write, seed):
    report = run_migration_seed(seed, write)
    assert report.violations == []
    assert report.rounds_before_rise > 0


def test_the_verdict_misses_writes_that_the_disks_do_not_have(write, monkeypatch):
    def write_and_boast(level, seed):
        old = write(level, seed)
        old.ledger.values["leaderless"]["never written"] = [b"value"]
        old.ledger.counters["multileader-crdt"] = Tally(1_000, 1_000)
        old.ledger.transfers["account:eve"] = Tally(1, 1)
        return old

    monkeypatch.setattr(run, "PATIENCE_S", 5)
    value, counter, account = run_migration_seed(SINGLE_NODE_SEED, write_and_boast).violations
    assert "never written is None" in value and "the counter is" in counter and "account:eve has 0 and 0" in account


def test_a_coordinator_that_has_missed_a_renewal_at_level_6_keeps_the_content(tmp_path):
    file = tmp_path / "cluster.json"
    program = f"""
        import msgspec, pathlib
        from chaos.migration.old_cluster import Ledger, OldCluster, SimCluster, read_disk, set_newest_level
        set_newest_level(6)
        with SimCluster(mode="leaderless", conflicts="crdt", partitions=1) as cluster:
            db = cluster.client(near="n1")
            db.set("cart").add("tea")
            db.expire("cart", 2)
            cluster.sleep(0.1)
            cluster.kill("n3")
            db.persist("cart")
            disks = {{name: read_disk(machine) for name, machine in cluster._cluster.machines.items()}}
            old = OldCluster(disks, cluster.now, Ledger(), [], "")
        pathlib.Path({str(file)!r}).write_bytes(msgspec.json.encode(old))
    """
    with closing(ReleasedProgram(released_tree(WRITING_REVISION))) as release:
        release.run(dedent(program))

    with SimCluster() as cluster:
        cluster.kill(*cluster.nodes)
        restore_old_disks(cluster._cluster, msgspec.json.decode(file.read_bytes(), type=OldCluster))
        cluster._set_repair_paused(True)
        cluster.mend()
        written = cluster.client(near="n3").set("cart").add_in_full("jam")
        assert written.receipt.node == "n3"
        assert cluster.client().set("cart").value() == {"tea", "jam"}


@pytest.mark.heavy
def test_the_command_reports_each_seed():
    released_tree(WRITING_REVISION)  # skips the test without the git history
    result = CliRunner().invoke(migration, ["--seeds", str(SINGLE_NODE_SEED)])
    assert result.exit_code == 0, result.output
    assert result.output.startswith("seed 6, level 7, 1 nodes: valid") and result.output.endswith("1 seeds, 0 failed\n")


def test_an_unknown_rule_is_refused():
    result = CliRunner().invoke(migration, ["--broken", "no-such-rule"])
    assert result.exit_code == 2 and "there is no rule no-such-rule" in result.output
