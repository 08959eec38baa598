"""Values that expire: at one point of the log in leader mode, by the coordinator's clock without a leader."""

import msgspec
import pytest

from kvstore.core.causality import decode, encode_context, fully_expired_at
from kvstore.core.commands import Command, Condition, Kind, Status, decode_results
from kvstore.core.ids import NodeId
from kvstore.core.limits import TTL_MS_MAX
from kvstore.node.config import StorageConfig
from kvstore.node.leader.partition import LeaderPartition
from kvstore.node.leader.state_machine import PartitionState
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.requests import (
    AdminResult,
    Answer,
    CreateKeyspaceRequest,
    Failure,
    Found,
    PageFound,
    PageRequest,
    ReadLevel,
    ReadRequest,
    Written,
)
from kvstore.placement.keyspaces import Settings
from kvstore.storage.keys import EXPIRY, VALUE
from tests.node.leaderless.test_partition import N1, N2, N3, Carts
from tests.node.three_nodes import WALL, Trio

KEY = b"key"


@pytest.fixture
def trio() -> Trio:
    """Three nodes with one partition that keeps no past."""
    nodes = Trio(storage=StorageConfig(flush_interval_ms=500))
    nodes.run(3_000)
    made = CreateKeyspaceRequest(Settings("brief", partitions=1, history_versions=0, history_seconds=0))
    assert nodes.answer(nodes.names[0], made) == AdminResult()
    nodes.run(1_000)
    return nodes


def write(trio: Trio, key: bytes, ttl_ms: int = 0, kind: Kind = Kind.PUT, condition: int = 0) -> int:
    """The status of one command."""
    trio.sequence += 1
    command = Command(trio.sequence, kind.value, key, b"v" if kind == Kind.PUT else b"", condition, ttl_ms=ttl_ms)
    request = trio.batch([command])
    request = msgspec.structs.replace(request, group=trio.group_of(key, "brief"))
    answer = trio.answer(trio.leader_of(key, "brief"), request)
    assert isinstance(answer, Written), answer
    return decode_results(answer.results)[0].status


def hosts(trio: Trio) -> list[LeaderPartition]:
    found = [node.groups.get(trio.group_of(KEY, "brief")) for node in trio.nodes.values()]  # type: ignore[arg-type]
    return [host for host in found if isinstance(host, LeaderPartition)]


def states(trio: Trio) -> list[PartitionState]:
    return [host.state for host in hosts(trio) if host.state is not None]


def ask(trio: Trio, level: ReadLevel = ReadLevel.DEFAULT) -> int:
    """Ask the leader for the key; the handle."""
    group = trio.group_of(KEY, "brief")
    return trio.ask(trio.leader_of(KEY, "brief"), ReadRequest(group, [KEY], level))  # type: ignore[arg-type]


def found(answer: Answer) -> list[list[object] | None]:
    assert isinstance(answer, Found), answer
    return msgspec.msgpack.decode(answer.versions)  # type: ignore[no-any-return]


def test_it_is_gone_everywhere_though_nobody_writes_or_asks(trio: Trio) -> None:
    written_at = trio.now
    for number in range(50):
        write(trio, b"%d" % number, 10_000 + number)
    write(trio, KEY, 90_000)
    trio.run(written_at + 9_900 - trio.now)
    assert all(host.raft.quiesced for host in hosts(trio)), "nothing happens while it is there"
    before = states(trio)[0].applied.index
    assert all(state.read(b"0") is not None for state in states(trio))
    trio.run(1_500)
    assert len(states(trio)) == 3
    assert all(state.read(b"%d" % number) is None for state in states(trio) for number in range(50))
    assert all(state.read(KEY) is not None for state in states(trio))
    assert before < states(trio)[0].applied.index <= before + 3, "one entry is for many"
    trio.run(10_000)
    assert all(host.raft.quiesced for host in hosts(trio)), "it is quiet until the next one"


def test_its_rows_leave_every_disk_and_so_does_their_index(trio: Trio) -> None:
    for number in range(50):
        write(trio, b"%d" % number, 2_000)
    write(trio, KEY)
    trio.run(1_000)
    engines = trio.engines.values()
    assert all(len(list(engine.scan(EXPIRY, b"f"))) == 50 for engine in engines)
    for name in trio.names:
        trio.crash(name)
        trio.start(name)
    trio.run(10_000)  # the new leader finds in the index what it has to tell the time for
    assert not any(list(engine.scan(EXPIRY, b"f")) for engine in engines)
    data = {state.data for state in states(trio)}
    rows = [key for engine in engines for key, _ in engine.scan(VALUE, b"w") if int.from_bytes(key[1:5], "big") in data]
    assert [key[5:] for key in rows] == [KEY] * 3
    assert all(state.expired_rows == 50 for state in states(trio))


