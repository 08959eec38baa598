"""The changes that a log yields for its batches, including transactions and expired outcomes."""

from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import Index, NodeId, PartitionId, Term
from kvstore.core.write_status import Status
from kvstore.data_model.change_feed import log_position
from kvstore.data_model.commands import Command, CommandBatch, Condition, EntryPayload, Kind, batch_of, encode
from kvstore.data_model.log_entries import LOG_START, Entry, LogPosition
from kvstore.node.feeds.change_search import FoundChanges
from kvstore.node.feeds.leader_feed import LogFeed
from kvstore.node.feeds.log_reader import LogReader
from kvstore.node.storage.client_table import WINDOW_TIMESTAMPS, ClientTable
from kvstore.replication.raft.log import Log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.transactions.messages import Decision, DecisionQuery, LogBatch, PrepareRequest

FIRST, CLIENT = 1_000, 7
PUT, DELETE = Kind.PUT.value, Kind.DELETE.value
PAIR = [Command(0, PUT, b"a", b"1"), Command(1, PUT, b"b", b"1")]
AdminResult = list[list[tuple[bytes, int]]]


class State:
    """The part of a state that a feed reads: results by operation, and the newest timestamp of keys."""

    def __init__(self, answers: dict[int, tuple[int, ...]], newest: dict[bytes, int], timestamp: int) -> None:
        self._answers, self._newest, self.timestamp = answers, newest, timestamp
        self.applied = LogPosition(Term(1), Index(1))
        self.last_change = self.applied.index
        self.client_table = self
        self.rows = self

    def recorded(self, client: int, sequence: int, timestamp: int = 0) -> tuple[int, ...] | None:
        return self._answers.get(sequence) if client == CLIENT else None

    def was_skipped(self, timestamp: int) -> bool:
        return False

    def row_timestamp(self, key: bytes) -> int:
        return self._newest.get(key, 0)

    def iter_versions(self, key: bytes) -> list[tuple[int, bytes | None, int]]:
        return [(self._newest[key], b"", 0)] if key in self._newest else []


def reported(
    *batches: LogBatch,
    answers: dict[int, tuple[int, ...]] | None = None,
    newest: dict[bytes, int] | None = None,
    now: int = FIRST + 100,
) -> AdminResult:
    """Return the keys and timestamps of an entry with these batches, grouped as they must be delivered."""
    payload = encode(EntryPayload(FIRST, [encode(batch) for batch in batches]))
    log = Log(LOG_START, [Entry(Term(1), Index(1), payload)])
    host = SimpleNamespace(
        id=PartitionId(1),
        state=State(answers or {}, newest or {}, now),
        raft_group=SimpleNamespace(
            id=1, raft=SimpleNamespace(log=log), offset_of=lambda _: 0, log_start_of=lambda _: 0
        ),
    )
    place = SimpleNamespace(keyspace=SimpleNamespace(ancestors=()))
    feed = LogFeed(cast(Any, host), NodeId("n1"), cast(Any, place), LogReader(host.raft_group.id))
    found = [together for together in feed.after(log_position(0)) if together.rows]
    for together in found:
        FoundChanges().add(together, [row for _, row in together.rows])
    return [[(key, msgspec.msgpack.decode(row)[1]) for key, row in together.rows] for together in found]


def branch(primary: int = 0, participants: tuple[int, ...] = ()) -> PrepareRequest:
    return PrepareRequest(CLIENT, 0, 5, 0, [], [], PAIR, primary, list(participants))


WHOLE: AdminResult = [[(b"a", FIRST), (b"b", FIRST + 1)]]


@pytest.mark.parametrize("participants", [(), (4, 5)])
def test_a_committed_branch_is_delivered_whole(participants: tuple[int, ...]) -> None:
    assert reported(branch(participants=participants), answers={5: (0, FIRST)}) == WHOLE
    assert reported(branch(participants=participants), answers={5: (8, 0, FIRST)}) == [], "it was refused"
    assert reported(branch(participants=participants), answers={5: (0, FIRST - 9)}) == [], "a retry"


