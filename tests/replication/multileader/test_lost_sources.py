"""Leaders that have merged different parts of writes that were then lost with the disk of their source."""

import pytest

from chaos.workloads.crdt import value_in
from kvstore.core.ids import NodeId
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.replication.multileader.change_sets import decode_change_set
from kvstore.replication.multileader.conflict_policies import CRDT, LAST_WRITER_WINS, SIBLINGS
from kvstore.replication.multileader.messages import Commits, FetchState, Message
from kvstore.replication.multileader.offline_leaders import count_unsendable_writes
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.steps import join, run_until, same_rows

N1, N2, N3, N4, LAPTOP = map(NodeId, ("n1", "n2", "n3", "n4", "laptop"))
KEYS = (b"a", b"b", b"c")


def write(cluster: MultileaderCluster, at: NodeId, key: bytes, value: bytes) -> None:
    """Replace the value, or add one to a counter."""
    if cluster.settings.policy is CRDT:
        cluster.update(at, key, Update(Type.COUNTER, Verb.ADD, (1,)))
    else:
        cluster.write(at, key, value, cluster.tables[at].known(key).context)


def cluster_with_keys(count: int, **options) -> MultileaderCluster:
    cluster = MultileaderCluster(count, page_records=1, **options)
    cluster.check = lambda name: None  # type: ignore[method-assign]  # the model knows of no writes that are lost
    for key in KEYS:
        write(cluster, N1, key, b"old")
    cluster.run(500)
    for name in cluster.names:
        cluster.cut_off(name)
    return cluster


def merge_ahead(cluster: MultileaderCluster, source: NodeId, changed: dict[NodeId, list[bytes]]) -> None:
    """Let these leaders fetch the state onto empty disks. All of them get the pages before their first key. Then, for
    one after the other, the source changes the keys and sends the remaining pages, but no change sets.
    """
    held: list[tuple[NodeId, NodeId, Message]] = []

    def hold(message: Message) -> bool:
        if isinstance(message, FetchState) and message.start >= changed[cluster.in_flight[0][0]][0]:
            held.append(cluster.in_flight[0])
            return False
        return not isinstance(message, Commits)

    for name in changed:
        cluster.wipe(name)
        cluster.start(name)
        join(cluster, name, source)
        run_until(cluster, lambda name=name: any(sender == name for sender, _, _ in held), hold)
    for name, keys in changed.items():
        for other in changed:
            cluster.cut_off_pair(other, source)
        for key in keys:
            write(cluster, source, key, b"lost")
        join(cluster, name, source)
        transfer = cluster.replicas[name].recovery.transfer
        run_until(cluster, lambda transfer=transfer: transfer.goal, lambda message: not isinstance(message, Commits))
    cluster.in_flight.clear()


def lose_disk(cluster: MultileaderCluster, name: NodeId) -> None:
    cluster.wipe(name)
    cluster.start(name)
    cluster.heal()


def all_serve(cluster: MultileaderCluster) -> bool:
    return not any(replica.state.is_recovering for replica in cluster.replicas.values())


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("source", [N1, N3])
@pytest.mark.parametrize("policy", [SIBLINGS, LAST_WRITER_WINS, CRDT])
@pytest.mark.detects("partners-merge-before-giving-up", "rows-ahead-cover-earlier-writes")
def test_leaders_that_wait_for_the_same_lost_writes_merge_their_states(policy, source: NodeId, restarts: bool) -> None:
    cluster = cluster_with_keys(3, policy=policy)
    first, second = (name for name in cluster.names if name != source)
    merge_ahead(cluster, source, {first: [b"b", b"c"], second: [b"c"]})
    if restarts:
        cluster.crash(first)
        cluster.start(first)
    lose_disk(cluster, source)
    cluster.run(15_000)
    assert all_serve(cluster) and same_rows(cluster)
    values = [cluster.tables[source].known(key).values for key in KEYS]
    if policy is CRDT:
        assert [value_in(cluster.tables[source].known(key)) for key in KEYS] == [1, 2, 3]
    else:
        assert values == [[b"old"], [b"lost"], [b"lost"]]


@pytest.mark.detects("rollback-restores-replaced-values")
def test_waiting_leaders_roll_back_to_a_leader_that_has_all_that_they_have_applied() -> None:
    cluster = cluster_with_keys(4)
    merge_ahead(cluster, N1, {N2: [b"b"], N3: [b"c"]})
    lose_disk(cluster, N1)
    cluster.run(15_000)
    assert all_serve(cluster) and same_rows(cluster)
    assert all(len(cluster.tables[N2].known(key).values) == 1 for key in KEYS)


@pytest.mark.detects("unfinished-copies-roll-back")
@pytest.mark.parametrize("policy", [SIBLINGS, LAST_WRITER_WINS, CRDT])
def test_a_copy_keeps_no_write_without_the_lost_one_before_it(policy) -> None:
    cluster = cluster_with_keys(3, policy=policy)
    before = dict(cluster.tables[N3].rows)
    merge_ahead(cluster, N1, {N2: [b"b", b"a", b"c"]})  # the copy has passed "a", so it gets "c" without its cause
    lose_disk(cluster, N1)
    cluster.run(15_000)
    assert all_serve(cluster) and same_rows(cluster)
    assert dict(cluster.tables[N2].rows) == before


@pytest.mark.detects("copied-rows-take-no-older-sums")
def test_an_addition_does_not_count_again_in_a_counter_that_was_copied_after_it() -> None:
    cluster = MultileaderCluster(2, policy=CRDT)
    cluster.run(500)
    for _ in range(3):
        write(cluster, N1, b"a", b"")
    sent: list[Commits] = []
    run_until(cluster, lambda: sent, lambda message: sent.append(message) if isinstance(message, Commits) else True)
    first = decode_change_set(sent[0].change_sets[0]).changes[0]
    copied = cluster.tables[N1].known(b"a")
    assert value_in(CRDT.after(copied, first)) == value_in(copied) == 3


