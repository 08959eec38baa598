"""A leader whose transfer is interrupted still gets the operation ids, and removes the attempt of a deleted write."""

import pytest

from kvstore.replication.multileader.messages import FetchState
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.steps import N1, N2, N3, join, run_until


def cluster_with_attempt_at_n1() -> MultileaderCluster:
    """Return a cluster in which n1 is cut off with an attempt of a deleted write, and n3 has lost its disk."""
    cluster = MultileaderCluster(page_records=1)
    cluster.check = lambda name: None  # type: ignore[method-assign]  # the model knows of no retries
    for key in (b"a", b"b"):
        cluster.write(N2, key, b"v")
    cluster.run(500)
    cluster.cut_off(N1)
    for name in (N1, N2):
        cluster.write(name, b"k", b"deleted", sequence=3)
        cluster.run(500)
    cluster.write(N2, b"k", None)
    cluster.run(500)
    cluster.wipe(N3)
    cluster.start(N3)
    return cluster


def values_after_attempt(cluster: MultileaderCluster) -> list[bytes]:
    """Let n1 reach only n3, and return the values there."""
    cluster.run(3_000)
    cluster.cut_off(N2)
    join(cluster, N1, N3)
    cluster.run(3_000)
    return cluster.tables[N3].known(b"k").values


def test_after_a_crash_between_two_pages() -> None:
    cluster = cluster_with_attempt_at_n1()
    run_until(cluster, lambda: cluster.tables[N3].rows)
    cluster.crash(N3)
    cluster.start(N3)

    assert values_after_attempt(cluster) == []


@pytest.mark.detects("ids-are-copied-when-a-source-returns")
def test_after_the_source_was_away_and_clients_were_served() -> None:
    cluster = cluster_with_attempt_at_n1()
    run_until(
        cluster, lambda: any(isinstance(each, FetchState) and each.wants_operations for *_, each in cluster.in_flight)
    )
    cluster.in_flight.clear()
    cluster.cut_off(N2)
    cluster.run(1_000)
    assert not cluster.replicas[N3].state.is_recovering
    join(cluster, N2, N3)

    assert values_after_attempt(cluster) == []