def test_a_linearizable_read_never_finds_what_the_leaders_clock_calls_gone(trio: Trio) -> None:
    """It waits until the log says so; whoever asks for less gets what is there."""
    write(trio, KEY, 1_000)
    leader = trio.leader_of(KEY, "brief")
    trio.run(900)
    trio.now += 200  # the leader has slept
    handle, loose = ask(trio), ask(trio, ReadLevel.LEADER)
    assert handle not in trio.answers, "its entry is under way"
    assert found(trio.answers[loose])[0] is not None
    assert trio.leader_of(KEY, "brief") == leader
    trio.settle()
    assert found(trio.answers[handle]) == [None]


def test_a_leader_that_is_cut_off_does_not_tell_it_either(trio: Trio) -> None:
    """Its lease may outlive the value, and nobody decides the entry that says so."""
    write(trio, KEY, 1_000)
    expires_at = trio.now + 1_000
    trio.run(990)
    trio.cut.add(trio.leader_of(KEY, "brief"))
    before = ask(trio)
    trio.run(20)
    assert trio.now > expires_at
    after = ask(trio)
    trio.run(6_000)
    assert found(trio.answers[before])[0] is not None
    assert isinstance(trio.answers[after], Failure)


def test_conditions_and_deletes_are_judged_by_the_log(trio: Trio) -> None:
    assert write(trio, KEY, 1_000) == Status.WRITTEN
    assert write(trio, KEY, condition=Condition.ABSENT) == Status.FAILED_CONDITION
    trio.run(1_100)
    assert write(trio, KEY, kind=Kind.DELETE) == Status.NOT_FOUND
    assert write(trio, KEY, 1_000, condition=Condition.ABSENT) == Status.WRITTEN
    assert write(trio, KEY) == Status.WRITTEN, "a put without a ttl stays, whatever it replaces"
    trio.run(5_000)
    assert all(state.read(KEY) is not None for state in states(trio))


@pytest.mark.parametrize("ttl_ms", [-1, TTL_MS_MAX + 1])
def test_a_senseless_ttl_is_refused(trio: Trio, ttl_ms: int) -> None:
    answer = trio.answer(trio.names[0], trio.put(KEY, b"v", ttl_ms=ttl_ms))
    assert isinstance(answer, Failure) and answer.code == "InvalidRequest" and answer.definite
    answer = trio.answer(trio.names[0], trio.delete(KEY, ttl_ms=5))
    assert isinstance(answer, Failure) and answer.code == "InvalidRequest"


# ── without a leader ─────────────────────────────────────────────────────────────────────────────────────────────────


def put(carts: Carts, at: NodeId, value: bytes, ttl_ms: int, context: dict[int, int] | None = None) -> None:
    carts.sequence += 1
    seen = encode_context(context) if context is not None else b""
    command = Command(carts.sequence, Kind.PUT.value, KEY, value, context=seen, ttl_ms=ttl_ms)
    request = carts.batch([command])
    request = msgspec.structs.replace(request, group=carts.group(KEY))
    assert isinstance(carts.answer(at, request), Written)


def digests(carts: Carts) -> set[bytes]:
    found = [node.groups.get(carts.group(KEY)) for node in carts.nodes.values()]
    return {host.state.digest(KEY) for host in found if isinstance(host, LeaderlessPartition)}


def test_without_a_leader_readers_take_it_for_deleted_and_replicas_stay_equal() -> None:
    carts = Carts()
    put(carts, N1, b"short", 1_000)
    put(carts, N2, b"long", 3_000)
    carts.run(900)
    assert set(carts.read(N3, KEY).values) == {b"short", b"long"}
    equal = digests(carts)
    carts.run(200)
    for name in (N1, N2, N3):
        known = carts.read(name, KEY)
        assert known.values == [b"long"] and len(known.siblings) == 2
        gone = fully_expired_at(known)
        assert gone is not None and WALL + carts.now < gone < WALL + carts.now + 3_000
    carts.run(3_000)
    assert carts.read(N2, KEY).is_deleted
    page = carts.answer(N1, PageRequest(carts.group(KEY), b""))
    assert isinstance(page, PageFound)
    assert [decode(record).is_deleted for _, record in msgspec.msgpack.decode(page.rows)] == [True]
    assert digests(carts) == equal and len(equal) == 1, "nothing changes by itself"


def test_who_writes_replaces_what_has_expired() -> None:
    """Else a cache that is written without contexts would be full of siblings that nobody can see."""
    carts = Carts()
    for number in range(5):
        put(carts, N1, b"%d" % number, 500)
        carts.run(600)
    put(carts, N2, b"last", 500)
    assert [sibling.value for sibling in carts.read(N1, KEY).siblings] == [b"last"]


def test_where_the_last_writer_wins_what_has_expired_hides_what_is_older() -> None:
    carts = Carts(conflicts="lww")
    put(carts, N1, b"stays", 0)
    put(carts, N1, b"brief", 500)
    assert carts.read(N2, KEY).values == [b"brief"]
    carts.run(600)
    assert carts.read(N2, KEY).is_deleted
