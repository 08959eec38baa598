"""Additions and causal commits do not wait out their deadline after a lost message or at a frozen node."""

import pytest

from kvstore.core.errors import OutcomeUnknown
from kvstore.faults import SlowDisk
from kvstore.testing import SimCluster
from kvstore.testing.sim_transport import SimSession

MODES = ("leaderless", "multileader")


def lose_next_write(monkeypatch, *, is_executed):
    """Lose the next write on its way to the node, or its answer on the way back. Return a function that delivers it."""
    on_request, send_response, lost = SimSession.on_request, SimSession._send_response, {}

    def receive(self, request):
        if not lost and any(call.HasField("write") for call in request.calls):
            lost[self, request.calls[0].id] = request
            if not is_executed:
                return
        on_request(self, request)

    def respond(self, number, answer):
        if (self, number) not in lost:
            send_response(self, number, answer)

    monkeypatch.setattr(SimSession, "on_request", receive)
    monkeypatch.setattr(SimSession, "_send_response", respond)
    return lambda: [on_request(session, request) for (session, _), request in lost.items()]


@pytest.mark.detects("lost-additions-are-repeated")
@pytest.mark.parametrize("is_executed", [False, True])
@pytest.mark.parametrize("mode", MODES)
def test_a_lost_addition_is_repeated_and_counts_once(monkeypatch, mode, is_executed):
    with SimCluster(seed=1, mode=mode, conflicts="crdt") as cluster:
        counter = cluster.client(timeout=60).counter("likes")
        lose_next_write(monkeypatch, is_executed=is_executed)
        began = cluster.now
        counter.add(1)
        assert cluster.now - began < 2
        cluster.settle()
        assert counter.value() == 1


@pytest.mark.parametrize("mode", MODES)
def test_an_addition_that_is_only_slow_counts_once_although_it_is_repeated(mode):
    with SimCluster(seed=1, mode=mode, conflicts="crdt") as cluster:
        counter = cluster.client(timeout=60).counter("likes")
        for node in cluster.nodes:
            cluster.inject(SlowDisk(node, 1_500_000, 2_500_000))
        for _ in range(3):
            counter.add(1)
        cluster.mend()
        cluster.settle()
        assert counter.value() == 3


@pytest.mark.parametrize("mode", MODES)
def test_an_addition_that_its_repetition_overtakes_counts_once(monkeypatch, mode):
    with SimCluster(seed=1, mode=mode, conflicts="crdt") as cluster:
        counter = cluster.client(timeout=60).counter("likes")
        deliver_first = lose_next_write(monkeypatch, is_executed=False)
        counter.add(1)
        counter.add(10)
        deliver_first()
        cluster.settle()
        assert counter.value() == 11


@pytest.mark.detects("abandoned-additions-expire")
@pytest.mark.parametrize("mode", MODES)
def test_an_addition_at_a_frozen_node_ends_early_and_is_not_executed_afterwards(mode):
    with SimCluster(seed=1, mode=mode, conflicts="crdt", partitions=1) as cluster:
        counter = cluster.client(timeout=60, zone=cluster.zone_of(1)).counter("likes")
        counter.add(1)
        cluster.sleep(1)
        cluster.pause(1)
        began = cluster.now
        with pytest.raises(OutcomeUnknown, match="n1 is silent"):
            counter.add(10)
        assert cluster.now - began < 5

        counter.add(100)
        cluster.resume(1)
        cluster.settle()
        assert counter.value() == 101


@pytest.mark.parametrize("is_executed", [False, True])
def test_a_lost_causal_commit_ends_early(monkeypatch, is_executed):
    with SimCluster(seed=1, mode="multileader", partitions=1) as cluster:
        db = cluster.client(timeout=60)
        lose_next_write(monkeypatch, is_executed=is_executed)
        began = cluster.now
        with pytest.raises(OutcomeUnknown), db.transaction(level="causal", timeout=60) as tx:
            tx.put("colour", b"blue")
        assert cluster.now - began < 5
        cluster.settle()
        assert db.get("colour") == (b"blue" if is_executed else None)
