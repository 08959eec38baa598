"""The history of a key: what its leader keeps of it, page by page, asked of any node."""

import msgspec
import pytest

from kvstore.core.commands import Command, Kind, StoredVersion
from kvstore.core.ids import GroupId, NodeId
from kvstore.node.leader import read_results
from kvstore.node.requests import AdminResult, CreateKeyspaceRequest, Failure, HistoryRequest, PageFound, ReadLevel
from kvstore.placement.keyspaces import Settings
from tests.node.three_nodes import Trio

KEY = b"key"


@pytest.fixture
def trio() -> Trio:
    nodes = Trio()
    nodes.run(3_000)
    return nodes


def history(trio: Trio, name: str, **asked: int) -> tuple[list[StoredVersion], bool]:
    answer = trio.answer(NodeId(name), HistoryRequest(GroupId(trio.group_of(KEY)), KEY, **asked))
    assert isinstance(answer, PageFound), answer
    return msgspec.msgpack.decode(answer.rows, type=list[StoredVersion]), answer.more


def written(trio: Trio, *values: bytes | None) -> None:
    """Each value in its turn; None deletes."""
    for value in values:
        trio.sequence += 1
        kind = Kind.DELETE if value is None else Kind.PUT
        trio.answer(NodeId("n1"), trio.batch([Command(trio.sequence, kind.value, KEY, value or b"")]))


def test_every_node_tells_the_versions_newest_first_and_when_it_was_deleted(trio: Trio) -> None:
    assert history(trio, "n1") == ([], False)
    written(trio, b"1", b"2", None, b"3")
    for name in trio.names:
        for level in (ReadLevel.DEFAULT, ReadLevel.LEADER, ReadLevel.FOLLOWER):
            trio.run(1_000)  # half of the rounds find it on disk
            found, more = history(trio, name, level=level)
            assert [version.value for version in found] == [b"3", None, b"2", b"1"] and not more
            assert found == sorted(found, key=lambda version: -version.stamp)


def test_who_asks_for_a_few_learns_whether_there_are_older_ones(trio: Trio) -> None:
    written(trio, b"1", b"2", b"3")
    everything, _ = history(trio, "n2")
    assert history(trio, "n2", limit=3) == (everything, False)
    newest, more = history(trio, "n2", limit=1)
    assert newest == everything[:1] and more
    assert history(trio, "n2", limit=2, before=newest[0].stamp) == (everything[1:], False)


def test_a_page_is_bounded_by_bytes_and_has_one_version_at_least(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    written(trio, b"x" * 30, b"y" * 20, b"z" * 10)
    monkeypatch.setattr(read_results, "PAGE_BYTES_MAX", 29)
    found, more = history(trio, "n1")
    assert [version.value for version in found] == [b"z" * 10] and more
    for value, is_more in ((b"y" * 20, True), (b"x" * 30, False)):
        found, more = history(trio, "n1", before=found[-1].stamp)
        assert [version.value for version in found] == [value] and more is is_more


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_other_modes_say_what_they_have_instead(trio: Trio, mode: str) -> None:
    assert trio.answer(NodeId("n1"), CreateKeyspaceRequest(Settings("carts", mode=mode, partitions=1))) == AdminResult()
    trio.run(1_000)
    answer = trio.answer(NodeId("n1"), HistoryRequest(GroupId(trio.group_of(KEY, "carts")), KEY))
    assert isinstance(answer, Failure) and answer.code == "WrongMode" and "siblings" in answer.message
