"""Deferred change sets that are overtaken, lost or repeated."""

import pytest
from msgspec.structs import replace

from kvstore.replication.multileader.conflict_policies import CRDT, LAST_WRITER_WINS, SIBLINGS
from kvstore.replication.multileader.deferred_change_sets import DeferredChangeSets
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.random_run import RandomRun, check_end, check_once
from tests.support.multileader.steps import N1, N2, N3


@pytest.fixture(autouse=True)
def always_busy(monkeypatch):
    monkeypatch.setattr(DeferredChangeSets, "is_busy", lambda deferred, now: deferred._interval_ms > 0)


def test_a_write_to_all_leaders_is_answered_when_the_deferred_change_set_that_it_overtook_arrives():
    cluster = MultileaderCluster(defer_ms=10)
    cluster.run(1_000)
    cluster.write(N2, b"question", b"v")
    cluster.replicas[N2].state.deferred_change_sets.expire()
    cluster.sync(N2)

    ((position, late),) = [(nth, message) for nth, (_, to, message) in enumerate(cluster.in_flight) if to == N3]
    del cluster.in_flight[position]
    cluster.settle()
    request_id = cluster.write(N1, b"answer", b"v", needed=3)
    cluster.settle()
    assert request_id not in cluster.answers

    cluster.in_flight.append((N2, N3, replace(late, is_deferred=True)))
    cluster.settle()
    assert cluster.wrote(request_id).on_disk == 3


@pytest.mark.parametrize("seed", range(0, 36, 3))  # these have the topology all-to-all
def test_busy_leaders_keep_causal_order_and_converge_after_random_faults(seed):
    policy = (SIBLINGS, LAST_WRITER_WINS, CRDT)[seed // 3 % 3]
    run = RandomRun(seed, policy=policy, defer_ms=10)
    run.go(400)
    check_end(run.cluster)
    check_once(run.cluster)
