"""The rebuild of a lost disk while another of five replicas is being rebuilt, too."""

import pytest

from kvstore.core.ids import NodeId
from kvstore.replication.events import PeerDown, PeerUp, RowDamaged, TimePassed
from kvstore.replication.leaderless.messages import OperationsFetched, PageFetched
from tests.support.leaderless.cluster import LeaderlessCluster

N1, N2, N3, N4, N5 = map(NodeId, ("n1", "n2", "n3", "n4", "n5"))
KEYS = [b"a", b"b", b"c"]


def write_to(cluster: LeaderlessCluster, names: tuple[NodeId, ...], key: bytes) -> None:
    """Write a key that only these replicas get."""
    write = cluster.write(names[0], key, b"v", needed=len(names))
    cluster.in_flight = [each for each in cluster.in_flight if each[1] in names]
    cluster.settle()
    cluster.wrote(write)


def deliver_until(cluster: LeaderlessCluster, is_last) -> None:
    """Let n3 continue its rebuild until such a message is delivered, or to its end."""
    has_arrived = False
    while not has_arrived and cluster.replicas[N3].state.is_recovering:
        if cluster.in_flight:
            has_arrived = is_last(*cluster.in_flight[0])
            cluster.deliver()
        else:
            cluster.now += 100
            for name in cluster.replicas:
                cluster.sync(name)
            cluster.handle_event(N3, TimePassed())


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
    cluster.wipe(N3)
    cluster.start(N3, recovering=True)
    deliver_until(cluster, lambda sender, _, message: sender == N2 and isinstance(message, OperationsFetched))

    paused = cluster.replicas.pop(N3)
    cluster.in_flight.clear()
    cluster.wipe(N2)
    cluster.start(N2, recovering=True)
    for name in (N3, N5):
        cluster.handle_event(N2, PeerDown(name))
    cluster.run(1_000)
    assert sorted(cluster.tables[N2].rows) == KEYS[1:]

    cluster.replicas[N3] = paused
    deliver_until(cluster, lambda sender, _, message: sender == N2 and isinstance(message, PageFetched))
    del cluster.replicas[N3]
    cluster.handle_event(N2, PeerUp(N5))
    cluster.run(2_000)
    assert not cluster.replicas[N2].state.is_recovering
    cluster.replicas[N3] = paused
    cluster.run(5_000)
    assert not paused.state.is_recovering and sorted(cluster.tables[N3].rows) == KEYS


@pytest.mark.detects("rebuilds-take-no-ids-of-damaged-rows")
def test_a_rebuild_remembers_no_write_whose_record_it_has_not_got() -> None:
    cluster = LeaderlessCluster(5)
    write_to(cluster, (N1, N2, N5), b"a")
    cluster.crash(N5)
    cluster.tables[N2].damaged.add(b"a")
    cluster.handle_event(N2, RowDamaged(b"a"))
    cluster.wipe(N1)
    cluster.start(N1, recovering=True)
    cluster.run(2_000)

    assert not cluster.replicas[N1].state.is_recovering
    assert not cluster.tables[N1].operations


def test_a_rebuild_ends_although_its_source_restarts_during_every_copy() -> None:
    cluster = LeaderlessCluster(3, batch_records_max=1)
    for key in KEYS:
        write_to(cluster, (N1, N2), key)
    cluster.wipe(N3)
    cluster.start(N3, recovering=True)

    def is_first_page(sender, _, message) -> bool:
        return sender == N2 and isinstance(message, PageFetched) and KEYS[0] in dict(message.records)

    for _ in range(3):
        deliver_until(cluster, is_first_page)
        cluster.crash(N2)
        cluster.start(N2)

    assert not cluster.replicas[N3].state.is_recovering and sorted(cluster.tables[N3].rows) == KEYS
