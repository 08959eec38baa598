"""Tombstones are collected when all replicas agree, and nothing older comes back after that."""

from random import Random

import pytest

from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.encoding import encode
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import Millis, NodeId
from kvstore.replication import table_scans
from kvstore.replication.events import Received, TimePassed
from kvstore.replication.leaderless.effects import Refused, TombstoneKept, WhyNotGcRequested
from kvstore.replication.leaderless.messages import Collect, Fetch, Fetched, Message, Propose, Store, Voted
from tests.support.leaderless.cluster import WALL, DictTable, LeaderlessCluster

N1, N2, N3, N4, N5 = (NodeId(f"n{i}") for i in range(1, 6))
KEY = b"k"
AFTER_MS = 2_000


def deleted(fallback_nodes: int = 0) -> LeaderlessCluster:
    """All replicas have the tombstone of KEY."""
    cluster = LeaderlessCluster(3, fallback_nodes=fallback_nodes, collect_after_ms=AFTER_MS)
    cluster.write(N1, KEY, b"old")
    cluster.settle()
    cluster.write(N2, KEY, None)
    cluster.settle()
    assert all(cluster.tables[name].known(KEY).is_deleted for name in cluster.names)
    return cluster


def who_has_it(cluster: LeaderlessCluster) -> list[NodeId]:
    return [name for name in cluster.names if cluster.tables[name].record(KEY)]


def why(cluster: LeaderlessCluster, at: NodeId = N1, key: bytes = KEY) -> TombstoneKept | Refused:
    cluster.last_request_id += 1
    cluster.handle_event(at, WhyNotGcRequested(cluster.last_request_id, key, Millis(cluster.now + 5_000)))
    cluster.run(1_500)
    answer = cluster.answers[cluster.last_request_id]
    assert isinstance(answer, TombstoneKept | Refused)
    return answer


# ── what should happen ───────────────────────────────────────────────────────────────────────────────────────────────


def test_a_tombstone_is_collected_by_all_after_its_time() -> None:
    cluster = deleted()
    cluster.run(AFTER_MS - 500)
    assert who_has_it(cluster) == [N1, N2, N3]
    cluster.run(1_000)
    assert who_has_it(cluster) == []
    assert cluster.replicas[N1].tombstone_collector.collected == 1


def test_a_tombstone_stays_collected_after_a_restart() -> None:
    cluster = deleted()
    cluster.run(AFTER_MS + 500)
    for name in cluster.names:
        cluster.crash(name)
    for name in cluster.names:
        cluster.start(name)
    assert who_has_it(cluster) == []
    assert {
        (replica.state.gc_epochs.voted, replica.state.gc_epochs.collected) for replica in cluster.replicas.values()
    } == {(1, 1)}


def test_the_collector_finds_tombstones_from_before_its_start() -> None:
    cluster = deleted()
    for name in cluster.names:
        cluster.crash(name)
    for name in cluster.names:
        cluster.start(name)
    cluster.run(AFTER_MS + 1_000)
    assert who_has_it(cluster) == []


def test_steady_expiry_does_not_keep_the_scan_from_the_last_keys(monkeypatch):
    monkeypatch.setattr(table_scans, "TOMBSTONES_MAX", 8)
    monkeypatch.setattr(table_scans, "SCAN_RECORDS", 4)
    rng, table, expiries = Random(1), DictTable(), {}
    found = table_scans.Tombstones(table, Millis(0))
    for wall in range(WALL, WALL + 2_000):
        key = rng.randbytes(8)
        expiries[key] = wall + 300
        versions = Versions({1: 1}, (Sibling(1, 1, timestamp_at(wall), b"v", expires=expiries[key]),))
        table.put(key, encode(versions))
        found.record(key, versions)
        found.scan_some()
        for key in found.pop_due(wall, 100):
            table.remove(key)
            del expiries[key]
    assert min(expiries.values()) > wall - 300