def test_a_prepared_branch_has_no_changes_until_its_decision() -> None:
    assert reported(branch(primary=3), answers={5: (0, FIRST)}) == []
    assert reported(Decision(CLIENT, 5, FIRST - 50, PAIR), newest={b"a": FIRST, b"b": FIRST + 1}) == WHOLE
    assert reported(Decision(CLIENT, 5, 0, PAIR)) == [], "it was aborted"
    assert reported(Decision(CLIENT, 5, FIRST - 50, PAIR), newest={b"a": FIRST - 9, b"b": FIRST - 8}) == [], (
        "delivered before"
    )


@pytest.mark.detects("feeds-are-whole")
def test_writes_after_a_transaction_keep_their_timestamps() -> None:
    last = batch_of(CLIENT, 0, [Command(6, PUT, b"c", b"1")])
    batches = (branch(), DecisionQuery(CLIENT, 4), Decision(CLIENT, 3, 0), last)
    assert reported(*batches, answers={5: (8, 0, FIRST), 6: (0, FIRST + 4)}) == [[(b"c", FIRST + 4)]]


@pytest.mark.detects("feeds-tell-what-happened")
def test_a_write_that_a_prepared_transaction_delayed_is_delivered_when_it_is_applied() -> None:
    put = batch_of(CLIENT, 0, [Command(1, PUT, b"a", b"1")])
    assert reported(put, newest={b"a": FIRST + 9}) == [], "it has no answer yet"
    assert reported(put, answers={1: (0, FIRST + 9)}, newest={b"a": FIRST + 9}) == []
    assert reported(branch(), answers={5: (0, FIRST + 9)}) == []


def test_rows_identify_plain_writes_whose_outcomes_have_expired() -> None:
    put, later = batch_of(CLIENT, 0, [Command(1, PUT, b"a", b"1")]), FIRST + 2 * WINDOW_TIMESTAMPS
    for newest in (FIRST, FIRST + 5):
        assert reported(put, newest={b"a": newest}, now=later) == [[(b"a", FIRST)]]
    assert reported(put, newest={b"a": FIRST - 5}, now=later) == [], "it was a retry"
    assert reported(batch_of(CLIENT, 0, [Command(1, DELETE, b"a")]), now=later) == [[(b"a", FIRST)]]
    assert reported(put, answers={1: (0, later)}, newest={b"a": later}, now=later) == [[(b"a", FIRST)]], (
        "and done again"
    )


@pytest.mark.parametrize(
    ("batch", "newest"),
    [
        (batch_of(CLIENT, 0, [Command(1, PUT, b"a", b"1", Condition.ABSENT.value)]), {}),
        (batch_of(CLIENT, 0, [Command(1, PUT, b"a", b"1", Condition.ABSENT.value)]), {b"a": FIRST + 5}),
        (CommandBatch(CLIENT, 0, True, [Command(1, PUT, b"a", b"1")]), {b"a": FIRST + 5}),
        (branch(), {b"a": FIRST + 5}),
    ],
)
def test_changes_that_cannot_be_reconstructed_are_reported(batch: LogBatch, newest: dict[bytes, int]) -> None:
    with pytest.raises(FeedCompacted):
        reported(batch, newest=newest, now=FIRST + 2 * WINDOW_TIMESTAMPS)


def test_an_old_put_without_a_row_is_sent_unless_it_is_a_retry_after_the_delete() -> None:
    put = batch_of(CLIENT, 0, [Command(1, PUT, b"a", b"1")])
    delete = batch_of(CLIENT, 0, [Command(2, DELETE, b"a")])
    assert reported(put, delete, put, now=FIRST + 2 * WINDOW_TIMESTAMPS) == [[(b"a", FIRST)], [(b"a", FIRST + 1)]]


def test_a_commit_is_delivered_although_a_much_later_retry_has_replaced_its_answer(monkeypatch):
    late = FIRST + 2 * WINDOW_TIMESTAMPS
    engine = MemoryEngine()
    table = ClientTable(engine, 1)
    table.window(CLIENT).record_answer(5, (Status.WRITTEN.value, FIRST))
    table.window(CLIENT).record_answer(5, (Status.ABORTED.value, 0, late))
    table.freeze()
    table.flush_slice(batch := DiskBatch(), 10)
    engine.commit(batch)

    monkeypatch.setattr(State, "recorded", ClientTable(engine, 1).recorded)
    assert reported(branch(), now=late) == WHOLE
