"""Leaders that are distant or busy while one lags: responses are late, and never current."""

import pytest

from kvstore.core.ids import NodeId
from kvstore.replication.events import RowDamaged
from tests.support.multileader.cluster import MultileaderCluster

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


@pytest.mark.parametrize("latency_ms", [20, 300, 700])
def test_a_leader_catches_up_though_responses_take_longer_than_its_timeout(latency_ms: int) -> None:
    cluster = MultileaderCluster(page_records=1)
    cluster.write(N1, b"a", b"v")
    cluster.write(N1, b"b", b"v")
    cluster.run(500)
    cluster.wipe(N3)
    cluster.start(N3)
    cluster.run_far_apart(10_000, latency_ms)
    assert not cluster.replicas[N3].state.is_recovering and cluster.tables[N3].rows == cluster.tables[N1].rows


@pytest.mark.parametrize("latency_ms", [20, 300])
def test_a_damaged_row_is_repaired_under_continuous_writes(latency_ms: int) -> None:
    cluster = MultileaderCluster()
    cluster.write(N1, b"k", b"v")
    cluster.run(500)
    cluster.tables[N1].damaged.add(b"k")
    cluster.handle_event(N1, RowDamaged(b"k"))
    cluster.write(N2, b"k", b"more")
    cluster.run_far_apart(
        3_000, latency_ms, lambda: cluster.write(N1, b"busy", b"v", cluster.tables[N1].known(b"busy").context)
    )
    assert sorted(cluster.found(cluster.read(N1, b"k")).values) == [b"more", b"v"]