def test_the_scan_and_the_rounds_grow_with_the_writes(monkeypatch):
    monkeypatch.setattr(table_scans, "TOMBSTONES_MAX", 80)
    monkeypatch.setattr(table_scans, "SCAN_RECORDS", 4)
    rng, table = Random(1), DictTable()
    found, stored = table_scans.Tombstones(table, Millis(0)), 0
    for wall in range(WALL, WALL + 200):
        versions = Versions({1: 1}, (Sibling(1, 1, timestamp_at(wall), b"v", expires=wall + 20),))
        for key in [rng.randbytes(8) for _ in range(10)]:
            table.put(key, encode(versions))
            found.record(key, versions)
        found.scan_some()
        due = found.pop_due(wall, 4)
        for key in due:
            table.remove(key)
        stored += 10 - len(due)
    assert stored < 2 * 200


def test_many_values_that_expire_late_do_not_keep_tombstones(monkeypatch: pytest.MonkeyPatch) -> None:
    """There are more than the collector keeps in memory; in the end it finds them all."""
    monkeypatch.setattr(table_scans, "TOMBSTONES_MAX", 8)
    late, table = WALL + 100_000, DictTable()
    found = table_scans.Tombstones(table, Millis(0))
    for number in range(50):
        expires = late + number if number < 40 else 0
        value = b"v" if expires else None
        versions = Versions({1: 1}, (Sibling(1, 1, timestamp_at(Millis(WALL)), value, expires=expires),))
        table.put(b"%02d" % number, encode(versions))
        found.record(b"%02d" % number, versions)

    def taken(wall: int) -> set[bytes]:
        keys: set[bytes] = set()
        for _ in range(50):
            found.scan_some()
            if found.next_at is not None and found.next_at <= wall:
                some = found.pop_due(Millis(wall), 3)
                keys |= set(some)
                for key in some:
                    table.remove(key)
        return keys

    assert taken(WALL) == {b"%02d" % number for number in range(40, 50)}
    assert found.next_at == late
    assert taken(late + 40) == {b"%02d" % number for number in range(40)}
    assert found.next_at is None


@pytest.mark.parametrize("step", [1, -1], ids=["later", "earlier"])
def test_a_key_that_is_often_written_with_a_ttl_is_collected_at_its_last_expiry(step: int) -> None:
    table = DictTable()
    found = table_scans.Tombstones(table, Millis(0))
    for number in range(1, 501):
        expires = WALL + 1_000 + step * number
        versions = Versions({1: number}, (Sibling(1, number, timestamp_at(Millis(WALL)), b"v", expires=expires),))
        table.put(b"session", encode(versions))
        found.record(b"session", versions)
    assert step < 0 or len(found) == 1
    assert not found.pop_due(Millis(expires - 1), 3) and found.next_at == expires
    assert list(found.pop_due(Millis(WALL + 2_000), 3)) == [b"session"] and found.next_at is None


def test_the_key_can_be_written_again() -> None:
    cluster = deleted()
    cluster.run(AFTER_MS + 500)
    request_id = cluster.write(N3, KEY, b"new")
    cluster.settle()
    assert cluster.wrote(request_id)
    read = cluster.read(N2, KEY, 3)
    cluster.settle()
    assert cluster.found(read).values == [b"new"]


@pytest.mark.parametrize("missing", [N2, N3])
def test_nothing_is_collected_while_a_replica_is_down(missing: NodeId) -> None:
    cluster = deleted()
    cluster.crash(missing)
    cluster.run(AFTER_MS + 8_000)
    assert all(cluster.tables[name].record(KEY) for name in cluster.names)
    cluster.start(missing)
    cluster.run(8_000)
    assert who_has_it(cluster) == []


@pytest.mark.detects("all-agree-to-forget")
def test_a_replica_with_another_record_prevents_the_collection() -> None:
    cluster = deleted()
    cluster.write(N3, KEY, b"beside", needed=1)
    cluster.in_flight.clear()  # the others do not receive it for a while
    cluster.sync(N3)
    cluster.now += AFTER_MS
    cluster.handle_event(N1, TimePassed())
    cluster.in_flight = [each for each in cluster.in_flight if not isinstance(each[2], Store)]
    cluster.settle()
    assert who_has_it(cluster) == [N1, N2, N3]