def test_no_leader_rolls_back_a_write_that_it_has_applied() -> None:
    cluster = cluster_with_keys(4)
    write(cluster, N1, b"a", b"applied")
    merge_ahead(cluster, N1, {N2: [b"b"], N3: [b"c"]})
    lose_disk(cluster, N1)
    cluster.run(15_000)
    assert all_serve(cluster) and same_rows(cluster) and cluster.tables[N4].known(b"a").values == [b"applied"]


@pytest.mark.parametrize("is_connected", [False, True])
def test_a_node_does_not_wait_for_an_offline_leader_that_cannot_send_the_writes(is_connected: bool) -> None:
    cluster = cluster_with_keys(3, offline_leaders={LAPTOP: b""})
    merge_ahead(cluster, N1, {N2: [b"b"], LAPTOP: [b"c"]})
    lose_disk(cluster, N1)
    if not is_connected:
        cluster.cut_off(LAPTOP)
    cluster.run(15_000)
    assert not cluster.replicas[N2].state.is_recovering
    cluster.heal()
    cluster.run(15_000)
    assert all_serve(cluster) and same_rows(cluster) and sorted(cluster.tables[LAPTOP].rows) == list(KEYS)


def test_nodes_wait_for_an_offline_leader_only_for_a_while_if_none_of_them_serves() -> None:
    cluster = cluster_with_keys(3, offline_leaders={LAPTOP: b""})
    merge_ahead(cluster, N3, {N1: [b"b"], N2: [b"c"]})
    lose_disk(cluster, N3)
    cluster.cut_off(LAPTOP)
    cluster.run(15_000)
    assert cluster.replicas[N1].state.is_recovering
    cluster.run(30_000)
    assert all_serve(cluster)
    cluster.heal()
    cluster.run(5_000)
    assert same_rows(cluster) and not unsendable_writes(cluster)


def unsendable_writes(cluster: MultileaderCluster) -> int:
    state = cluster.replicas[LAPTOP].state
    return count_unsendable_writes(state, state.vector)


@pytest.mark.detects("given-up-writes-are-marked")
@pytest.mark.parametrize("writer", [N1, LAPTOP])
@pytest.mark.parametrize("policy", [SIBLINGS, LAST_WRITER_WINS, CRDT])
def test_an_offline_leader_keeps_and_reports_writes_that_the_nodes_have_given_up(policy, writer: NodeId) -> None:
    cluster = cluster_with_keys(2, offline_leaders={LAPTOP: b""}, policy=policy)
    cluster.wipe(N2)
    cluster.start(N2)
    join(cluster, N2, N1)
    run_until(cluster, lambda: b"a" in cluster.tables[N2].rows)
    cluster.cut_off(N2)

    join(cluster, LAPTOP, N1)
    for key in (b"a", b"c"):  # the copy has passed "a"
        write(cluster, writer, key, b"lost")
        cluster.settle()
    cluster.cut_off(LAPTOP)
    join(cluster, N2, N1)
    transfer = cluster.replicas[N2].recovery.transfer
    run_until(cluster, lambda: transfer.goal, lambda message: not isinstance(message, Commits))
    cluster.in_flight.clear()
    lose_disk(cluster, N1)
    cluster.cut_off(LAPTOP)
    cluster.in_flight.clear()
    cluster.run(45_000)
    rows = dict(cluster.tables[LAPTOP].rows)
    assert all_serve(cluster) and cluster.tables[N1].rows[b"a"] != rows[b"a"]

    cluster.heal()
    cluster.run(5_000)
    cluster.crash(LAPTOP)
    cluster.start(LAPTOP)
    cluster.run(5_000)
    assert unsendable_writes(cluster) == 2 and dict(cluster.tables[LAPTOP].rows) == rows


def test_a_node_that_cannot_roll_back_serves_when_the_offline_leader_with_the_writes_is_forgotten() -> None:
    cluster = cluster_with_keys(3, offline_leaders={LAPTOP: b""})
    write(cluster, N1, b"a", b"applied")
    merge_ahead(cluster, N1, {N2: [b"b"]})
    cluster.cut_off(N2)
    cluster.wipe(LAPTOP)
    cluster.start(LAPTOP)
    join(cluster, LAPTOP, N1)
    run_until(cluster, lambda: not cluster.replicas[LAPTOP].state.is_recovering)
    lose_disk(cluster, N1)
    cluster.run(15_000)
    assert cluster.replicas[N2].state.is_recovering
    del cluster.replicas[LAPTOP], cluster.tables[LAPTOP]
    for replica in cluster.replicas.values():
        replica.set_offline_leaders({})
    cluster.run(15_000)
    assert all_serve(cluster) and same_rows(cluster)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.detects("undone-writes-are-forgotten")
def test_the_retry_of_a_write_that_a_rollback_has_undone_counts(restarts: bool) -> None:
    cluster = cluster_with_keys(4)
    merge_ahead(cluster, N1, {N2: [b"b"]})
    lost = cluster.sequence
    lose_disk(cluster, N1)
    cluster.run(15_000)
    assert cluster.tables[N2].known(b"b").values == [b"old"]
    if restarts:
        cluster.crash(N2)
        cluster.start(N2)

    cluster.write(N4, b"b", b"lost", cluster.tables[N4].known(b"b").context, sequence=lost)
    cluster.run(2_000)
    assert same_rows(cluster) and cluster.tables[N2].known(b"b").values == [b"lost"]
