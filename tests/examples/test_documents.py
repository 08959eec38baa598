"""The examples of documents check their own results."""

import pytest

from kvstore.testing import SimCluster
from tests.support.examples.scripts import import_script, run_script


@pytest.mark.heavy
@pytest.mark.cluster
@pytest.mark.program("documents")
def test_on_real_processes():
    assert "none missing or stale" in run_script("documents", "--photos", 300)


@pytest.mark.parametrize("seed", range(2))
def test_work_orders_in_the_simulation(seed, capsys):
    work_orders = import_script("work_orders")
    with SimCluster(nodes=2, seed=seed) as cluster:
        cluster.client().create_keyspace(work_orders.KEYSPACE, mode="multileader")
        work_orders.run(cluster, cluster.device("tablet", keyspace=work_orders.KEYSPACE))
    assert "done: bring a ladder; new hinge" in capsys.readouterr().out


@pytest.mark.heavy
@pytest.mark.cluster
@pytest.mark.program("work_orders")
def test_work_orders_on_real_processes():
    assert "done: bring a ladder; new hinge" in run_script("work_orders")