# ── nothing comes back ───────────────────────────────────────────────────────────────────────────────────────────────


def test_an_old_value_that_arrives_late_is_not_accepted() -> None:
    cluster = LeaderlessCluster(3, collect_after_ms=AFTER_MS)
    cluster.write(N1, KEY, b"old")
    late = [each for each in cluster.in_flight if each[1] == N3]
    cluster.settle()
    cluster.write(N1, KEY, None)
    cluster.run(AFTER_MS + 500)
    assert who_has_it(cluster) == []
    cluster.in_flight += late
    cluster.run(2_000)
    assert who_has_it(cluster) == []


def test_a_vote_that_was_lost_in_a_crash_does_not_make_records_new() -> None:
    cluster = deleted()
    replica = cluster.replicas[N2]
    cluster.handle_event(N2, Received(N1, Propose(5, 9, [], [])))
    assert (replica.state.gc_epochs.voted, replica.state.gc_epochs.voted_on_disk) == (9, 0)
    cluster.sync(N2)
    assert replica.state.gc_epochs.voted_on_disk == 9


def test_a_replica_that_lost_its_disk_accepts_nothing_before_it_has_a_floor() -> None:
    cluster = deleted()
    cluster.run(AFTER_MS + 500)
    cluster.wipe(N3)
    cluster.start(N3, recovering=True)
    assert cluster.replicas[N3].state.gc_epochs.needs_floor
    cluster.run(2_000)
    assert not cluster.replicas[N3].state.is_recovering
    assert cluster.replicas[N3].state.gc_epochs.collected == 1


def test_the_collector_itself_learns_its_floor_from_another() -> None:
    cluster = deleted()
    cluster.run(AFTER_MS + 500)
    cluster.wipe(N1)
    cluster.start(N1, recovering=True)
    cluster.run(2_000)
    assert not cluster.replicas[N1].state.is_recovering
    assert cluster.replicas[N1].state.gc_epochs.collected == 1


def test_a_round_in_which_a_lost_disk_has_voted_is_not_decided() -> None:
    cluster = deleted()
    cluster.now += AFTER_MS
    cluster.handle_event(N1, TimePassed())
    cluster.sync(N1)
    proposals = [each for each in cluster.in_flight if isinstance(each[2], Propose)]
    assert {to for _, to, _ in proposals} == {N2, N3}
    cluster.in_flight = [each for each in cluster.in_flight if each[1] == N3]
    while cluster.in_flight:
        cluster.deliver()
    cluster.sync(N3)
    votes = [each for each in cluster.in_flight if isinstance(each[2], Voted)]
    assert len(votes) == 1
    cluster.wipe(N3)
    cluster.start(N3, recovering=True)
    cluster.in_flight += [*votes, *(each for each in proposals if each[1] == N2)]
    for _ in range(20):  # the vote that is forgotten and that of the other one arrive before anything else
        for name in cluster.alive:
            cluster.sync(name)
        if not cluster.in_flight:
            break
        cluster.deliver()
    assert not [each for each in cluster.in_flight if isinstance(each[2], Collect)]


def test_a_write_after_the_vote_stays() -> None:
    cluster = deleted()
    cluster.now += AFTER_MS
    cluster.handle_event(N1, TimePassed())
    for name in cluster.names:  # all vote
        cluster.sync(name)
        while cluster.in_flight and not any(isinstance(message, Collect) for _, _, message in cluster.in_flight):
            cluster.deliver()
            for each in cluster.names:
                cluster.sync(each)
    request_id = cluster.write(N3, KEY, b"new", needed=1)
    cluster.settle()
    assert cluster.wrote(request_id)
    cluster.run(1_000)
    read = cluster.read(N1, KEY, 3)
    cluster.settle()
    assert cluster.found(read).values == [b"new"]


