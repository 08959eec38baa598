"""The rebuild of a lost disk while another of five replicas is being rebuilt, too."""

import pytest

from kvstore.core.ids import NodeId
from kvstore.replication.events import PeerDown, PeerUp, TimePassed
from kvstore.replication.leaderless.messages import PageFetched
from tests.support.leaderless.cluster import LeaderlessCluster

N1, N2, N3, N4, N5 = map(NodeId, ("n1", "n2", "n3", "n4", "n5"))
KEYS = [b"a", b"b", b"c"]


def write_to(cluster: LeaderlessCluster, names: tuple[NodeId, ...], key: bytes) -> None:
    """Write a key that only these replicas get."""
    write = cluster.write(names[0], key, b"v", needed=len(names))
    cluster.in_flight = [each for each in cluster.in_flight if each[1] in names]
    cluster.settle()
    cluster.wrote(write)


@pytest.mark.parametrize("other", [N2, N3, N4])
@pytest.mark.detects("rebuilds-do-not-wait-for-each-other")
def test_two_replicas_that_have_lost_their_disks_do_not_wait_for_each_other(other: NodeId) -> None:
    cluster = LeaderlessCluster(5, batch_records_max=1)
    for key in KEYS:
        write_to(cluster, (N1, other, N5), key)
    for name in (N1, other):
        cluster.wipe(name)
    for name in (N1, other):
        cluster.start(name, recovering=True)
    cluster.run(5_000)
    for name in (N1, other):
        assert not cluster.replicas[name].state.is_recovering and sorted(cluster.tables[name].rows) == KEYS


@pytest.mark.detects("rebuild-takes-complete-pages")
def test_a_source_that_is_rebuilt_between_two_pages_is_copied_from_the_beginning() -> None:
    cluster = LeaderlessCluster(5, batch_records_max=1)
    write_to(cluster, (N2, N3, N5), b"a")
    for key in KEYS[1:]:
        write_to(cluster, (N1, N4, N5), key)
    for name in (N2, N3):
        cluster.wipe(name)
    cluster.start(N2, recovering=True)
    cluster.handle_event(N2, PeerDown(N5))
    cluster.run(1_000)
    assert sorted(cluster.tables[N2].rows) == KEYS[1:]

    cluster.start(N3, recovering=True)
    is_page_of_n2 = False
    while not is_page_of_n2:
        if not cluster.in_flight:
            cluster.now += 100
            cluster.handle_event(N3, TimePassed())
            continue
        sender, _, message = cluster.in_flight[0]
        is_page_of_n2 = sender == N2 and isinstance(message, PageFetched)
        cluster.deliver()
    paused = cluster.replicas.pop(N3)
    cluster.handle_event(N2, PeerDown(N3))
    cluster.handle_event(N2, PeerUp(N5))
    cluster.run(2_000)
    assert not cluster.replicas[N2].state.is_recovering
    cluster.replicas[N3] = paused
    cluster.run(5_000)
    assert not paused.state.is_recovering and sorted(cluster.tables[N3].rows) == KEYS
