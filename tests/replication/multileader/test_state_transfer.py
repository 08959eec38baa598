"""Leaders that catch up from one that takes writes meanwhile, collects tombstones, goes away, or loses its disk."""

import pytest

from kvstore.core.ids import NodeId
from kvstore.partitioning.hashing import key_hash
from kvstore.partitioning.keyspaces import TOPOLOGIES
from kvstore.replication.events import TimePassed
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.messages import Commits, FetchState, Message, StateFetched
from kvstore.replication.multileader.state_transfer import LEAVES
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.steps import join, run_until, same_rows

N1, N2, N3, N4 = map(NodeId, ("n1", "n2", "n3", "n4"))


@pytest.mark.parametrize("topology", TOPOLOGIES)
@pytest.mark.detects("fits-before-served", "merges-run-to-their-end")
def test_a_leader_catches_up_while_others_write_more_than_their_logs_keep(topology: str) -> None:
    cluster = MultileaderCluster(log_bytes_max=100, page_records=1, inbox_bytes_max=100, topology=topology)
    keys = [b"%02d" % number for number in range(20)]
    for key in keys:
        cluster.write(N1, key, b"old")
    cluster.run(500)
    cluster.cut_off(N3)
    turn = 0

    def go_on() -> None:
        nonlocal turn
        turn += 1
        if turn % 10 == 0:
            key = keys[turn // 10 % len(keys)]
            for name in (N1, N2):
                cluster.write(name, key, b"%d" % turn, cluster.tables[name].known(key).context)
        if turn % 50 == 0:
            for name in (N1, N2):
                cluster.sync(name)
                cluster.flush(name)

    cluster.run_far_apart(3_000, 20, go_on)
    cluster.heal()
    cluster.run_far_apart(10_000, 20, go_on)
    assert not cluster.replicas[N3].state.is_recovering
    cluster.run(1_000)
    assert same_rows(cluster)


@pytest.mark.detects("compared-at-rest")
def test_a_transfer_from_a_leader_that_went_down_is_discarded_for_one_from_another(monkeypatch) -> None:
    monkeypatch.setattr(Link, "_copies_first_state", False)  # as nodes of the release, they send change sets meanwhile
    cluster = MultileaderCluster(page_records=1)
    cluster.write(N2, b"a", b"old")
    cluster.write(N2, b"z", b"old")
    cluster.run(500)
    cluster.wipe(N3)
    cluster.cut_off_pair(N1, N2)
    cluster.write(N1, b"z", b"cause")
    cluster.sync(N1)
    cluster.write(N1, b"a", b"effect")
    cluster.start(N3)
    run_until(cluster, lambda: cluster.tables[N3].rows)
    assert b"effect" in cluster.tables[N3].known(b"a").values, "it has the first page"
    cluster.cut_off(N1)
    cluster.run(3_000)
    assert cluster.found(cluster.read(N3, b"a")).values == cluster.found(cluster.read(N3, b"z")).values == [b"old"]


@pytest.mark.parametrize(("cut_ms", "is_kept"), [(5_000, True), (61_000, False)])
def test_the_source_keeps_its_log_for_a_transfer_during_a_short_partition(cut_ms, is_kept) -> None:
    cluster = MultileaderCluster(log_bytes_max=100, page_records=1)
    for number in range(20):
        cluster.write(N1, b"%d" % number, b"old")
    cluster.run(500)
    cluster.wipe(N3)
    cluster.start(N3)
    run_until(cluster, lambda: cluster.tables[N3].rows)
    source = cluster.replicas[N3].recovery.transfer._peer
    log, began_at = cluster.replicas[source].state.log, cluster.replicas[source].state.log.last
    cluster.cut_off(N3)
    for number in range(20):
        cluster.write(source, b"new%d" % number, b"new")
        cluster.run(10)
    cluster.run(cut_ms)
    cluster.flush(source)
    assert (log.start_index <= began_at) == is_kept


@pytest.mark.detects("stalled-fetches-lose-the-log")
@pytest.mark.parametrize("is_stalled", [True, False])
def test_the_source_keeps_its_log_for_a_connected_leader_only_while_the_transfer_advances(is_stalled) -> None:
    cluster = MultileaderCluster(log_bytes_max=100, page_records=1)
    for number in range(20):
        cluster.write(N1, b"%d" % number, b"old")
    cluster.run(500)
    cluster.wipe(N3)
    cluster.start(N3)
    run_until(cluster, lambda: cluster.tables[N3].rows)
    source = cluster.replicas[N3].recovery.transfer._peer
    log = cluster.replicas[source].state.log
    began_at = log.last

    # As on a full disk, n3 drops the pages and requests them again.
    for turn in range(14):
        cluster.write(source, b"new%d" % turn, b"new")
        cluster.now += 5_000
        for name in cluster.names:
            cluster.handle_event(name, TimePassed())

        pages_left = 0 if is_stalled else 1
        while cluster.in_flight:
            _, _, message = cluster.in_flight[0]
            pages_left -= isinstance(message, StateFetched)
            if isinstance(message, StateFetched) and pages_left < 0:
                del cluster.in_flight[0]
            else:
                cluster.deliver()
            for name in cluster.names:
                cluster.sync(name)

    cluster.flush(source)
    assert cluster.replicas[N3].state.is_recovering
    assert (log.start_index > began_at) == is_stalled
    cluster.run(40_000)
    assert same_rows(cluster)


def test_a_leader_does_not_wait_for_ever_for_writes_that_were_lost_with_a_disk() -> None:
    cluster = MultileaderCluster(page_records=1)
    for key in (b"a", b"b"):
        cluster.write(N2, key, b"old")
    cluster.run(500)
    cluster.wipe(N3)
    cluster.cut_off(N2)
    cluster.start(N3)
    caught_up = cluster.replicas[N3].recovery.transfer
    assert caught_up is not None

    def write_more(message: Message) -> bool:
        if isinstance(message, FetchState):
            cluster.write(N1, b"new", b"v")
        return not isinstance(message, Commits)

    run_until(cluster, lambda: caught_up.goal is not None, write_more)
    cluster.check = lambda name: None  # type: ignore[method-assign]  # the model knows of no writes that are lost
    cluster.in_flight = []
    cluster.wipe(N1)
    cluster.heal()
    cluster.run(1_000)
    assert cluster.replicas[N3].state.is_recovering, "the disk may come back"
    cluster.start(N1)
    cluster.run(10_000)
    assert not any(replica.state.is_recovering for replica in cluster.replicas.values()) and same_rows(cluster)


@pytest.mark.parametrize("loses_disk", [False, True])
@pytest.mark.detects("goal-survives-restart")
def test_a_restarted_transfer_waits_for_the_writes_that_the_first_source_had(loses_disk: bool) -> None:
    cluster = MultileaderCluster(page_records=1)
    for key in (b"a", b"b"):
        cluster.write(N2, key, b"old")
    cluster.run(500)
    cluster.wipe(N3)
    cluster.cut_off(N2)
    cluster.start(N3)
    first = cluster.replicas[N3].recovery.transfer

    def write_more(message: Message) -> bool:
        if isinstance(message, FetchState) and message.start == b"b":
            cluster.write(N1, b"new", b"v")
        return not isinstance(message, Commits)

    run_until(cluster, lambda: first.goal is not None, write_more)
    cluster.in_flight = []
    cluster.crash(N3)
    (cluster.wipe if loses_disk else cluster.crash)(N1)
    cluster.heal()
    cluster.start(N3)
    cluster.run(3_000)
    assert cluster.replicas[N3].state.is_recovering, "its records have a write that only n1 has applied"
    cluster.start(N1)
    cluster.run(10_000)
    kept = [] if loses_disk else [b"v"]  # without the disk that had applied the write, n3 returns to the state of n2
    assert cluster.found(cluster.read(N3, b"new")).values == kept and same_rows(cluster)


@pytest.mark.parametrize("has_state", [True, False])
@pytest.mark.detects("transfer-restarts-if-its-source-goes-back")
def test_a_transfer_begins_again_if_its_source_loses_its_disk_and_recovers_less(has_state: bool, monkeypatch) -> None:
    monkeypatch.setattr(Link, "_copies_first_state", False)
    cluster = MultileaderCluster(4, log_bytes_max=1, page_records=1)
    cluster.write(N1, b"a", b"old")
    cluster.run(500)
    for one, other in ((N1, N2), (N1, N3), (N2, N3), (N2, N4), (N3, N4)):
        cluster.cut_off_pair(one, other)
    cluster.write(N1, b"y", b"new")
    cluster.write(N1, b"z", b"new")
    cluster.run(3_000)
    cluster.flush(N1)
    cluster.cut_off_pair(N1, N4)  # it keeps both writes
    if not has_state:
        cluster.wipe(N3)
        cluster.start(N3)
    join(cluster, N1, N3)
    run_until(cluster, lambda: (transfer := cluster.replicas[N3].recovery.transfer) and transfer._base)

    cluster.in_flight.clear()
    cluster.wipe(N1)
    cluster.cut_off_pair(N1, N3)
    cluster.start(N1)
    join(cluster, N1, N2)
    run_until(cluster, lambda: not cluster.replicas[N1].state.is_recovering)
    join(cluster, N1, N3)
    cluster.run(5_000)
    cluster.heal()
    cluster.run(10_000)
    assert same_rows(cluster) and cluster.found(cluster.read(N3, b"z")).values == [b"new"]


@pytest.mark.detects("tombstones-wait")
def test_a_deleted_value_stays_deleted_if_its_tombstone_is_collected_during_a_state_transfer() -> None:
    """n2 has written the key at the same time as n1 deleted it, and comes back while n3 fetches the state of n1."""
    cluster = MultileaderCluster(4, policy=LAST_WRITER_WINS, log_bytes_max=1)
    other = next(key for key in map(b"%d".__mod__, range(1 << 20)) if not (key_hash(key) ^ key_hash(b"k")) & LEAVES[-1])
    cluster.write(N1, b"k", b"old")
    cluster.run(500)
    cluster.cut_off(N2)
    cluster.write(N2, b"k", b"late")
    cluster.now += 10
    cluster.write(N1, b"k", None)
    cluster.run(300)
    cluster.cut_off(N3)
    for value in (b"1", b"2"):
        cluster.write(N1, other, value)  # n3 has to look at this leaf, where the tombstone is, too
        cluster.run(100)
        cluster.flush(N1)
        cluster.flush(N4)
    join(cluster, N1, N3)
    questions: list[Message] = []

    def hold(message: Message) -> bool:
        if isinstance(message, FetchState) and cluster.in_flight[0][0] == N3:
            questions.append(message)
            return False
        return True

    run_until(cluster, lambda: questions, hold)
    join(cluster, N1, N2)
    join(cluster, N2, N4)
    run_until(cluster, lambda: not cluster.tables[N1].rows.get(b"k"), hold)
    cluster.in_flight.append((N3, N1, questions[-1]))
    cluster.run(3_000)
    cluster.heal()
    cluster.run(5_000)
    assert [table.known(b"k").siblings for table in cluster.tables.values()] == [()] * 4


def merging_cluster() -> MultileaderCluster:
    """Return a cluster in which N3 has merged the first of ten fetched records, and has a write of its own."""
    cluster = MultileaderCluster(log_bytes_max=1, page_records=1)
    cluster.run(500)
    cluster.cut_off(N3)
    cluster.write(N3, b"own", b"v")
    for number in range(10):
        cluster.write(N1, b"%d" % number, b"v")
    cluster.run(500)
    for name in (N1, N2):
        cluster.flush(name)
    cluster.heal()
    run_until(cluster, lambda: b"0" in cluster.tables[N3].rows, lambda message: not isinstance(message, Commits))
    return cluster


def test_a_merge_takes_several_steps_in_which_no_client_is_served() -> None:
    cluster = merging_cluster()
    replica, sizes = cluster.replicas[N3], []
    while replica.state.is_recovering:
        sizes.append(len(cluster.tables[N3].rows))
        assert replica.wake_at <= cluster.now and len(replica.state.vector) == 1
        cluster.handle_event(N3, TimePassed())
    assert sizes == [3, 5, 7, 9, 11][: len(sizes)] and len(sizes) >= 4
    cluster.run(3_000)
    assert same_rows(cluster) and len(cluster.tables[N3].rows) == 11


@pytest.mark.parametrize("fault", ["restart", "cut"])
def test_a_merge_ends_after_a_restart_and_without_its_source(fault: str) -> None:
    cluster = merging_cluster()
    if fault == "restart":
        cluster.crash(N3)
        cluster.start(N3)
        assert cluster.replicas[N3].state.is_recovering
    else:
        cluster.cut_off(N3)
    cluster.run(3_000)
    assert len(cluster.tables[N3].rows) == 11 and not cluster.replicas[N3].state.is_recovering


@pytest.mark.detects("no-transfer-for-incomplete-leaders")
def test_no_transfer_begins_for_writes_that_only_a_leader_has_that_is_catching_up() -> None:
    """n4 has the state of n1, which goes down before it has sent the writes that it took during that transfer."""
    cluster = MultileaderCluster(4, page_records=1)
    cluster.run(500)
    cluster.cut_off(N1)
    for key in (b"a", b"b"):
        cluster.write(N1, key, b"old")
    cluster.wipe(N4)
    cluster.cut_off(N4)
    cluster.start(N4)
    join(cluster, N1, N4)
    transfer = cluster.replicas[N4].recovery.transfer
    run_until(cluster, lambda: transfer._base)
    cluster.write(N1, b"c", b"new")
    run_until(cluster, lambda: transfer.goal)
    cluster.cut_off(N1)
    for name in (N2, N3):
        join(cluster, name, N4)

    def check() -> None:
        assert not any(cluster.replicas[name].recovery.transfer for name in (N2, N3)), (
            "it would be repeated without end"
        )

    cluster.run_far_apart(5_000, 20, check)
    assert cluster.replicas[N4].state.is_recovering
    cluster.heal()
    cluster.run(5_000)
    assert same_rows(cluster) and len(cluster.tables[N2].rows) == 3


@pytest.mark.detects("deletes-stay")
def test_a_transfer_removes_a_value_that_was_replaced_meanwhile() -> None:
    cluster = MultileaderCluster(log_bytes_max=100)
    cluster.write(N1, b"k", b"old")
    cluster.run(500)
    cluster.cut_off(N3)
    for turn in range(20):
        cluster.write(N2, b"k", b"%d" % turn, cluster.tables[N2].known(b"k").context)
    cluster.run(500)
    cluster.flush(N1)
    cluster.flush(N2)
    cluster.heal()
    cluster.run(5_000)
    assert cluster.tables[N3].known(b"k").values == [b"19"]


@pytest.mark.detects("own-writes-stay")
def test_a_transfer_keeps_a_write_that_its_source_has_not_received() -> None:
    cluster = MultileaderCluster(log_bytes_max=100)
    cluster.run(500)
    cluster.cut_off(N3)
    cluster.write(N3, b"k", b"own")
    for turn in range(20):
        cluster.write(N2, b"k", b"%d" % turn, cluster.tables[N2].known(b"k").context)
    cluster.run(500)
    cluster.flush(N1)
    cluster.flush(N2)

    def carries_no_writes(message: Message) -> bool:
        return not isinstance(message, Commits)

    cluster.heal()
    run_until(cluster, lambda: b"19" in cluster.tables[N3].known(b"k").values, carries_no_writes)
    assert sorted(cluster.tables[N3].known(b"k").values) == [b"19", b"own"]


@pytest.mark.detects("applied-once")
def test_a_change_set_that_arrives_twice_does_not_restore_a_replaced_value() -> None:
    cluster = MultileaderCluster()
    cluster.run(500)
    cluster.write(N1, b"k", b"old")
    cluster.sync(N1)
    repeated = list(cluster.in_flight)
    cluster.settle()
    cluster.write(N2, b"k", b"new", cluster.tables[N2].known(b"k").context)
    cluster.in_flight += repeated
    cluster.settle()
    assert cluster.tables[N2].known(b"k").values == [b"new"]


def test_a_page_that_spans_many_deleted_keys_is_compared_in_several_steps() -> None:
    cluster = MultileaderCluster(log_bytes_max=100, page_records=2)
    keys = [b"%02d" % number for number in range(60)]
    for key in keys:
        cluster.write(N1, key, b"old")
    cluster.run(500)
    cluster.cut_off(N3)
    for key in keys:
        cluster.write(N1, key, None, cluster.tables[N1].known(key).context)
    cluster.write(N1, b"z", b"new")
    cluster.run(3_000)
    cluster.flush(N1)
    cluster.flush(N2)
    cluster.heal()
    replica = cluster.replicas[N3]
    run_until(cluster, lambda: replica.recovery.transfer and replica.recovery.transfer._differing)
    assert len(replica.recovery.transfer._differing) < len(keys)
    cluster.run(3_000)
    assert list(cluster.tables[N3].rows) == [b"z"] and same_rows(cluster)