@pytest.mark.detects("sent-again-is-read-again")
def test_a_waiting_write_is_resent_with_the_current_record() -> None:
    """Its first message is lost; when the next one is sent, its value is deleted and collected."""
    cluster = LeaderlessCluster(3, collect_after_ms=0)
    cluster.write(N1, KEY, b"old", needed=3)
    storing = next(iter(cluster.replicas[N1].write_replicator._open.values()))
    cluster.drop(to=N3)
    cluster.write(N2, KEY, b"x", needed=1)
    cluster.settle()
    cluster.replicas[N1].state.gc_epochs.voted_on_disk = 7  # as if we had voted since
    cluster.replicas[N1].state.table.remove(KEY)
    storing.renew(cluster.replicas[N1].state)
    assert (storing.gc_epoch, storing.records) == (7, [])


def test_a_record_that_cannot_be_read_again_is_resent_with_its_old_tag() -> None:
    cluster = LeaderlessCluster(3)
    cluster.write(N1, KEY, b"old", needed=3)
    storing = next(iter(cluster.replicas[N1].write_replicator._open.values()))
    before = storing.records
    cluster.replicas[N1].state.gc_epochs.voted_on_disk = 7
    cluster.tables[N1].damaged.add(KEY)
    storing.renew(cluster.replicas[N1].state)
    assert (storing.gc_epoch, storing.records) == (0, before)


def pass_on(cluster: LeaderlessCluster, sender: NodeId, to: NodeId, kind: type[Message]) -> None:
    """Deliver the messages from one replica to another, and no others."""
    cluster.sync(sender)
    cluster.deliver(
        next(i for i, each in enumerate(cluster.in_flight) if each[:2] == (sender, to) and isinstance(each[2], kind))
    )


def test_a_read_beside_a_damaged_row_ignores_records_older_than_the_own_vote() -> None:
    cluster = LeaderlessCluster(3, collect_after_ms=AFTER_MS)
    cluster.write(N1, KEY, b"old")
    cluster.settle()
    cluster.write(N1, KEY, None)
    delete = next(each for each in cluster.in_flight if each[1] == N3)
    cluster.drop(to=N3)
    cluster.settle()
    cluster.now += AFTER_MS
    cluster.handle_event(N1, TimePassed())
    pass_on(cluster, N1, N2, Propose)
    pass_on(cluster, N2, N1, Voted)
    cluster.tables[N2].damaged.add(KEY)
    read = cluster.read(N2, KEY)
    pass_on(cluster, N2, N3, Fetch)  # it has the old value, and its answer takes long
    cluster.in_flight.append(delete)
    pass_on(cluster, N1, N3, Store)
    pass_on(cluster, N1, N3, Propose)
    pass_on(cluster, N3, N1, Voted)
    assert not cluster.tables[N1].record(KEY)
    pass_on(cluster, N2, N1, Fetch)
    pass_on(cluster, N1, N2, Fetched)
    pass_on(cluster, N3, N2, Fetched)
    cluster.run(3_000)
    assert cluster.found(read).values == []


@pytest.mark.detects("answers-do-not-outlast-rounds")
def test_a_read_drops_responses_from_before_a_round() -> None:
    """A read that began before the delete, and ends after the collection, must not find the old value."""
    cluster = LeaderlessCluster(3, collect_after_ms=0)
    cluster.write(N1, KEY, b"old")
    cluster.settle()
    cluster.replicas[N1].state.table.remove(KEY)  # so that the reader differs, and asks for everything
    read = cluster.read(N1, KEY, 3)
    while not any(
        isinstance(message, Fetched) and message.answers[0][:1] == b"\x92" for _, _, message in cluster.in_flight
    ):
        cluster.deliver()
    full = next(i for i, (_, _, message) in enumerate(cluster.in_flight) if isinstance(message, Fetched))
    cluster.deliver(full)
    opened = next(iter(cluster.replicas[N1].reads._open.values()))
    assert opened.full_records
    cluster.handle_event(N1, Received(N2, Collect(1, [], [])))
    assert not opened.full_records
    assert read not in cluster.answers


