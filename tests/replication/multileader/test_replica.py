"""One leader and its neighbours, step by step."""

import pytest

from kvstore.clocks.encoding import decode, encode_context
from kvstore.core.errors import Corruption, InvalidRequest, KvError, NotReady, QuorumNotMet, QuorumUnreachable
from kvstore.core.ids import Index, Millis, NodeId
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.events import Received, RowDamaged, TimePassed
from kvstore.replication.multileader.change_sets import Change, ChangeSet, decode_change_set, encode_change_set
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS
from kvstore.replication.multileader.effects import PageDone, Refused, WriteRequested, WritesRequested
from kvstore.replication.multileader.messages import Applied, Commits, StateFetched, Truncated
from tests.support.multileader.cluster import MultileaderCluster

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


@pytest.fixture
def cluster() -> MultileaderCluster:
    made = MultileaderCluster()
    made.run(500)
    return made


def refusal(cluster: MultileaderCluster, request_id: int) -> KvError:
    answer = cluster.answers[request_id]
    assert isinstance(answer, Refused), answer
    return answer.error


def values(cluster: MultileaderCluster, name: NodeId, key: bytes = b"k") -> list[bytes]:
    return cluster.tables[name].known(key).values


@pytest.mark.detects("sent-is-on-disk")
def test_a_write_is_acknowledged_and_sent_only_after_the_fsync_of_its_leader(
    cluster: MultileaderCluster,
) -> None:
    request_id = cluster.write(N1, b"k", b"v")
    assert request_id not in cluster.answers and not cluster.in_flight
    cluster.sync(N1)
    assert cluster.wrote(request_id).on_disk == 1
    assert {to for _, to, message in cluster.in_flight if isinstance(message, Commits)} == {N2, N3}


def test_a_client_may_wait_for_more_disks(cluster: MultileaderCluster) -> None:
    two, three = cluster.write(N1, b"k", b"v", needed=2), cluster.write(N1, b"k", b"w", needed=3)
    cluster.sync(N1)
    assert not cluster.answers
    cluster.in_flight = [each for each in cluster.in_flight if each[1] == N2]
    while cluster.in_flight:
        cluster.deliver()
    cluster.sync(N2)
    cluster.in_flight = [each for each in cluster.in_flight if each[1] == N1]
    while cluster.in_flight:
        cluster.deliver()
    assert cluster.wrote(two).on_disk == 2 and three not in cluster.answers
    cluster.run(2_000)
    assert cluster.wrote(three).on_disk == 3


def test_more_disks_than_can_be_reached_are_refused_at_once_or_reported_as_missing(cluster: MultileaderCluster) -> None:
    waiting = cluster.write(N1, b"k", b"v", needed=3)
    cluster.sync(N1)
    cluster.cut_off(N1)
    assert isinstance(refusal(cluster, waiting), QuorumNotMet), "it is written here, and will spread"
    late = cluster.write(N1, b"k", b"w", needed=2)
    assert isinstance(refusal(cluster, late), QuorumUnreachable)
    assert values(cluster, N1) == [b"v"]


def test_concurrent_writes_stay_until_a_write_that_has_seen_both_replaces_them(cluster: MultileaderCluster) -> None:
    cluster.cut_off(N1)
    cluster.write(N1, b"k", b"left")
    cluster.write(N2, b"k", b"right")
    cluster.run(500)
    cluster.heal()
    cluster.run(1_000)
    assert sorted(values(cluster, N3)) == [b"left", b"right"]
    request_id = cluster.read(N3, b"k")
    cluster.write(N3, b"k", b"both", cluster.found(request_id).context)
    cluster.run(500)
    assert values(cluster, N1) == values(cluster, N2) == [b"both"]


def test_the_last_writer_wins_if_the_keyspace_says_so() -> None:
    cluster = MultileaderCluster(policy=LAST_WRITER_WINS)
    cluster.run(500)
    cluster.cut_off(N1)
    cluster.write(N1, b"k", b"early")
    cluster.now += 50
    cluster.write(N2, b"k", b"late")
    cluster.heal()
    cluster.run(1_000)
    assert values(cluster, N1) == values(cluster, N2) == values(cluster, N3) == [b"late"]


