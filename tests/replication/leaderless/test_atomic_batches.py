"""An atomic batch is written whole or not at all, and comes to every other replica in one message."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.causality import encode_context
from kvstore.core.commands import Command, Kind, Status
from kvstore.core.dropped_values import Reason
from kvstore.core.errors import Corruption
from kvstore.core.ids import Millis, NodeId
from kvstore.replication.leaderless.effects import Refused, WriteRequested
from kvstore.replication.leaderless.messages import Store
from tests.replication.leaderless.cluster import Lab

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
KEYS = [b"a", b"b", b"c"]
WRITTEN, TOO_MANY, NOT_EXECUTED = Status.WRITTEN, Status.TOO_MANY_SIBLINGS, Status.NOT_EXECUTED
PUT, DELETE = int(Kind.PUT), int(Kind.DELETE)


def ask(lab: Lab, at: NodeId, commands: list[Command], *, atomic: bool = True) -> int:
    lab.handles += 1
    lab.now += 1
    lab.hear(at, WriteRequested(lab.handles, 9, commands, 2, Millis(lab.now + 5_000), atomic=atomic))
    return lab.handles


def puts(*keys: bytes) -> list[Command]:
    return [Command(number, PUT, key, b"new") for number, key in enumerate(keys, 1)]


def statuses(lab: Lab, handle: int) -> list[int]:
    return [status for status, *_ in lab.wrote(handle).results]


def has_siblings(key: bytes) -> Lab:
    """There is no room for one more value of this key."""
    lab = Lab(siblings_max=2)
    for value in (b"1", b"2"):
        lab.write(N1, key, value)
        lab.settle()
    return lab


def test_if_one_write_is_refused_the_others_are_not_executed() -> None:
    lab = has_siblings(b"b")
    for _ in range(2):
        assert statuses(lab, ask(lab, N1, puts(*KEYS))) == [NOT_EXECUTED, TOO_MANY, NOT_EXECUTED]
    assert {(lost.key, lost.reason) for _, lost in lab.ledgers[N1]} == {(b"b", Reason.TOO_MANY_SIBLINGS)}
    assert all(list(table.rows) == [b"b"] for table in lab.tables.values())
    loose = ask(lab, N1, puts(*KEYS), atomic=False)
    lab.settle()
    assert statuses(lab, loose) == [WRITTEN, TOO_MANY, WRITTEN]


def test_a_replica_hears_of_the_whole_batch_at_once() -> None:
    lab = Lab()
    handle = ask(lab, N1, puts(*KEYS))
    assert [(to, len(store.records)) for _, to, store in lab.wire if isinstance(store, Store)] == [(N2, 3), (N3, 3)]
    lab.deliver()
    assert sorted(lab.tables[N2].rows) == KEYS and len(lab.logs[N2]) == 1
    lab.settle()
    assert statuses(lab, handle) == [WRITTEN] * 3


def test_a_retry_where_a_part_of_the_batch_is_known_completes_it() -> None:
    """It was taken elsewhere: to refuse the rest would be to say that this did not happen."""
    lab = Lab(siblings_max=1)
    lab.write(N2, b"b", b"theirs", needed=1)
    lab.drop()
    ask(lab, N1, puts(b"a", b"b"))
    lab.drop()
    lab.replicas[N2].merge([(b"a", lab.tables[N1].rows[b"a"])])
    again = ask(lab, N2, puts(b"a", b"b"))
    lab.settle()
    assert statuses(lab, again) == [WRITTEN, WRITTEN]
    assert sorted(lab.settled_read(N3, b"b").values) == [b"new", b"theirs"]


def test_if_an_operation_cannot_be_looked_up_nothing_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    lab = Lab()

    def damaged(client: int, sequence: int) -> None:
        raise Corruption("what is remembered of operations is damaged")

    monkeypatch.setattr(lab.tables[N1], "outcome", damaged)
    answer = lab.answers[ask(lab, N1, puts(*KEYS))]
    assert isinstance(answer, Refused) and isinstance(answer.error, Corruption)
    assert not lab.tables[N1].rows and not lab.wire


EARLIER = st.lists(st.tuples(st.sampled_from((N1, N2, N3)), st.sampled_from(KEYS), st.booleans()), max_size=9)
BATCH = st.lists(st.tuples(st.sampled_from(KEYS), st.sampled_from((PUT, PUT, DELETE)), st.booleans()), min_size=1)


@given(earlier=EARLIER, batch=BATCH, siblings_max=st.integers(1, 3), record_bytes_max=st.sampled_from((2, 1_000)))
def test_all_or_nothing(
    earlier: list[tuple[NodeId, bytes, bool]],
    batch: list[tuple[bytes, int, bool]],
    siblings_max: int,
    record_bytes_max: int,
) -> None:
    lab = Lab(siblings_max=siblings_max, record_bytes_max=record_bytes_max)
    for at, key, has_seen in earlier:
        lab.write(at, key, b"old", lab.tables[at].known(key).context if has_seen else None, needed=1)
        lab.settle()
    replica, table = lab.replicas[N1], lab.tables[N1]
    commands = [
        Command(number, kind, key, b"new", context=encode_context(table.known(key).context) if has_seen else b"")
        for number, (key, kind, has_seen) in enumerate(batch, 1)
    ]
    rows, operations, counter, log = dict(table.rows), dict(table.operations), replica.counter, len(lab.logs[N1])
    noted = len(lab.ledgers[N1])
    handle = ask(lab, N1, commands)
    if handle not in lab.answers:  # it waits for disks
        lab.settle()
        assert set(statuses(lab, handle)) == {WRITTEN}
        assert {(9, command.sequence) for command in commands} <= table.operations.keys()
        assert table.rows == lab.tables[N2].rows == lab.tables[N3].rows
        return
    told = statuses(lab, handle)
    assert TOO_MANY in told and set(told) <= {TOO_MANY, NOT_EXECUTED}
    assert (table.rows, table.operations, replica.counter, len(lab.logs[N1])) == (rows, operations, counter, log)
    assert not lab.wire
    refused = [each.key for each, status in zip(commands, told, strict=True) if status == TOO_MANY and each.kind == PUT]
    assert [lost.key for _, lost in lab.ledgers[N1][noted:]] == refused, "a delete has no value to be lost"
    assert statuses(lab, ask(lab, N1, commands)) == told
