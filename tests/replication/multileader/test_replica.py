"""One leader and its neighbours, step by step."""

import pytest

from kvstore.core.causality import decode, encode_context
from kvstore.core.commands import Command, Kind, Status
from kvstore.core.errors import (
    Corruption,
    InvalidRequest,
    KvError,
    NotReady,
    QuorumNotMet,
    QuorumUnreachable,
)
from kvstore.core.ids import Index, Millis, NodeId
from kvstore.replication.events import Received, RowDamaged, TimePassed
from kvstore.replication.multileader.change_sets import Change, Commit, decode_commit, encode_commit
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS
from kvstore.replication.multileader.effects import (
    PageDone,
    Refused,
    WriteRequested,
    WritesRequested,
)
from kvstore.replication.multileader.messages import Applied, Commits, StateFetched, Truncated
from tests.replication.multileader.cluster import Lab

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


@pytest.fixture
def lab() -> Lab:
    made = Lab()
    made.run(500)
    return made


def refusal(lab: Lab, handle: int) -> KvError:
    answer = lab.answers[handle]
    assert isinstance(answer, Refused), answer
    return answer.error


def values(lab: Lab, name: NodeId, key: bytes = b"k") -> list[bytes]:
    return lab.tables[name].known(key).values


def test_a_write_is_acknowledged_when_our_own_disk_has_it_and_nobody_hears_of_it_before(lab: Lab) -> None:
    handle = lab.write(N1, b"k", b"v")
    assert handle not in lab.answers and not lab.wire
    lab.sync(N1)
    assert lab.wrote(handle).on_disk == 1
    assert {to for _, to, message in lab.wire if isinstance(message, Commits)} == {N2, N3}


def test_a_client_may_wait_for_more_disks(lab: Lab) -> None:
    two, three = lab.write(N1, b"k", b"v", needed=2), lab.write(N1, b"k", b"w", needed=3)
    lab.sync(N1)
    assert not lab.answers
    lab.wire = [each for each in lab.wire if each[1] == N2]
    while lab.wire:
        lab.deliver()
    lab.sync(N2)
    lab.wire = [each for each in lab.wire if each[1] == N1]
    while lab.wire:
        lab.deliver()
    assert lab.wrote(two).on_disk == 2 and three not in lab.answers
    lab.run(2_000)
    assert lab.wrote(three).on_disk == 3


def test_more_disks_than_can_be_reached_are_refused_at_once_or_said_to_be_missing(lab: Lab) -> None:
    waiting = lab.write(N1, b"k", b"v", needed=3)
    lab.sync(N1)
    lab.cut_off(N1)
    assert isinstance(refusal(lab, waiting), QuorumNotMet), "it is written here, and will spread"
    late = lab.write(N1, b"k", b"w", needed=2)
    assert isinstance(refusal(lab, late), QuorumUnreachable)
    assert values(lab, N1) == [b"v"]


def test_concurrent_writes_stay_until_somebody_replaces_them_who_has_seen_both(lab: Lab) -> None:
    lab.cut_off(N1)
    lab.write(N1, b"k", b"left")
    lab.write(N2, b"k", b"right")
    lab.run(500)
    lab.heal()
    lab.run(1_000)
    assert sorted(values(lab, N3)) == [b"left", b"right"]
    handle = lab.read(N3, b"k")
    lab.write(N3, b"k", b"both", lab.found(handle).context)
    lab.run(500)
    assert values(lab, N1) == values(lab, N2) == [b"both"]


def test_the_last_writer_wins_if_the_keyspace_says_so() -> None:
    lab = Lab(policy=LAST_WRITER_WINS)
    lab.run(500)
    lab.cut_off(N1)
    lab.write(N1, b"k", b"early")
    lab.now += 50
    lab.write(N2, b"k", b"late")
    lab.heal()
    lab.run(1_000)
    assert values(lab, N1) == values(lab, N2) == values(lab, N3) == [b"late"]


