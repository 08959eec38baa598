"""With last writer wins, a replica that drops a value reports it before other replicas can see it as replaced."""

import pytest

from kvstore.clocks.causality import Sibling
from kvstore.core.ids import NodeId, OperationId
from kvstore.replication.dropped_values import DroppedValue, Reason, operation_id_of
from kvstore.replication.leaderless.effects import WriteDone
from tests.support.leaderless.causal_run import KEY, CausalRun
from tests.support.leaderless.cluster import LeaderlessCluster

N1, N2, N3, G1 = NodeId("n1"), NodeId("n2"), NodeId("n3"), NodeId("n4")


def reported(cluster: LeaderlessCluster, name: NodeId) -> list[DroppedValue]:
    return [lost for _, lost in cluster.ledgers[name]]


def losers(cluster: LeaderlessCluster) -> set[bytes | None]:
    return {lost.loser.value for name in cluster.ledgers for lost in reported(cluster, name)}


def test_the_loser_of_two_concurrent_writes_is_reported_with_the_winner() -> None:
    cluster = LeaderlessCluster(lww=True)
    cluster.write(N1, KEY, b"a")
    cluster.now += 5
    cluster.write(N2, KEY, b"b")
    cluster.settle()
    found = [(each.loser.value, each.winner and each.winner.value) for each in reported(cluster, N1)]
    assert found == [(b"a", b"b")] and losers(cluster) == {b"a"}


def test_a_write_that_replaces_what_its_coordinator_knows_is_no_conflict() -> None:
    cluster = LeaderlessCluster(lww=True)
    for number in range(9):
        cluster.write(cluster.names[number % 3], KEY, b"%d" % number)
        cluster.now += 5
        cluster.settle()
    assert losers(cluster) == set()


def test_a_read_that_drops_a_value_reports_it_before_it_repairs_others() -> None:
    cluster = LeaderlessCluster(lww=True)
    cluster.write(N1, KEY, b"a", needed=1)
    cluster.now += 5
    cluster.write(N2, KEY, b"b", needed=1)
    cluster.drop()
    for name in (N1, N2):
        cluster.sync(name)
    cluster.read(N1, KEY, needed=2)
    while not losers(cluster):
        cluster.deliver()
    assert not cluster.in_flight, "nothing leaves before the note is on disk"
    cluster.sync(N1)
    assert [(sender, to) for sender, to, _ in cluster.in_flight] == [(N1, N2)]


def test_a_fallback_node_leaves_the_choice_of_the_winner_to_the_replicas() -> None:
    cluster = LeaderlessCluster(fallback_nodes=1, lww=True)
    for at, value in ((N1, b"a"), (N2, b"b")):
        for name in cluster.names:
            if name != at:
                cluster.crash(name)
        cluster.write(at, KEY, value, needed=2, sloppy=True)
        cluster.now += 5
        cluster.settle()
        for name in cluster.names:
            if name not in cluster.replicas:
                cluster.misses = name
                cluster.start(name)
        cluster.drop()
        cluster.misses = None
    cluster.run(3_000)
    assert losers(cluster) == {b"a"}


def test_a_refused_value_is_reported_without_a_winner() -> None:
    cluster = LeaderlessCluster(siblings_max=2)
    for value in (b"a", b"b", b"c"):
        cluster.write(N1, KEY, value)
        cluster.settle()
    (lost,) = reported(cluster, N1)
    assert (lost.reason, lost.loser.value, lost.winner) == (Reason.TOO_MANY_SIBLINGS, b"c", None)


class LastWriterWinsRun(CausalRun):
    """Remembers which writes were replaced by one whose coordinator knew them."""

    def __init__(self, seed: int) -> None:
        self.replaced: set[OperationId] = set()
        super().__init__(seed, lww=True, wipes=False)
        request = self.cluster.write

        def watched(at: NodeId, *requested: object, **more: object) -> int:
            before = self.siblings(at)
            request_id = request(at, *requested, **more)  # type: ignore[arg-type]
            left = self.siblings(at)
            if any(each not in before for each in left):
                self.replaced.update(operation_id_of(each) for each in before if each not in left)
            return request_id

        self.cluster.write = watched  # type: ignore[method-assign]

    def siblings(self, name: NodeId) -> tuple[Sibling, ...]:
        return self.cluster.tables[name].known(KEY).siblings


@pytest.mark.parametrize("seed", [*range(80), 157, 353, 436, 539])
def test_no_acknowledged_value_is_lost_without_a_report(seed: int) -> None:
    """The last seeds crash a replica between a loss and its fsync, after others have received its record."""
    run = LastWriterWinsRun(seed)
    run.go(200)
    there = {operation_id_of(each) for name in run.cluster.names for each in run.siblings(name)}
    noted = {lost.id for name in run.cluster.names for lost in reported(run.cluster, name)}
    written = {
        (7, sequence)
        for request_id, sequence, value, _, _ in run.tries
        if value is not None and isinstance(run.cluster.answers.get(request_id), WriteDone)
    }
    assert written - there - run.replaced <= noted
