"""The service for offline leaders: admission, refusals and their reasons, and forbidden messages."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

import kvstore
from kvstore.core.errors import (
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
from kvstore.core.ids import NodeId
from kvstore.replication.multileader.messages import Truncated
from kvstore.server.offline_leaders.sync_streams import SyncStream
from kvstore.v1 import admin_pb2, peer_pb2, sync_pb2_grpc
from kvstore.v1 import sync_pb2 as pb
from kvstore.wire.client_messages import decode_failure
from tests.support.server.real_nodes import DEADLINE_MS, InProcessCluster, running_cluster, until


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        await cluster.admin().CreateKeyspace(
            admin_pb2.CreateKeyspaceRequest(name="notes", mode="multileader", partitions=2), timeout=DEADLINE_MS / 1000
        )
        yield cluster


def hello(cluster: InProcessCluster, /, **changes: Any) -> pb.SyncHello:
    ring = cluster.one.node.ring
    assert ring is not None
    output = {"cluster": "stage", "timeline": ring.timeline, "keyspace": "notes", "name": "laptop", "session": 7}
    return pb.SyncHello(**{"level": 9, **output, **changes})


async def refusal(cluster: InProcessCluster, *output: pb.SyncMessage) -> KvError:
    """Return the error that ends a stream which begins with this message."""
    stream = sync_pb2_grpc.SyncStub(cluster.channel()).Lead()
    for message in output:
        await stream.write(message)
    while (reported := await stream.read()) is not grpc.aio.EOF:
        if reported.HasField("refused"):
            return decode_failure(reported.refused).error()
    raise AssertionError("it was not refused")


async def greeted(cluster: InProcessCluster, output: pb.SyncHello) -> Any:
    """The stream, after the welcome."""
    stream = sync_pb2_grpc.SyncStub(cluster.channel()).Lead()
    await stream.write(pb.SyncMessage(hello=output))
    assert (await stream.read()).welcome
    return stream


REFUSED: list[tuple[dict[str, Any], type[KvError], str]] = [
    ({"cluster": "another"}, WrongCluster, "this is cluster 'stage'; laptop leads a keyspace of 'another'"),
    ({"timeline": 1}, WrongTimeline, "laptop comes from 00000001.*Join it from an empty folder"),
    ({"keyspace": "never"}, UnknownKeyspace, "no keyspace 'never'"),
    ({"keyspace": "default"}, WrongMode, "cannot have offline leaders"),
    ({"name": "n1"}, InvalidRequest, "n1 is a node of the cluster"),
    ({"name": "my laptop"}, InvalidRequest, "'my laptop': 1 to 64 characters"),
    ({"level": 8}, InvalidRequest, "older than version 1.0: upgrade its kvstore package"),
    ({"before": [5]}, ForgottenLeader, "forgotten the offline leader laptop.*rejoin=True"),
]


@pytest.mark.parametrize(("changes", "kind", "words"), REFUSED)
async def test_leaders_that_are_refused(
    cluster: InProcessCluster, changes: dict[str, Any], kind: type[KvError], words: str
) -> None:
    error = await refusal(cluster, pb.SyncMessage(hello=hello(cluster, **changes)))
    assert type(error) is kind
    with pytest.raises(kind, match=words):
        raise error
    ring = cluster.one.node.ring
    assert ring is not None and ring.keyspace("notes").offline_leaders == ()


@pytest.mark.parametrize(("change", "reason"), [({"hash_tags": True}, "has hash tags"), ({}, "was split")])
async def test_an_old_folder_is_refused_once_it_would_place_keys_wrongly(cluster, change, reason):
    """Such a folder knows neither hash tags nor the id of its keyspace."""
    async with kvstore.AsyncClient(f"kv://{cluster.members[0].client}", timeout=60) as db:
        await db.create_keyspace("single", mode="multileader", partitions=1, **change)
        await db.create_keyspace("split", mode="multileader", partitions=1, **change)
        await db.alter_keyspace("split", partitions=2)

    await greeted(cluster, hello(cluster, keyspace="single"))
    error = await refusal(cluster, pb.SyncMessage(hello=hello(cluster, keyspace="split")))
    assert type(error) is InvalidRequest and reason in str(error)


async def test_a_stream_begins_with_a_hello(cluster: InProcessCluster) -> None:
    assert type(await refusal(cluster, pb.SyncMessage(welcome=True))) is MalformedFrame


async def test_each_start_names_the_previous_session_and_a_copy_cannot(cluster: InProcessCluster) -> None:
    await greeted(cluster, hello(cluster))
    await greeted(cluster, hello(cluster))  # the welcome was lost
    await greeted(cluster, hello(cluster, session=8, before=[7]))
    copy = await refusal(cluster, pb.SyncMessage(hello=hello(cluster, session=9, before=[7])))
    assert type(copy) is ClonedLeader and "rejoin=True" in str(copy)
    assert type(await refusal(cluster, pb.SyncMessage(hello=hello(cluster, session=9)))) is InvalidRequest
    await greeted(cluster, hello(cluster, session=9, before=[8]))


async def test_a_late_hello_of_a_first_join_does_not_undo_a_forget(cluster):
    await greeted(cluster, hello(cluster))
    await cluster.admin().ForgetLeader(admin_pb2.ForgetLeaderRequest(name="laptop"), timeout=DEADLINE_MS / 1000)
    assert type(await refusal(cluster, pb.SyncMessage(hello=hello(cluster)))) is ForgottenLeader
    await greeted(cluster, hello(cluster, session=8))  # another database may have the name


async def test_a_leader_that_is_replaced_by_its_copy_loses_its_stream(cluster: InProcessCluster) -> None:
    first = await greeted(cluster, hello(cluster))
    await greeted(cluster, hello(cluster, session=8, before=[7]))
    while await first.read() is not grpc.aio.EOF:
        pass
    assert "laptop" in cluster.one.sync_streams


def addressed(group: int, **message: Any) -> pb.SyncMessage:
    return pb.SyncMessage(messages=[peer_pb2.Addressed(group=group, **message)])


@pytest.mark.parametrize(
    "output",
    [
        addressed(0, vote_request=peer_pb2.VoteRequest()),
        addressed(0, forward=peer_pb2.Forward()),
        addressed(2, applied=peer_pb2.Applied(vector=b"\x90")),
        addressed(0, applied=peer_pb2.Applied(vector=b"no vector")),
        addressed(0),
    ],
)
async def test_messages_of_nodes_and_invalid_messages_are_refused(
    cluster: InProcessCluster, output: pb.SyncMessage
) -> None:
    error = await refusal(cluster, pb.SyncMessage(hello=hello(cluster)), output)
    assert type(error) is MalformedFrame
    await until(lambda: "laptop" not in cluster.one.sync_streams, "the stream went on")
    assert not cluster.one.ended.done()


@pytest.mark.parametrize("is_created_again", [False, True])
async def test_messages_of_a_dropped_keyspace_are_not_sent(cluster: InProcessCluster, is_created_again: bool) -> None:
    ring, timeout = cluster.one.node.ring, DEADLINE_MS / 1000
    assert ring is not None
    stream = SyncStream(cluster.one, NodeId("laptop"), "notes")
    await cluster.admin().DropKeyspace(admin_pb2.DropKeyspaceRequest(name="notes"), timeout=timeout)
    if is_created_again:
        again = admin_pb2.CreateKeyspaceRequest(name="notes", mode="multileader", partitions=2)
        await cluster.admin().CreateKeyspace(again, timeout=timeout)
    stream.send([(ring.keyspace("notes").partitions[0].id, Truncated(b""))])
    assert not stream._waiting