def test_a_retry_at_the_same_leader_changes_nothing_and_is_answered(lab: Lab) -> None:
    first = lab.write(N1, b"k", b"v", sequence=77)
    lab.sync(N1)
    again = lab.write(N1, b"k", b"v", sequence=77)
    assert list(lab.wrote(again).results) == list(lab.wrote(first).results)
    assert len(lab.tables[N1].known(b"k").siblings) == 1


def test_a_write_waits_for_what_its_client_has_seen_elsewhere(lab: Lab) -> None:
    lab.write(N2, b"k", b"seen")
    lab.sync(N2)
    context = lab.tables[N2].known(b"k").context
    handle = lab.write(N1, b"k", b"after", context)
    lab.sync(N1)
    assert handle not in lab.answers
    lab.run(100)
    assert lab.wrote(handle) and values(lab, N1) == [b"after"]


def test_it_does_not_wait_for_ever(lab: Lab) -> None:
    lab.cut_off(N1)
    lab.write(N2, b"k", b"seen")
    handle = lab.write(N1, b"k", b"after", lab.tables[N2].known(b"k").context)
    lab.run(1_500)
    assert isinstance(refusal(lab, handle), NotReady) and values(lab, N1) == []


@pytest.mark.parametrize("context", [b"\xc1", encode_context({5: -1})])
def test_contexts_that_make_no_sense_are_refused(lab: Lab, context: bytes) -> None:
    command = Command(1, Kind.PUT.value, b"k", b"v", context=context)
    lab.hear(N1, WritesRequested([WriteRequested(500, 7, [command], 1, Millis(lab.now + 5_000))]))
    assert isinstance(refusal(lab, 500), InvalidRequest)


def test_a_reader_is_not_told_what_a_crash_can_take_back(lab: Lab) -> None:
    lab.write(N1, b"k", b"v")
    changed, other = lab.read(N1, b"k"), lab.read(N1, b"other")
    page = lab.page(N1)
    assert changed not in lab.answers and page not in lab.answers and other in lab.answers
    lab.sync(N1)
    assert lab.found(changed).values == [b"v"]
    answer = lab.answers[page]
    assert isinstance(answer, PageDone) and [key for key, _ in answer.records] == [b"k"]


def test_a_key_takes_no_more_siblings_than_it_may() -> None:
    lab = Lab(siblings_max=2)
    for value in (b"1", b"2", b"3"):
        handle = lab.write(N1, b"k", value)
    lab.run(500)
    assert next(iter(lab.wrote(handle).results))[0] == Status.TOO_MANY_SIBLINGS
    assert values(lab, N2) == [b"1", b"2"]


def test_what_a_dead_leader_told_one_other_reaches_the_third(lab: Lab) -> None:
    lab.write(N1, b"k", b"v")
    lab.sync(N1)
    lab.wire = [each for each in lab.wire if each[1] == N2]
    lab.crash(N1)
    lab.run(3_000)
    assert values(lab, N3) == [b"v"]


def test_who_was_slow_to_answer_needs_no_state_if_it_has_what_the_log_dropped() -> None:
    lab = Lab(3, messages_max=1)
    lab.run(1_000)
    lab.write(N1, b"a", b"1")
    lab.sync(N1)
    held = [each for each in lab.wire if each[1] == N3]
    lab.wire = [each for each in lab.wire if each[1] != N3]
    for _ in range(20):
        lab.write(N2, b"b", b"2", lab.tables[N2].known(b"b").context)
        lab.settle()
    lab.wire = held
    lab.deliver()
    lab.sync(N3)
    answers, lab.wire = lab.wire, []
    lab.run(500)  # they tell each other how far they are; the answer itself comes later
    lab.flush(N1)
    assert lab.disks[N1].begins > 5, "nobody lacks anything"
    for _ in range(5):
        lab.write(N1, b"a", b"3", lab.tables[N1].known(b"a").context)
        lab.sync(N1)
    lab.wire += answers
    while lab.wire:
        assert not isinstance(lab.wire[0][2], Truncated)
        lab.deliver()
        lab.sync(N3)
    assert lab.tables[N3].rows == lab.tables[N1].rows


