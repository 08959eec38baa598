"""A cluster and an offline leader under faults: long disconnects, crashes, and compacted logs."""

import pytest

from kvstore.faults import Crash, Heal, Restart
from kvstore.faults.units import MILLI
from tests.support.offline_bond import Bond
from tests.support.seeds import heavy_after


@pytest.mark.each_value_once
@pytest.mark.parametrize("prefix", [b"", b"a"])
@pytest.mark.parametrize("seed", heavy_after(2, range(6)))
def test_cluster_and_offline_leader_converge(seed: int, prefix: bytes) -> None:
    bond = Bond(seed, prefix)
    cluster, away, rng = bond.cluster, bond.away, bond.rng
    for _ in range(300):
        bond.write(rng.choice(bond.machines))
        cluster.run_for(rng.choice((1, 10, 100)) * MILLI)
        what = rng.random()
        if what < 0.03:
            away.is_offline = not away.is_offline
        elif what < 0.05:
            away.crash(torn=True)
        elif what < 0.07:
            cluster.inject(Crash((rng.choice(cluster.names),)))
        elif what < 0.15:
            cluster.inject(Restart(tuple(cluster.names)))
            if away.node is None:
                away.start()
    cluster.inject(Heal())
    if away.node is None:
        away.start()
    away.is_offline = False
    bond.until(bond.is_even)
    assert sum(map(len, bond.records(away))) > 3
