"""Admission control: which requests a node accepts or refuses, and that each is answered once."""

from collections.abc import Callable
from functools import partial
from unittest.mock import Mock

import msgspec
import pytest

from kvstore.core.errors import (
    ClockTooFarAhead,
    DeadlineExceeded,
    EmptyKey,
    InvalidRequest,
    KeyTooLarge,
    KvError,
    MalformedFrame,
    NotReady,
    Overloaded,
    RequestTooLarge,
    StorageFull,
    ValueTooLarge,
    WrongPartition,
)
from kvstore.core.ids import Instant, KeyspaceId, Millis, NodeId, PartitionId, PartitionNumber
from kvstore.crdt import updates
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.data_model.commands import Command, CommandBatch, Kind, PutBatch, encode
from kvstore.node.config import LimitsConfig
from kvstore.node.leader.serving.read_results import AnyRead
from kvstore.node.peers.clock_guard import ClockGuard
from kvstore.node.requests import validation
from kvstore.node.requests.validation import OPERATIONS_PER_BATCH_MAX, check_read
from kvstore.node.step.open_requests import FEEDS_CHECK_INTERVAL_MS, OpenRequests
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import (
    Failure,
    FeedRequest,
    HistoryRequest,
    OutcomeRequest,
    PageRequest,
    ReadRequest,
    WriteRequest,
)
from kvstore.node.upkeep.disk_space import DiskSpace
from kvstore.node.upkeep.write_admission import WriteAdmission
from kvstore.partitioning.hashing import partition_of
from kvstore.partitioning.keyspace_table import Place
from kvstore.partitioning.keyspaces import Keyspace, Partition, Settings
from kvstore.transactions.messages import PrepareRequest

PARTITION_ID, NOW, LATER = PartitionId(4), Millis(1_000), Millis(2_000)
SETTINGS = Settings("k", replicas=1, partitions=2, value_bytes_max=100)
PARTITIONS = tuple(Partition(PartitionId(3 + i), (NodeId("n1"),)) for i in range(2))
PLACE = Place(Keyspace(KeyspaceId(1), SETTINGS, PARTITIONS), PartitionNumber(1), PARTITIONS[1])
MINE = next(b"%d" % i for i in range(100) if partition_of(b"%d" % i, 2, hash_tags=False) == 1)
NOT_MINE = next(b"%d" % i for i in range(100) if partition_of(b"%d" % i, 2, hash_tags=False) == 0)
MIB = 1 << 20


@pytest.fixture
def space(monkeypatch) -> DiskSpace:
    """A disk whose figures the test sets."""
    monkeypatch.setattr(DiskSpace, "measure", lambda self, more_bytes: None)
    return DiskSpace(Mock(), Mock(), Mock(), Mock())


@pytest.fixture
def check_write(space):
    admission = WriteAdmission("n1", space, Mock(), Mock(used_bytes={}))
    return partial(validation.check_write, check_room=admission.check_write)