def test_a_retry_at_the_same_leader_changes_nothing_and_is_answered(cluster: MultileaderCluster) -> None:
    first = cluster.write(N1, b"k", b"v", sequence=77)
    cluster.sync(N1)
    again = cluster.write(N1, b"k", b"v", sequence=77)
    assert list(cluster.wrote(again).results) == list(cluster.wrote(first).results)
    assert len(cluster.tables[N1].known(b"k").siblings) == 1


@pytest.mark.detects("writes-follow-reads")
def test_a_write_waits_for_what_its_client_has_seen_elsewhere(cluster: MultileaderCluster) -> None:
    cluster.write(N2, b"k", b"seen")
    cluster.sync(N2)
    context = cluster.tables[N2].known(b"k").context
    request_id = cluster.write(N1, b"k", b"after", context)
    cluster.sync(N1)
    assert request_id not in cluster.answers
    cluster.run(100)
    assert cluster.wrote(request_id) and values(cluster, N1) == [b"after"]


def test_the_wait_for_a_context_has_a_timeout(cluster: MultileaderCluster) -> None:
    cluster.cut_off(N1)
    cluster.write(N2, b"k", b"seen")
    request_id = cluster.write(N1, b"k", b"after", cluster.tables[N2].known(b"k").context)
    cluster.run(1_500)
    assert isinstance(refusal(cluster, request_id), NotReady) and values(cluster, N1) == []


@pytest.mark.parametrize("context", [b"\xc1", encode_context({5: -1})])
def test_invalid_contexts_are_refused(cluster: MultileaderCluster, context: bytes) -> None:
    command = Command(1, Kind.PUT.value, b"k", b"v", context=context)
    cluster.handle_event(N1, WritesRequested([WriteRequested(500, 7, [command], 1, Millis(cluster.now + 5_000))]))
    assert isinstance(refusal(cluster, 500), InvalidRequest)


@pytest.mark.detects("shown-is-on-disk")
def test_a_read_does_not_return_what_a_crash_can_undo(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"k", b"v")
    changed, other = cluster.read(N1, b"k"), cluster.read(N1, b"other")
    page = cluster.page(N1)
    assert changed not in cluster.answers and page not in cluster.answers and other in cluster.answers
    cluster.sync(N1)
    assert cluster.found(changed).values == [b"v"]
    answer = cluster.answers[page]
    assert isinstance(answer, PageDone) and [key for key, _ in answer.records] == [b"k"]


def test_the_number_of_siblings_is_limited() -> None:
    cluster = MultileaderCluster(siblings_max=2)
    for value in (b"1", b"2", b"3"):
        request_id = cluster.write(N1, b"k", value)
    cluster.run(500)
    assert cluster.wrote(request_id).results[0].status == Status.TOO_MANY_SIBLINGS
    assert values(cluster, N2) == [b"1", b"2"]


def test_writes_of_a_dead_leader_that_reached_one_other_leader_reach_the_third(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"k", b"v")
    cluster.sync(N1)
    cluster.in_flight = [each for each in cluster.in_flight if each[1] == N2]
    cluster.crash(N1)
    cluster.run(3_000)
    assert values(cluster, N3) == [b"v"]


@pytest.mark.detects("causes-first")
def test_a_slow_leader_needs_no_state_transfer_if_it_has_what_the_log_dropped() -> None:
    cluster = MultileaderCluster(3, messages_max=1)
    cluster.run(1_000)
    cluster.write(N1, b"a", b"1")
    cluster.sync(N1)
    held = [each for each in cluster.in_flight if each[1] == N3]
    cluster.in_flight = [each for each in cluster.in_flight if each[1] != N3]
    for _ in range(20):
        cluster.write(N2, b"b", b"2", cluster.tables[N2].known(b"b").context)
        cluster.settle()
    cluster.in_flight = held
    cluster.deliver()
    cluster.sync(N3)
    answers, cluster.in_flight = cluster.in_flight, []
    cluster.run(500)  # they exchange their vectors; the answer itself comes later
    cluster.flush(N1)
    assert cluster.disks[N1].begins > 5, "no leader lacks anything"
    for _ in range(5):
        cluster.write(N1, b"a", b"3", cluster.tables[N1].known(b"a").context)
        cluster.sync(N1)
    cluster.in_flight += answers
    while cluster.in_flight:
        assert not isinstance(cluster.in_flight[0][2], Truncated)
        cluster.deliver()
        cluster.sync(N3)
    assert cluster.tables[N3].rows == cluster.tables[N1].rows