# ── hints ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_nothing_is_collected_while_a_fallback_node_keeps_hints() -> None:
    cluster = LeaderlessCluster(3, fallback_nodes=2, collect_after_ms=AFTER_MS)
    cluster.crash(N3)
    cluster.write(N1, b"other", b"v", needed=3, sloppy=True)
    cluster.write(N1, KEY, None)
    cluster.settle()
    assert cluster.fallback_nodes[N4].count(N3) or cluster.fallback_nodes[N5].count(N3)
    cluster.run(AFTER_MS + 6_000)
    assert cluster.tables[N1].record(KEY)
    cluster.start(N3)
    cluster.run(12_000)
    assert who_has_it(cluster) == []


def test_a_fallback_node_is_sent_nothing_older_than_the_last_vote() -> None:
    """The owner may have completed that round, and would drop the hint: only the coordinator would have the write."""
    cluster = LeaderlessCluster(3, fallback_nodes=1)
    early = cluster.write(N2, b"early", b"v", needed=3, sloppy=True)
    cluster.drop(to=N3)
    cluster.settle()
    assert early not in cluster.answers
    cluster.handle_event(N2, Received(N1, Propose(5, 9, [], [])))
    cluster.crash(N3)
    late = cluster.write(N2, b"late", b"v", needed=3, sloppy=True)
    assert not any(to == N4 for _, to, _ in cluster.in_flight), "the vote is not on our disk"
    cluster.run(500)
    assert cluster.wrote(early).sloppy and cluster.wrote(late).sloppy
    assert [hint.gc_epoch for hint in cluster.fallback_nodes[N4]._hints[N3].values()] == [9, 9]


def test_a_fallback_node_keeps_a_hint_that_it_cannot_return() -> None:
    cluster = LeaderlessCluster(3, fallback_nodes=1)
    cluster.crash(N3)
    cluster.write(N1, KEY, b"v")
    cluster.settle()
    cluster.tables[N1].damaged.add(KEY)
    cluster.start(N3)
    assert not cluster.replicas[N1].hints.has_delivered_all


# ── asking why ───────────────────────────────────────────────────────────────────────────────────────────────────────


def test_why_not_gc_names_the_replica_that_prevents_the_collection() -> None:
    cluster = deleted(fallback_nodes=1)
    cluster.crash(N2)
    answer = why(cluster)
    assert isinstance(answer, TombstoneKept)
    assert answer.objections[N2] == "is down"
    cluster.start(N2)
    cluster.run(1_000)
    cluster.crash(N4)
    answer = why(cluster)
    assert isinstance(answer, TombstoneKept)
    assert answer.objections == {N4: "is down, and may keep hints"}


def test_why_not_gc_collects_at_once_if_nothing_prevents_it() -> None:
    cluster = deleted()
    answer = why(cluster)
    assert answer == TombstoneKept(is_deleted=True, is_known=True, objections={})
    assert who_has_it(cluster) == []
    assert why(cluster) == TombstoneKept(is_deleted=False, is_known=False, objections={})


def test_why_not_gc_of_a_key_that_is_written_meanwhile() -> None:
    cluster = deleted()
    cluster.last_request_id += 1
    requested = cluster.last_request_id
    cluster.handle_event(N1, WhyNotGcRequested(requested, KEY, Millis(cluster.now + 5_000)))
    cluster.write(N1, KEY, b"v")
    cluster.in_flight.clear()  # the others have not received it when they vote
    cluster.settle()
    answer = cluster.answers[requested]
    assert isinstance(answer, TombstoneKept) and answer.objections


def test_why_not_gc_of_a_key_that_has_a_value() -> None:
    cluster = LeaderlessCluster(3)
    cluster.write(N1, KEY, b"v")
    cluster.settle()
    assert why(cluster) == TombstoneKept(is_deleted=False, is_known=True, objections={})


def test_only_the_collector_answers_why_not_gc() -> None:
    answer = why(deleted(), N2)
    assert isinstance(answer, Refused)
    assert isinstance(answer.error, InvalidRequest)
    assert "ask n1" in str(answer.error)