@pytest.fixture
def open_requests() -> OpenRequests:
    return OpenRequests(LimitsConfig(queue_requests_max=3, queue_bytes_max=MIB, request_bytes_max=MIB // 2))


def write(*commands: Command, client: int = 77, acks: int = 0) -> WriteRequest:
    return WriteRequest(PARTITION_ID, encode(CommandBatch(client, 0, False, list(commands))), acks)


def put(sequence: int = 1, key: bytes = MINE, value: bytes = b"v") -> Command:
    return Command(sequence, Kind.PUT.value, key, value)


# ── taking on ──


def test_requests_are_counted_until_they_are_answered_once(open_requests: OpenRequests) -> None:
    open_requests.admit(1, WriteRequest(PARTITION_ID, b"x" * 100), LATER, NOW, forwarded=True)
    open_requests.admit(2, ReadRequest(PARTITION_ID, [b"key", b"another"]), LATER, NOW)
    open_requests.admit(3, PageRequest(PARTITION_ID, b""), LATER, NOW)
    assert (open_requests.requests_open, open_requests.bytes_open) == (3, 100 + 10 + 64)
    assert open_requests.is_open(2) and open_requests.remaining_ms(2, NOW) == 1_000
    assert open_requests.close(2) and not open_requests.close(2)
    assert open_requests.close(1) and open_requests.close(3)
    assert (open_requests.requests_open, open_requests.bytes_open, open_requests.remaining_ms(2, NOW)) == (0, 0, 0)


REFUSALS: list[tuple[Callable[[OpenRequests], None], type[KvError], str]] = [
    (lambda open_requests: setattr(open_requests, "stopping", True), NotReady, "stopping"),
    (
        lambda open_requests: open_requests.admit(9, WriteRequest(PARTITION_ID, b"x" * (MIB // 2 + 1)), LATER, NOW),
        RequestTooLarge,
        "524289",
    ),
    (
        lambda open_requests: open_requests.admit(9, ReadRequest(PARTITION_ID, []), NOW, NOW),
        DeadlineExceeded,
        "deadline had passed",
    ),
]


@pytest.mark.parametrize(("make", "kind", "words"), REFUSALS)
def test_what_is_refused_is_not_counted(
    open_requests: OpenRequests, make: Callable[[OpenRequests], None], kind: type[KvError], words: str
) -> None:
    with pytest.raises(kind, match=words):
        make(open_requests)
        open_requests.admit(1, ReadRequest(PARTITION_ID, []), LATER, NOW)
    assert (open_requests.requests_open, open_requests.bytes_open) == (0, 0)


def test_too_many_requests_or_bytes_are_refused_as_overloaded_with_a_retry_time(
    open_requests: OpenRequests,
) -> None:
    for request_id in (1, 2):
        open_requests.admit(request_id, WriteRequest(PARTITION_ID, b"x" * (MIB // 2)), LATER, NOW, forwarded=True)
    with pytest.raises(Overloaded) as caught:
        open_requests.admit(3, WriteRequest(PARTITION_ID, b"x"), LATER, NOW, forwarded=True)
    assert caught.value.retry_after_ms > 0 and caught.value.definite
    open_requests.close(1)
    open_requests.admit(3, WriteRequest(PARTITION_ID, b"x"), LATER, NOW, forwarded=True)
    open_requests.admit(4, WriteRequest(PARTITION_ID, b"x"), LATER, NOW, forwarded=True)
    with pytest.raises(Overloaded, match="3 requests are waiting"):
        open_requests.admit(5, ReadRequest(PARTITION_ID, []), LATER, NOW)


def test_requests_are_answered_when_their_deadline_passes(open_requests: OpenRequests) -> None:
    open_requests.admit(1, ReadRequest(PARTITION_ID, []), Millis(1_500), NOW)
    open_requests.admit(2, ReadRequest(PARTITION_ID, []), Millis(1_501), NOW)
    out = StepOutput(Instant(Millis(1_500), Millis(0)))
    open_requests.expire(out)
    [(request_id, answer)] = out.effects.replies
    assert request_id == 1 and isinstance(answer, Failure)
    assert (answer.code, answer.definite) == ("DeadlineExceeded", False), "a write may have happened"


def test_waiting_polls_do_not_count_against_the_limit(open_requests: OpenRequests) -> None:
    for request_id in range(10):
        open_requests.admit(request_id, FeedRequest(PARTITION_ID), LATER, NOW)
    assert (open_requests.requests_open, open_requests.bytes_open) == (0, 0)
    assert open_requests.is_open(4) and open_requests.remaining_ms(4, NOW) == 1_000
    assert open_requests.close(4) and not open_requests.close(4) and not open_requests.is_open(4)
    out = StepOutput(Instant(Millis(NOW + FEEDS_CHECK_INTERVAL_MS), Millis(0)))
    open_requests.expire(out)
    assert [request_id for request_id, _ in out.effects.replies] == [
        request_id for request_id in range(10) if request_id != 4
    ]


# ── writes ──


def test_a_valid_batch_is_returned_decoded(check_write: OpenRequests) -> None:
    batch = check_write(write(put(1), put(2, value=b"v" * 100), Command(7, Kind.DELETE.value, MINE)), PLACE)
    assert [command.sequence for command in batch.commands] == [1, 2, 7]


def test_a_commit_repeats_a_key_only_with_puts_and_deletes(check_write) -> None:
    def commit(*commands):
        return WriteRequest(PARTITION_ID, encode(PrepareRequest(77, 0, 1, 0, [], [], list(commands))))

    repeated = commit(put(), Command(0, Kind.DELETE.value, MINE), put())
    assert len(check_write(repeated, PLACE)) == 3
    addition = Command(0, Kind.UPDATE.value, MINE, updates.encode(Update(Type.COUNTER, Verb.ADD, (1,))))
    with pytest.raises(InvalidRequest, match="only once"):
        check_write(commit(put(), addition), PLACE)


BAD_WRITES: list[tuple[WriteRequest, type[KvError], str]] = [
    (WriteRequest(PARTITION_ID, b"\xc1"), MalformedFrame, "not a command batch"),
    (write(), InvalidRequest, "1 to 10000 commands, this has 0"),
    (write(*map(put, range(OPERATIONS_PER_BATCH_MAX + 1))), InvalidRequest, "this has 10001"),
    (write(put(), client=0), InvalidRequest, "client id 0"),
    (write(put(), client=-5), InvalidRequest, "client id -5"),
    (write(put(), client=(1 << 64) - 1), InvalidRequest, "client id"),
    (write(put(), acks=4), InvalidRequest, "acks 4: there is no such level"),
    (write(put(), acks=-1), InvalidRequest, "acks -1"),
    (write(put(1), put(1)), InvalidRequest, "1 after 1: numbers must ascend"),
    (write(put(5), put(4)), InvalidRequest, "4 after 5"),
    (write(put(-1)), InvalidRequest, "operation number -1"),
    (write(put(key=b"")), EmptyKey, "at least one byte"),
    (write(put(key=b"k" * 481)), KeyTooLarge, "481 bytes, at most 480"),
    (write(put(value=b"v" * 101)), ValueTooLarge, "101 bytes, this keyspace allows 100"),
    (write(put(1), put(2, key=NOT_MINE)), WrongPartition, "does not belong to partition 1"),
    (write(Command(1, 7, MINE)), InvalidRequest, "kind 7"),
]


def puts(*rows: tuple[bytes, bytes], first: int = 1, client: int = 77) -> WriteRequest:
    keys, values = [key for key, _ in rows], [value for _, value in rows]
    return WriteRequest(PARTITION_ID, encode(PutBatch(client, 0, first, keys, values)))


BAD_WRITES += [
    (puts(), InvalidRequest, "1 to 10000 commands, this has 0"),
    (puts(*[(MINE, b"")] * (OPERATIONS_PER_BATCH_MAX + 1)), InvalidRequest, "this has 10001"),
    (puts((MINE, b""), client=0), InvalidRequest, "client id 0"),
    (puts((MINE, b""), first=-1), InvalidRequest, "operation number -1"),
    (puts((MINE, b""), (MINE, b""), first=(1 << 64) - 1), InvalidRequest, "operation number 18446744073709551616"),
    (puts((MINE, b""), (b"", b"")), EmptyKey, "at least one byte"),
    (puts((MINE, b""), (b"k" * 481, b"")), KeyTooLarge, "481 bytes, at most 480"),
    (puts((MINE, b""), (MINE, b"v" * 101)), ValueTooLarge, "101 bytes, this keyspace allows 100"),
    (puts((MINE, b""), (NOT_MINE, b"")), WrongPartition, "does not belong to partition 1"),
]


@pytest.mark.parametrize(("request_", "kind", "words"), BAD_WRITES)
def test_a_bad_write_is_refused_before_it_reaches_the_log(
    check_write: OpenRequests, request_: WriteRequest, kind: type[KvError], words: str
) -> None:
    with pytest.raises(kind, match=words) as caught:
        check_write(request_, PLACE)
    assert caught.value.definite


def test_a_full_disk_takes_what_frees_space_and_nothing_else(check_write, space) -> None:
    space.is_full = True
    delete = Command(2, Kind.DELETE.value, MINE)
    check_write(write(delete), PLACE)
    with pytest.raises(StorageFull, match=r"storage\.map_bytes_max"):
        check_write(write(put(1), delete), PLACE)
    space.is_full = False
    check_write(write(put(1), delete), PLACE)


def test_admitted_writes_fit_on_the_disk_together_with_earlier_ones(check_write, space) -> None:
    request = puts((MINE, b"v" * 90))
    space.free_bytes, space.unflushed_bytes_left = 10_000, 2 * len(request.commands)
    for _ in range(2):
        check_write(request, PLACE)
    with pytest.raises(Overloaded, match="wait for the disk"):
        check_write(request, PLACE)
    space.free_bytes = 2 * len(request.commands) - 1  # as log entry and as row
    with pytest.raises(StorageFull, match="nothing was written"):
        check_write(request, PLACE)
    assert space.was_short


def test_a_disk_that_falls_behind_is_overload(check_write, space) -> None:
    space.exceeds_unflushed_limit = True
    check_write(write(Command(1, Kind.DELETE.value, MINE)), PLACE)
    for request in (write(put()), puts((MINE, b"v"))):
        with pytest.raises(Overloaded, match="wait for the disk"):
            check_write(request, PLACE)


def test_a_clock_far_ahead_timestamps_nothing() -> None:
    clock_guard = ClockGuard(ahead_ms_max=10_000)
    clock_guard.update(10_000)
    clock_guard.check()
    clock_guard.update(10_001)
    with pytest.raises(ClockTooFarAhead, match="10001 ms in our future, at most 10000"):
        clock_guard.check()


# ── reads ──


GOOD_READS = [
    ReadRequest(PARTITION_ID, [MINE], 3),
    ReadRequest(PARTITION_ID, []),
    PageRequest(PARTITION_ID, b"", b""),
    PageRequest(PARTITION_ID, b"k" * 480 + b"\0", b"k" * 481, level=3),
    HistoryRequest(PARTITION_ID, MINE, 10),
    OutcomeRequest(PARTITION_ID, 77, 1),
]


@pytest.mark.parametrize("request_", GOOD_READS)
def test_a_good_read_passes(request_: AnyRead) -> None:
    check_read(request_, PLACE)


BAD_READS: list[tuple[AnyRead, type[KvError]]] = [
    (ReadRequest(PARTITION_ID, [MINE, b""]), EmptyKey),
    (ReadRequest(PARTITION_ID, [b"k" * 481]), KeyTooLarge),
    (ReadRequest(PARTITION_ID, [NOT_MINE]), WrongPartition),
    (ReadRequest(PARTITION_ID, [MINE], 5), InvalidRequest),
    (ReadRequest(PARTITION_ID, [MINE], -1), InvalidRequest),
    (PageRequest(PARTITION_ID, b"", level=5), InvalidRequest),
    (PageRequest(PARTITION_ID, b"k" * 482), KeyTooLarge),
    (PageRequest(PARTITION_ID, b"", b"k" * 482), KeyTooLarge),
    (HistoryRequest(PARTITION_ID, b""), EmptyKey),
    (HistoryRequest(PARTITION_ID, NOT_MINE), WrongPartition),
    (HistoryRequest(PARTITION_ID, MINE, level=4), InvalidRequest),
]


@pytest.mark.parametrize(("request_", "kind"), BAD_READS)
def test_a_bad_read_is_refused(request_: AnyRead, kind: type[KvError]) -> None:
    with pytest.raises(kind):
        check_read(request_, PLACE)


def test_every_refusal_survives_the_wire(check_write) -> None:
    """A client behind a forwarding node gets the same error."""
    for request_, kind, _ in BAD_WRITES:
        with pytest.raises(kind) as caught:
            check_write(request_, PLACE)
        sent = msgspec.msgpack.decode(msgspec.msgpack.encode(Failure.of(caught.value)), type=Failure)
        assert type(sent.error()) is kind


def test_deletes_wait_while_the_reserve_is_low(check_write, space) -> None:
    delete = write(Command(1, Kind.DELETE.value, MINE))
    space.is_full = space.is_reserve_low = True
    with pytest.raises(Overloaded, match="until space was reclaimed"):
        check_write(delete, PLACE)
    assert space.was_short, "the log is compacted"
    space.is_reserve_low = False
    check_write(delete, PLACE)


def test_internal_requests_leave_the_queue_to_clients(open_requests):
    for request_id in range(-5, 0):
        open_requests.admit_internal(request_id, Millis(100))
    open_requests.close(-1)
    for request_id in (1, 2, 3):
        open_requests.admit(request_id, write(put(request_id)), Millis(100), Millis(0))
    with pytest.raises(Overloaded, match="3 requests"):
        open_requests.admit(4, write(put(4)), Millis(100), Millis(0))
