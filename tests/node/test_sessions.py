"""Replicas that are behind what a session has seen: asked all the same, they do not answer from what they have."""

import msgspec
import pytest

from kvstore.core.causality import encode_context
from kvstore.core.commands import Stored
from kvstore.core.ids import GroupId, Millis, NodeId
from kvstore.core.session_token import LOG, UNKNOWN_WRITES
from kvstore.node.config import MultileaderConfig
from kvstore.node.requests import (
    AdminResult,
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
from tests.node.three_nodes import Trio

KEY = b"a"


@pytest.fixture
def trio() -> Trio:
    made = Trio()
    made.run(3_000)
    return made


def follower_read(trio: Trio, index: int) -> ReadRequest:
    after = encode_context({LOG: index})
    return ReadRequest(GroupId(trio.group_of(KEY)), [KEY], ReadLevel.FOLLOWER, after=after)


def test_a_follower_that_is_cut_off_does_not_answer_a_session_that_has_seen_more(trio: Trio) -> None:
    leader = trio.leader_of(KEY)
    follower = next(name for name in trio.names if name != leader)
    assert isinstance(trio.answer(leader, trio.put(KEY, b"old")), Written)
    trio.run(500)
    trio.cut.add(follower)
    written = trio.answer(leader, trio.put(KEY, b"new"))
    assert isinstance(written, Written)
    stale = trio.answer(follower, ReadRequest(GroupId(trio.group_of(KEY)), [KEY], ReadLevel.FOLLOWER))
    assert isinstance(stale, Found) and b"old" in stale.versions, "without a session it says what it has"
    refused = trio.answer(follower, follower_read(trio, written.receipt.index), ms=6_000)
    assert isinstance(refused, Failure) and refused.retryable
    trio.cut.clear()
    trio.run(2_000)
    found = trio.answer(follower, follower_read(trio, written.receipt.index))
    assert isinstance(found, Found)
    row = msgspec.msgpack.decode(found.versions, type=list[Stored])[0]
    assert row.value == b"new" and found.receipt.index >= written.receipt.index


def test_a_session_from_the_future_is_refused_at_once(trio: Trio) -> None:
    for name in trio.names:
        refused = trio.answer(name, follower_read(trio, 1_000_000), ms=500)
        assert isinstance(refused, Failure) and refused.message == UNKNOWN_WRITES and not refused.retryable


def test_a_position_that_is_none_is_refused(trio: Trio) -> None:
    request = ReadRequest(GroupId(trio.group_of(KEY)), [KEY], ReadLevel.FOLLOWER, after=b"nonsense")
    refused = trio.answer(NodeId("n1"), request, ms=500)
    assert isinstance(refused, Failure) and refused.code == "InvalidRequest"


class Notes:
    """A multileader keyspace of one partition."""

    def __init__(self, trio: Trio) -> None:
        self.trio = trio
        settings = Settings("notes", mode="multileader", replicas=3, partitions=1)
        assert isinstance(trio.answer(NodeId("n1"), CreateKeyspaceRequest(settings)), AdminResult)
        trio.run(500)
        self.group = GroupId(trio.group_of(KEY, "notes"))

    def read(self, after: bytes) -> ReadRequest:
        return ReadRequest(self.group, [KEY], after=after)

    def put(self, node: str, value: bytes, after: bytes = b"") -> bytes:
        """Write there; how far the leader had come then."""
        request = msgspec.structs.replace(self.trio.put(KEY, value), group=self.group, after=after)
        written = self.trio.answer(NodeId(node), request)
        assert isinstance(written, Written)
        return written.receipt.position


def test_a_leader_that_is_behind_waits_for_what_a_session_has_seen() -> None:
    trio = Trio(multileader=MultileaderConfig(retry_ms=20, stuck_ms=100))
    trio.run(3_000)
    notes, far = Notes(trio), NodeId("n3")
    notes.put("n1", b"old")
    trio.run(500)
    trio.cut.add(far)
    position = notes.put("n1", b"new")
    stale = trio.answer(far, notes.read(b""))
    assert isinstance(stale, Found) and b"new" not in stale.versions
    handles = [
        trio.ask(far, notes.read(position)),
        trio.ask(far, PageRequest(notes.group, b"", after=position)),
        trio.ask(far, msgspec.structs.replace(trio.put(b"b", b"later"), group=notes.group, after=position)),
    ]
    trio.run(300)
    assert not trio.answers.keys() & set(handles), "all wait"
    trio.cut.clear()
    trio.run(2_000)
    found, page, written = (trio.answers[handle] for handle in handles)
    assert isinstance(found, Found) and b"new" in found.versions
    assert isinstance(page, PageFound) and b"new" in page.rows
    assert isinstance(written, Written)


def test_a_leader_that_stays_cut_off_sends_sessions_elsewhere(trio: Trio) -> None:
    notes, far = Notes(trio), NodeId("n3")
    notes.put("n1", b"old")
    trio.run(500)
    trio.cut.add(far)
    position = notes.put("n1", b"new")
    asked_at = trio.now
    refused = trio.answer(far, notes.read(position), ms=4_000)
    assert isinstance(refused, Failure) and refused.code == "NotReady"
    assert trio.now - asked_at < Millis(2_000), "before the deadline: there is time to ask another"


def test_a_leader_knows_what_it_never_wrote(trio: Trio) -> None:
    notes = Notes(trio)
    position = notes.put("n1", b"x")
    pairs = msgspec.msgpack.decode(position, type=list[tuple[int, int]])
    future = encode_context({actor: counter + 1_000 for actor, counter in pairs})
    refused = trio.answer(NodeId("n1"), notes.read(future), ms=500)
    assert isinstance(refused, Failure) and refused.message == UNKNOWN_WRITES