def test_commits_that_come_early_wait_and_those_that_come_twice_are_passed_over(lab: Lab) -> None:
    for value in (b"1", b"2", b"3"):
        lab.write(N1, value, value)
        lab.sync(N1)
    commits = [each for each in lab.wire if each[1] == N2 and isinstance(each[2], Commits)]
    lab.wire = commits[::-1] + commits
    lab.deliver()
    assert lab.tables[N2].rows == {} and len(lab.replicas[N2].causal_buffer) == 1
    while lab.wire and lab.wire[0][1] == N2:
        lab.deliver()
    assert sorted(lab.tables[N2].rows) == [b"1", b"2", b"3"] and len(lab.replicas[N2].causal_buffer) == 0
    assert lab.replicas[N2].applied_commits == 3


def test_who_was_away_for_longer_than_the_log_gets_the_state_and_loses_nothing() -> None:
    lab = Lab(log_bytes_max=200, page_records=3)
    lab.run(500)
    lab.cut_off(N3)
    lab.write(N3, b"mine", b"unsent")
    for number in range(30):
        lab.write(N1, b"%d" % number, b"v")
        lab.run(100)
        lab.flush(N1)
        lab.flush(N2)
    assert lab.disks[N1].begins > 10, "the log was shortened although one lacks it"
    lab.heal()
    lab.run(3_000)
    assert lab.tables[N1].rows == lab.tables[N3].rows and len(lab.tables[N3].rows) == 31


def test_of_the_state_only_keys_in_differing_leaves_travel() -> None:
    lab = Lab(log_bytes_max=1)
    for number in range(300):
        lab.write(N1, b"same %d" % number, b"v")
    lab.run(500)
    lab.cut_off(N3)
    lab.write(N3, b"mine", b"unsent")
    for value in (b"1", b"2"):
        lab.write(N1, b"new", value)
        lab.run(200)
    lab.flush(N1)
    lab.flush(N2)
    fetched: list[StateFetched] = []
    deliver = lab.deliver

    def watch(position: int = 0) -> None:
        message = lab.wire[position][2]
        if isinstance(message, StateFetched):
            fetched.append(message)
        deliver(position)

    lab.deliver = watch  # type: ignore[method-assign]
    lab.heal()
    lab.run(2_000)
    assert 1 <= sum(len(page.records) for page in fetched) < 10
    assert values(lab, N3, b"new") == [b"1", b"2"] and values(lab, N1, b"mine") == [b"unsent"]


def test_what_nobody_else_has_stays_in_the_log_whatever_its_size() -> None:
    lab = Lab(log_bytes_max=200)
    lab.run(500)
    lab.cut_off(N1)
    for number in range(30):
        lab.write(N1, b"%d" % number, b"v")
        lab.run(100)
        lab.flush(N1)
    assert lab.disks[N1].begins <= 1
    lab.heal()
    lab.run(1_000)
    assert len(lab.tables[N2].rows) == 30


def test_a_leader_that_lost_its_disk_serves_nobody_until_it_has_the_state(lab: Lab) -> None:
    lab.write(N1, b"k", b"v")
    lab.run(500)
    lab.wipe(N1)
    lab.start(N1)
    assert isinstance(refusal(lab, lab.read(N1, b"k")), NotReady)
    assert isinstance(refusal(lab, lab.write(N1, b"k", b"w")), NotReady)
    lab.run(2_000)
    assert lab.found(lab.read(N1, b"k")).values == [b"v"]


def test_leaders_that_all_lost_their_disks_begin_anew(lab: Lab) -> None:
    for name in lab.names:
        lab.wipe(name)
    for name in lab.names:
        lab.start(name)
    lab.run(5_000)
    handle = lab.write(N2, b"k", b"v")
    lab.run(500)
    assert lab.wrote(handle) and values(lab, N1) == [b"v"]


def test_an_older_copy_of_a_disk_is_noticed_and_its_numbers_are_not_used_again(lab: Lab) -> None:
    lab.write(N1, b"a", b"old")
    lab.run(500)
    disk = lab.disks[N1]
    entries, last = dict(disk.entries), disk.last
    lab.write(N1, b"b", b"new")
    lab.run(500)
    lab.crash(N1)
    disk.entries, disk.last, disk.synced = entries, last, last
    lab.start(N1)
    lab.run(2_000)
    assert values(lab, N1, b"b") == [b"new"], "it learns from the others what it wrote"
    lab.write(N1, b"c", b"newer")
    lab.run(500)
    assert values(lab, N2, b"c") == values(lab, N3, b"c") == [b"newer"]


