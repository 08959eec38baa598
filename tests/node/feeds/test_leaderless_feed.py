"""Watching the replicas of a leaderless partition: each tells what it comes to know, by whichever way."""

from random import Random

import msgspec
import pytest

from kvstore.core.causality import Versions, decode, includes
from kvstore.core.change_feed import decode_records
from kvstore.core.commands import Command, Kind, batch_of, encode
from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import GroupId, Index, NodeId, Term
from kvstore.core.log_entries import Entry
from kvstore.node.leaderless.log import LogTail
from kvstore.node.requests import (
    AdminResult,
    CreateKeyspaceRequest,
    Failure,
    FeedFound,
    FeedRequest,
    Found,
    ReadRequest,
    WriteRequest,
    Written,
)
from kvstore.placement.keyspaces import Settings
from tests.node.feeds.test_multileader_feed import N1, N2, N3, events, values
from tests.node.three_nodes import Trio


class Carts:
    """A leaderless keyspace of one partition."""

    def __init__(self) -> None:
        self.trio = Trio()
        self.trio.run(3_000)
        assert (
            self.trio.answer(N1, CreateKeyspaceRequest(Settings("carts", mode="leaderless", partitions=1)))
            == AdminResult()
        )
        self.trio.run(1_000)
        self.group = GroupId(self.trio.group_of(b"any", "carts"))
        self.begun = {node: self.ask(node).position for node in self.trio.names}

    def put(self, node: NodeId, *pairs: tuple[bytes, bytes], quorum: int = 0) -> None:
        commands = []
        for key, value in pairs:
            self.trio.sequence += 1
            commands.append(Command(self.trio.sequence, Kind.PUT.value, key, value))
        request = WriteRequest(self.group, encode(batch_of(77, 0, commands)), write_quorum=quorum)
        assert isinstance(self.trio.answer(node, request), Written)

    def ask(self, node: NodeId, after: bytes = b"") -> FeedFound:
        answer = self.trio.answer(node, FeedRequest(self.group, after, wait_ms=500))
        assert isinstance(answer, FeedFound), answer
        return answer


def test_every_replica_tells_what_it_hears_of() -> None:
    carts = Carts()
    carts.put(N1, (b"a", b"1"))
    carts.trio.cut = {N3}
    carts.put(N2, (b"b", b"2"))
    carts.trio.cut = set()
    carts.trio.run(5_000)  # a hint, or anti-entropy, brings it
    for node, position in carts.begun.items():
        assert sorted(values(carts.ask(node, position))) == [(b"a", [b"1"]), (b"b", [b"2"])]


def test_siblings_are_told_together_and_every_position_can_be_gone_on_from() -> None:
    carts = Carts()
    carts.put(N1, (b"a", b"milk"), (b"b", b"1"), (b"c", b"1"))
    carts.put(N1, (b"a", b"tea"))
    found = carts.ask(N1, carts.begun[N1])
    assert values(found)[-1] == (b"a", [b"milk", b"tea"])
    told = decode_records(found.feed)
    for nth, (position, _) in enumerate(told, 1):
        assert decode_records(carts.ask(N1, position).feed) == told[nth:]


def test_a_replica_that_was_restarted_says_that_it_has_forgotten() -> None:
    carts = Carts()
    carts.trio.crash(N1)
    carts.trio.start(N1)
    carts.trio.run(2_000)
    answer = carts.trio.answer(N1, FeedRequest(carts.group, carts.begun[N1]))
    assert isinstance(answer, Failure) and isinstance(answer.error(), FeedCompacted)


def test_the_end_of_a_log_is_bounded() -> None:
    tail = LogTail(Index(7), bytes_max=30)
    entries = [Entry(Term(1), Index(index), b"x" * 10) for index in range(8, 13)]
    tail.extend(entries)
    assert tail.begins == 9
    assert list(tail.after(9)) == entries[2:] and list(tail.after(11)) == entries[4:]


@pytest.mark.parametrize("seed", range(4))
def test_who_asks_all_replicas_hears_in_the_end_what_each_key_holds(seed: int) -> None:
    """By the rule of clients: told is what knows more than what was told last."""
    carts, rng = Carts(), Random(seed)
    trio, positions = carts.trio, dict(carts.begun)
    told: dict[bytes, Versions] = {}

    def listen(node: NodeId) -> None:
        found = carts.ask(node, positions[node])
        positions[node] = found.position
        for key, versions in events(found):
            if key not in told or not includes(told[key].context, versions.context):
                told[key] = versions

    for number in range(60):
        match rng.randrange(6):
            case 0:
                trio.cut = set() if trio.cut else {rng.choice(trio.names)}
            case 1 | 2:
                listen(rng.choice(trio.names))
            case _:
                carts.put(rng.choice(trio.names), (b"k%d" % rng.randrange(4), b"%d" % number), quorum=1)
    trio.cut = set()
    trio.run(60_000)
    for node in trio.names:
        listen(node)
    answer = trio.answer(N1, ReadRequest(carts.group, list(told), read_quorum=3))
    assert isinstance(answer, Found)
    holds = [sorted(decode(record).values) for record in msgspec.msgpack.decode(answer.versions)]
    assert [sorted(versions.values) for versions in told.values()] == holds and len(told) == 4