def test_early_change_sets_wait_and_repeated_ones_are_skipped(cluster: MultileaderCluster) -> None:
    for value in (b"1", b"2", b"3"):
        cluster.write(N1, value, value)
        cluster.sync(N1)
    change_sets = [each for each in cluster.in_flight if each[1] == N2 and isinstance(each[2], Commits)]
    cluster.in_flight = change_sets[::-1] + change_sets
    cluster.deliver()
    assert cluster.tables[N2].rows == {} and len(cluster.replicas[N2].inbox.causal_buffer) == 1
    while cluster.in_flight and cluster.in_flight[0][1] == N2:
        cluster.deliver()
    assert sorted(cluster.tables[N2].rows) == [b"1", b"2", b"3"] and len(cluster.replicas[N2].inbox.causal_buffer) == 0
    assert cluster.replicas[N2].inbox.applied_change_sets == 3


def test_a_leader_that_was_down_for_longer_than_the_log_gets_the_state_and_loses_nothing() -> None:
    cluster = MultileaderCluster(log_bytes_max=200, page_records=3)
    cluster.run(500)
    cluster.cut_off(N3)
    cluster.write(N3, b"mine", b"unsent")
    for number in range(30):
        cluster.write(N1, b"%d" % number, b"v")
        cluster.run(100)
        cluster.flush(N1)
        cluster.flush(N2)
    assert cluster.disks[N1].begins > 10, "the log was shortened although one lacks it"
    cluster.heal()
    cluster.run(3_000)
    assert cluster.tables[N1].rows == cluster.tables[N3].rows and len(cluster.tables[N3].rows) == 31


def test_a_state_transfer_sends_only_keys_in_differing_leaves() -> None:
    cluster = MultileaderCluster(log_bytes_max=1)
    for number in range(300):
        cluster.write(N1, b"same %d" % number, b"v")
    cluster.run(500)
    cluster.cut_off(N3)
    cluster.write(N3, b"mine", b"unsent")
    for value in (b"1", b"2"):
        cluster.write(N1, b"new", value)
        cluster.run(200)
    cluster.flush(N1)
    cluster.flush(N2)
    fetched: list[StateFetched] = []
    deliver = cluster.deliver

    def watch(position: int = 0) -> None:
        message = cluster.in_flight[position][2]
        if isinstance(message, StateFetched):
            fetched.append(message)
        deliver(position)

    cluster.deliver = watch  # type: ignore[method-assign]
    cluster.heal()
    cluster.run(2_000)
    assert 1 <= sum(len(page.records) for page in fetched) < 10
    assert values(cluster, N3, b"new") == [b"1", b"2"] and values(cluster, N1, b"mine") == [b"unsent"]


def test_writes_that_no_other_leader_has_stay_in_the_log_whatever_its_size() -> None:
    cluster = MultileaderCluster(log_bytes_max=200)
    cluster.run(500)
    cluster.cut_off(N1)
    for number in range(30):
        cluster.write(N1, b"%d" % number, b"v")
        cluster.run(100)
        cluster.flush(N1)
    assert cluster.disks[N1].begins <= 1
    cluster.heal()
    cluster.run(1_000)
    assert len(cluster.tables[N2].rows) == 30


def test_a_leader_that_lost_its_disk_serves_no_clients_until_it_has_the_state(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"k", b"v")
    cluster.run(500)
    cluster.wipe(N1)
    cluster.start(N1)
    assert isinstance(refusal(cluster, cluster.read(N1, b"k")), NotReady)
    assert isinstance(refusal(cluster, cluster.write(N1, b"k", b"w")), NotReady)
    cluster.run(2_000)
    assert cluster.found(cluster.read(N1, b"k")).values == [b"v"]