def test_a_damaged_row_is_refused_and_mended_by_another_leader(lab: Lab) -> None:
    lab.write(N1, b"k", b"v")
    lab.run(500)
    lab.tables[N2].damaged.add(b"k")
    assert isinstance(refusal(lab, lab.read(N2, b"k")), Corruption)
    assert isinstance(refusal(lab, lab.write(N2, b"k", b"w")), Corruption)
    lab.write(N1, b"k", b"more")  # meanwhile others go on
    lab.run(1_000)
    assert lab.found(lab.read(N2, b"k")).values == [b"v", b"more"]
    assert lab.tables[N1].rows == lab.tables[N2].rows


def test_a_damaged_row_that_a_scrub_finds_is_mended(lab: Lab) -> None:
    lab.write(N1, b"k", b"v")
    lab.run(500)
    lab.tables[N2].damaged.add(b"k")
    assert lab.hear(N2, RowDamaged(b"k")).damaged == [b"k"]
    lab.run(1_000)
    assert lab.found(lab.read(N2, b"k")).values == [b"v"] and not len(lab.replicas[N2].row_repair)


def test_leaders_that_know_the_same_have_nothing_to_say(lab: Lab) -> None:
    lab.write(N1, b"k", b"v")
    lab.run(1_000)
    assert [replica.wake_at for replica in lab.replicas.values()] == [None] * 3 and not lab.wire


def test_strangers_are_not_heard(lab: Lab) -> None:
    lab.hear(N1, Received(NodeId("n9"), Applied(1, encode_context({5: 5}), wants_reply=True)))
    assert not lab.wire


def test_commits_say_what_they_are(lab: Lab) -> None:
    lab.write(N1, b"k", b"v")
    (logged,) = lab.replicas[N1].log.step.commits
    commit = decode_commit(logged.data)
    assert (commit.first, commit.last, commit.needs) == (1, 1, {}) and commit.changes[0].key == b"k"
    assert decode(lab.tables[N1].record(b"k")).siblings == (commit.changes[0].sibling,)
    with pytest.raises(Corruption):
        decode_commit(b"\xc1")
    with pytest.raises(Corruption, match="a commit of 1 writes from 1 to 2"):
        change = Change(b"k", commit.changes[0].sibling)
        decode_commit(encode_commit(Commit(5, 1, 2, {}, [change])))


def test_what_has_waited_for_one_write_is_applied_some_at_a_time(lab: Lab) -> None:
    lab.check = lambda name: None  # type: ignore[method-assign]  # which takes long
    for number in range(3_001):
        lab.write(N1, b"%d" % number, b"v")
    lab.sync(N1)
    commits = [commit.data for _, step in lab.replicas[N1].log.after(Index(0), 3_001) for commit in step.commits]
    lab.wire = []
    lab.hear(N2, Received(N1, Commits(1, commits[1:])))
    lab.hear(N2, Received(N1, Commits(2, commits[:1])))
    assert len(lab.tables[N2].rows) == 1_001 and lab.replicas[N2].wake_at == lab.now
    for _ in range(3):
        lab.hear(N2, TimePassed())
    assert len(lab.tables[N2].rows) == 3_001 and len(lab.replicas[N2].causal_buffer) == 0


def test_of_two_leaders_one_recovers_although_the_other_has_a_damaged_row() -> None:
    lab = Lab(2)
    for key in (b"a", b"b"):
        lab.write(N1, key, b"v")
    lab.run(500)
    lab.wipe(N2)
    lab.tables[N1].damaged.add(b"b")
    lab.start(N2)
    lab.run(20_000)
    assert not lab.replicas[N2].is_recovering and values(lab, N2, b"a") == [b"v"]
    assert isinstance(refusal(lab, lab.read(N2, b"b")), Corruption), "nobody knows it, but it was there"
