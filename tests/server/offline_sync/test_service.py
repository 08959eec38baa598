"""The cluster's door for offline leaders: who is let in, who is not and why, and what nobody may say there."""

import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.core.errors import (
    ClockTooFarAhead,
    ClonedLeader,
    ForgottenLeader,
    InvalidRequest,
    KvError,
    MalformedFrame,
    UnknownKeyspace,
    WrongCluster,
    WrongMode,
    WrongTimeline,
)
from kvstore.core.hybrid_clock import stamp_at
from kvstore.core.ids import Millis
from kvstore.v1 import admin_pb2, peer_pb2, sync_pb2_grpc
from kvstore.v1 import sync_pb2 as pb
from kvstore.wire.client_messages import decode_failure
from tests.server.real_nodes import DEADLINE_MS, Stage, staged, until


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[Stage]:
    async with staged(tmp_path, 1) as stage:
        await stage.admin().CreateKeyspace(
            admin_pb2.CreateKeyspaceRequest(name="notes", mode="multileader", partitions=2), timeout=DEADLINE_MS / 1000
        )
        yield stage


def hello(stage: Stage, **changes: Any) -> pb.SyncHello:
    ring = stage.one.node.ring
    assert ring is not None
    said = {"cluster": "stage", "timeline": ring.timeline, "keyspace": "notes", "name": "laptop", "session": 7}
    return pb.SyncHello(**{**said, **changes})


async def refusal(stage: Stage, *said: pb.SyncMessage) -> KvError:
    """Why the stream ends that begins so."""
    stream = sync_pb2_grpc.SyncStub(stage.channel()).Lead()
    for message in said:
        await stream.write(message)
    while (told := await stream.read()) is not grpc.aio.EOF:
        if told.HasField("refused"):
            return decode_failure(told.refused).error()
    raise AssertionError("it was not refused")


async def greeted(stage: Stage, said: pb.SyncHello) -> Any:
    """The stream, after the welcome."""
    stream = sync_pb2_grpc.SyncStub(stage.channel()).Lead()
    await stream.write(pb.SyncMessage(hello=said))
    assert (await stream.read()).welcome
    return stream


AHEAD = stamp_at(Millis(time.time_ns() // 1_000_000 + 3_600_000))
REFUSED: list[tuple[dict[str, Any], type[KvError], str]] = [
    ({"cluster": "another"}, WrongCluster, "this is cluster 'stage'; laptop leads a keyspace of 'another'"),
    ({"timeline": 1}, WrongTimeline, "laptop comes from 00000001.*Join it from an empty folder"),
    ({"keyspace": "never"}, UnknownKeyspace, "no keyspace 'never'"),
    ({"keyspace": "default"}, WrongMode, "cannot have offline leaders"),
    ({"name": "n1"}, InvalidRequest, "n1 is a node of the cluster"),
    ({"name": "my laptop"}, InvalidRequest, "'my laptop': 1 to 64 characters"),
    ({"stamp": AHEAD}, ClockTooFarAhead, "check the clocks"),
    ({"before": [5]}, ForgottenLeader, "forgotten the offline leader laptop.*rejoin=True"),
]


@pytest.mark.parametrize(("changes", "kind", "words"), REFUSED)
async def test_who_is_not_let_in(stage: Stage, changes: dict[str, Any], kind: type[KvError], words: str) -> None:
    error = await refusal(stage, pb.SyncMessage(hello=hello(stage, **changes)))
    assert type(error) is kind
    with pytest.raises(kind, match=words):
        raise error
    ring = stage.one.node.ring
    assert ring is not None and ring.keyspace("notes").offline_leaders == ()


async def test_a_stream_begins_with_a_hello(stage: Stage) -> None:
    assert type(await refusal(stage, pb.SyncMessage(welcome=True))) is MalformedFrame


async def test_each_life_names_the_one_before_and_a_copy_cannot(stage: Stage) -> None:
    await greeted(stage, hello(stage))
    await greeted(stage, hello(stage))  # the welcome was lost
    await greeted(stage, hello(stage, session=8, before=[7]))
    copy = await refusal(stage, pb.SyncMessage(hello=hello(stage, session=9, before=[7])))
    assert type(copy) is ClonedLeader and "rejoin=True" in str(copy)
    assert type(await refusal(stage, pb.SyncMessage(hello=hello(stage, session=9)))) is InvalidRequest
    await greeted(stage, hello(stage, session=9, before=[8]))


async def test_who_is_replaced_by_its_copy_hears_no_more(stage: Stage) -> None:
    first = await greeted(stage, hello(stage))
    await greeted(stage, hello(stage, session=8, before=[7]))
    while await first.read() is not grpc.aio.EOF:
        pass
    assert "laptop" in stage.one.sync_streams


def addressed(group: int, **message: Any) -> pb.SyncMessage:
    return pb.SyncMessage(messages=[peer_pb2.Addressed(group=group, **message)])


@pytest.mark.parametrize(
    "said",
    [
        addressed(0, vote_request=peer_pb2.VoteRequest()),
        addressed(0, forward=peer_pb2.Forward()),
        addressed(2, applied=peer_pb2.Applied(vector=b"\x90")),
        addressed(0, applied=peer_pb2.Applied(vector=b"no vector")),
        addressed(0),
    ],
)
async def test_nobody_says_there_what_only_nodes_may_or_what_makes_no_sense(stage: Stage, said: pb.SyncMessage) -> None:
    error = await refusal(stage, pb.SyncMessage(hello=hello(stage)), said)
    assert type(error) is MalformedFrame
    await until(lambda: "laptop" not in stage.one.sync_streams, "the stream went on")
    assert not stage.one.ended.done()