def test_leaders_that_all_lost_their_disks_wait_until_one_is_declared_complete(cluster: MultileaderCluster) -> None:
    for name in cluster.names:
        cluster.wipe(name)
    for name in cluster.names:
        cluster.start(name)
    cluster.run(5_000)
    assert all(replica.state.is_recovering for replica in cluster.replicas.values())

    cluster.crash(N3)
    cluster.disks[N3].is_recovering = False
    cluster.start(N3)
    cluster.run(5_000)
    request_id = cluster.write(N2, b"k", b"v")
    cluster.run(500)
    assert cluster.wrote(request_id) and values(cluster, N1) == [b"v"]


def test_an_older_copy_of_a_disk_is_noticed_and_its_numbers_are_not_used_again(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"a", b"old")
    cluster.run(500)
    disk = cluster.disks[N1]
    entries, last = dict(disk.entries), disk.last
    cluster.write(N1, b"b", b"new")
    cluster.run(500)
    cluster.crash(N1)
    disk.entries, disk.last, disk.synced = entries, last, last
    cluster.start(N1)
    cluster.run(2_000)
    assert values(cluster, N1, b"b") == [b"new"], "it learns from the others what it wrote"
    cluster.write(N1, b"c", b"newer")
    cluster.run(500)
    assert values(cluster, N2, b"c") == values(cluster, N3, b"c") == [b"newer"]


def test_a_damaged_row_is_refused_and_repaired_by_another_leader(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"k", b"v")
    cluster.run(500)
    cluster.tables[N2].damaged.add(b"k")
    assert isinstance(refusal(cluster, cluster.read(N2, b"k")), Corruption)
    assert isinstance(refusal(cluster, cluster.write(N2, b"k", b"w")), Corruption)
    cluster.write(N1, b"k", b"more")  # meanwhile others go on
    cluster.run(1_000)
    assert cluster.found(cluster.read(N2, b"k")).values == [b"v", b"more"]
    assert cluster.tables[N1].rows == cluster.tables[N2].rows


def test_a_damaged_row_that_a_scrub_finds_is_repaired(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"k", b"v")
    cluster.run(500)
    cluster.tables[N2].damaged.add(b"k")
    assert cluster.handle_event(N2, RowDamaged(b"k")).damaged == [b"k"]
    cluster.run(1_000)
    assert cluster.found(cluster.read(N2, b"k")).values == [b"v"] and not len(cluster.replicas[N2].state.row_repair)


def test_equal_leaders_send_nothing(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"k", b"v")
    cluster.run(1_000)
    assert [replica.wake_at for replica in cluster.replicas.values()] == [None] * 3 and not cluster.in_flight


def test_unknown_nodes_are_ignored(cluster: MultileaderCluster) -> None:
    cluster.handle_event(N1, Received(NodeId("n9"), Applied(1, encode_context({5: 5}), wants_reply=True)))
    assert not cluster.in_flight


def test_change_sets_have_a_repr(cluster: MultileaderCluster) -> None:
    cluster.write(N1, b"k", b"v")
    (logged,) = cluster.replicas[N1].state.log.step.change_sets
    change_set = decode_change_set(logged.data)
    assert (change_set.first, change_set.last, change_set.needs) == (1, 1, {}) and change_set.changes[0].key == b"k"
    assert decode(cluster.tables[N1].record(b"k")).siblings == (change_set.changes[0].sibling,)
    with pytest.raises(Corruption):
        decode_change_set(b"\xc1")
    with pytest.raises(Corruption, match="a change set of 1 writes from 1 to 2"):
        change = Change(b"k", change_set.changes[0].sibling)
        decode_change_set(encode_change_set(ChangeSet(5, 1, 2, {}, [change])))


