"""Topologies: every write reaches every leader by one path, without waiting for the periodic repair."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.ids import NodeId
from kvstore.partitioning.keyspaces import ALL_TO_ALL, RING, STAR, TOPOLOGIES
from kvstore.replication.multileader.log_shipping import ShippingScope
from kvstore.replication.multileader.messages import Commits
from kvstore.replication.multileader.topologies import current_hub, scopes
from tests.support.multileader.cluster import MultileaderCluster

NEVER = 1_000_000_000
N1, N2, N3, N4 = (NodeId(f"n{number}") for number in range(1, 5))


def arrivals(leaders: list[NodeId], away: set[NodeId], topology: str, hub: str, writer: NodeId) -> Counter[NodeId]:
    """Return how often each leader gets one write, if all agree on which leaders are up."""
    found: Counter[NodeId] = Counter()
    has = [writer]
    for sender in has:
        for peer, scope in scopes(sender, leaders, away, topology=topology, hub=hub).items():
            if peer != writer and (scope is ShippingScope.ALL or (scope is ShippingScope.OWN and sender == writer)):
                found[peer] += 1
                if found[peer] == 1:
                    has.append(peer)
    return found


@given(st.integers(1, 9), st.sets(st.integers(1, 9)), st.sampled_from(TOPOLOGIES), st.integers(0, 10), st.randoms())
def test_every_write_reaches_every_leader_once(
    count: int, missing: set[int], topology: str, hub: int, rng: object
) -> None:
    leaders = [NodeId(f"n{number}") for number in range(1, count + 1)]
    rng.shuffle(leaders)  # type: ignore[attr-defined]
    away = {leader for leader in leaders if int(leader[1:]) in missing}
    for writer in set(leaders) - away:
        others = {leader: 1 for leader in leaders if leader != writer}
        assert arrivals(leaders, away, topology, f"n{hub}", writer) == others, "those that catch up among them"


def test_the_hub_moves_when_it_is_gone_and_returns() -> None:
    leaders = [N1, N2, N3, N4]
    assert current_hub(N4, leaders, set(), "") == N1
    assert current_hub(N4, leaders, set(), N3) == N3
    assert current_hub(N4, leaders, {N3}, N3) == N1
    assert current_hub(N4, leaders, {N3, N1}, N3) == N2
    assert current_hub(N4, leaders, set(), "n9") == N1, "it holds no replica of this partition"
    assert current_hub(N4, leaders, set(leaders), N3) == N4, "all others are lost"


def known(cluster: MultileaderCluster) -> set[bytes]:
    """What all leaders that are up have of one key, one set if they agree."""
    return {cluster.tables[name].rows.get(b"k", b"") for name in cluster.replicas}


@pytest.mark.parametrize("count", [2, 3, 5])
@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_a_write_is_sent_once_to_each_and_all_acknowledge_it(topology: str, count: int) -> None:
    cluster = MultileaderCluster(count, topology=topology, hub="n2", stuck_ms=NEVER)
    cluster.run(1_000)
    change_sets = 0
    for writer in cluster.names:
        request_id = cluster.write(writer, b"k", writer.encode(), needed=count)
        while request_id not in cluster.answers:
            assert cluster.in_flight or any(
                cluster.disks[name].synced < cluster.disks[name].last for name in cluster.names
            ), "it waits"
            for name in cluster.names:
                cluster.sync(name)
            change_sets += sum(len(each.change_sets) for _, _, each in cluster.in_flight if isinstance(each, Commits))
            for _ in list(cluster.in_flight):
                cluster.deliver()
        assert cluster.wrote(request_id).on_disk == count
    assert change_sets == count * (count - 1)
    assert len(known(cluster)) == 1


@pytest.mark.parametrize("topology", TOPOLOGIES)
@pytest.mark.parametrize("gone", [N1, N2, N3, N4])
def test_other_leaders_relay_for_one_that_is_down(topology: str, gone: NodeId) -> None:
    cluster = MultileaderCluster(4, topology=topology, hub=N2, stuck_ms=NEVER)
    cluster.run(1_000)
    cluster.crash(gone)
    for writer in cluster.replicas:
        cluster.write(writer, b"k", writer.encode())
    cluster.run(1_000)
    assert len(known(cluster)) == 1, "they wait for the leader that is down"
    cluster.start(gone)
    cluster.write(gone, b"k", b"again")
    cluster.run(1_000)
    assert len(known(cluster)) == 1, "the leader that was down lacks something"
    assert len(cluster.tables[gone].known(b"k").siblings) == 4


@pytest.mark.parametrize("topology", [RING, STAR])
def test_a_leader_that_is_cut_off_from_some_others_gets_their_writes_later(topology: str) -> None:
    cluster = MultileaderCluster(3, topology=topology, stuck_ms=1_000)
    cluster.run(1_000)
    cluster.cut_off_pair(N1, N2)
    cluster.write(N1, b"k", b"1")
    cluster.write(N2, b"k", b"2")
    cluster.run(5_000)
    assert len(known(cluster)) == 1, "n3 is connected to both, and relays what they lack"


def test_leaders_in_all_to_all_pass_nothing_on() -> None:
    assert scopes(N2, [N1, N2, N3], {N1}, topology=ALL_TO_ALL) == {N1: ShippingScope.OWN, N3: ShippingScope.OWN}