def test_change_sets_that_waited_for_one_write_are_applied_a_few_at_a_time(cluster: MultileaderCluster) -> None:
    cluster.check = cluster._note_writes = lambda *_: None  # the model takes quadratic time
    for number in range(3_001):
        cluster.write(N1, b"%d" % number, b"v")
    cluster.sync(N1)
    change_sets = [
        change_set.data
        for _, step in cluster.replicas[N1].state.log.after(Index(0), 3_001)
        for change_set in step.change_sets
    ]
    cluster.in_flight = []
    cluster.handle_event(N2, Received(N1, Commits(1, change_sets[1:])))
    cluster.handle_event(N2, Received(N1, Commits(2, change_sets[:1])))
    assert 1_000 < len(cluster.tables[N2].rows) < 1_200 and cluster.replicas[N2].wake_at == cluster.now
    for _ in range(3):
        cluster.handle_event(N2, TimePassed())
    assert len(cluster.tables[N2].rows) == 3_001 and len(cluster.replicas[N2].inbox.causal_buffer) == 0


def test_of_two_leaders_one_recovers_although_the_other_has_a_damaged_row() -> None:
    cluster = MultileaderCluster(2)
    for key in (b"a", b"b"):
        cluster.write(N1, key, b"v")
    cluster.run(500)
    cluster.wipe(N2)
    cluster.tables[N1].damaged.add(b"b")
    cluster.start(N2)
    cluster.run(20_000)
    assert not cluster.replicas[N2].state.is_recovering and values(cluster, N2, b"a") == [b"v"]
    assert isinstance(refusal(cluster, cluster.read(N2, b"b")), Corruption), "no leader has it, but it was written"


@pytest.mark.detects("transfer-rejects-damaged-pages")
def test_a_row_that_is_damaged_at_the_source_comes_from_another_leader_also_after_a_restart() -> None:
    cluster = MultileaderCluster(3)
    for key in (b"a", b"b"):
        cluster.write(N1, key, b"v")
    cluster.run(500)
    cluster.wipe(N2)
    cluster.tables[N1].damaged.add(b"b")
    cluster.cut_off(N3)
    cluster.start(N2)
    cluster.run(5_000)
    assert cluster.replicas[N2].state.is_recovering
    cluster.crash(N2)
    cluster.start(N2)
    cluster.run(1_000)
    cluster.heal()
    cluster.run(5_000)
    assert values(cluster, N2, b"b") == values(cluster, N1, b"b") == [b"v"]


def test_a_leader_that_is_only_behind_takes_a_damaged_page_although_another_one_is_down() -> None:
    cluster = MultileaderCluster(3, log_bytes_max=1)
    cluster.write(N1, b"b", b"v")
    cluster.run(500)
    cluster.cut_off(N2)
    for number in range(20):
        cluster.write(N1, b"new%d" % number, b"v")
        cluster.run(100)
        cluster.flush(N1)
    cluster.cut_off_pair(N1, N3)
    cluster.tables[N1].damaged.add(b"b")
    cluster.heal_between(N1, N2)
    cluster.run(30_000)
    assert cluster.replicas[N2].state.fetched_bytes and values(cluster, N2, b"new0") == [b"v"]


def test_leaders_that_all_may_lack_writes_to_a_key_merge_their_readable_rows() -> None:
    cluster = MultileaderCluster(3)
    cluster.cut_off_pair(N2, N3)
    for name in (N2, N3):
        cluster.write(name, b"k", name.encode())
    cluster.heal()
    cluster.run(3_000)
    cluster.tables[N1].damaged.add(b"k")
    for name in (N1, N2, N3):
        cluster.replicas[name].state.on_missing(b"k")
        cluster.handle_event(name, TimePassed())
    cluster.run(5_000)
    assert [sorted(values(cluster, name, b"k")) for name in (N1, N2, N3)] == [[b"n2", b"n3"]] * 3


@pytest.mark.detects("damage-reports-expire")
def test_a_key_is_not_lost_any_more_after_another_leader_has_written_it() -> None:
    cluster = MultileaderCluster(3)
    cluster.write(N1, b"k", b"old")
    cluster.run(500)
    for name in (N1, N2, N3):
        cluster.tables[name].damaged.add(b"k")
        cluster.handle_event(name, RowDamaged(b"k"))
    cluster.run(2_000)
    cluster.write(N2, b"k", None)
    cluster.write(N2, b"k", b"new")
    cluster.settle()
    assert isinstance(refusal(cluster, cluster.write(N1, b"k", None)), Corruption)
    cluster.run(2_000)
    assert [values(cluster, name, b"k") for name in (N1, N2, N3)] == [[b"new"]] * 3
