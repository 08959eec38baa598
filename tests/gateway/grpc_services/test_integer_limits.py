"""Every integer that another language can send, at the limits of its type: an answer or a typed error."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from kvstore.core.ids import CLIENT_ID_MAX
from kvstore.v1 import admin_pb2
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, running_cluster
from tests.support.server.unary_requests import REQUESTS

BORDERS = {
    FieldDescriptor.TYPE_UINT32: [1, (1 << 31) - 1, 1 << 31, (1 << 32) - 1],
    FieldDescriptor.TYPE_UINT64: [1, (1 << 63) - 1, 1 << 63, (1 << 64) - 2, (1 << 64) - 1],
    FieldDescriptor.TYPE_SINT64: [-(1 << 63), -1, (1 << 63) - 1],
    FieldDescriptor.TYPE_ENUM: [-(1 << 31), -1, 1, 99, (1 << 31) - 1],
}
ANSWERED = {"OK", "INVALID_ARGUMENT", "FAILED_PRECONDITION", "OUT_OF_RANGE", "NOT_FOUND", "UNAVAILABLE", "ABORTED"}
"""ABORTED: transactions write the same key at the same time."""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


def variants(request: Message) -> Iterator[tuple[str, Message]]:
    """Yield the request with one of its integers at a limit, for each limit of each of them."""

    def places(message: Message, path: tuple[Any, ...]) -> Iterator[tuple[tuple[Any, ...], FieldDescriptor]]:
        for field in message.DESCRIPTOR.fields:
            if field.type in BORDERS:
                yield path, field
            elif field.type == FieldDescriptor.TYPE_MESSAGE:
                found = getattr(message, field.name)
                if field.is_repeated and len(found):
                    yield from places(found[0], (*path, field.name, 0))
                elif not field.is_repeated:
                    yield from places(found, (*path, field.name))

    for path, field in places(request, ()):
        for border in BORDERS[field.type]:
            changed = type(request)()
            changed.CopyFrom(request)
            message: Any = changed
            for step in path:
                message = message[step] if isinstance(step, int) else getattr(message, step)
            setattr(message, field.name, border)
            yield f"{'.'.join(map(str, path))}.{field.name}={border}", changed


async def status_of(cluster: InProcessCluster, name: str, request: Any) -> str:
    """How the call ends; of a stream, after its first reply."""
    call = getattr(cluster.kv(), name)(request, timeout=TIMEOUT_S)
    try:
        await (call.read() if hasattr(call, "read") else call)
    except grpc.aio.AioRpcError as error:
        return error.code().name
    finally:
        call.cancel()
    return "OK"


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
async def test_integers_at_their_limits_end_in_an_answer_or_a_typed_error(cluster: InProcessCluster, mode: str) -> None:
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=1))
    requested = []
    for name, request in REQUESTS.items():
        for what, changed in variants(request):
            if name == "Transact":
                changed.puts[0].keyspace = mode  # type: ignore[attr-defined]
            else:
                changed.keyspace = mode  # type: ignore[attr-defined]
            requested.append((f"{name} {what}", status_of(cluster, name, changed)))
    ends = await asyncio.gather(*(status for _, status in requested))
    wrong = {what: status for (what, _), status in zip(requested, ends, strict=True) if status not in ANSWERED}
    assert not wrong
    assert not cluster.one.ended.done(), "the node must not end"


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
@pytest.mark.parametrize("client", [1 << 63, CLIENT_ID_MAX])
async def test_operation_ids_may_use_all_their_bits(cluster: InProcessCluster, mode: str, client: int) -> None:
    """A client draws them as unsigned numbers of 64 bits."""
    kv = cluster.kv()
    await cluster.admin().CreateKeyspace(admin_pb2.CreateKeyspaceRequest(name=mode, mode=mode, partitions=1))
    operation = pb.OperationId(client=client, sequence=(1 << 64) - 1)
    put = pb.PutRequest(keyspace=mode, key=b"k", value=b"v", operation=operation)
    written = await kv.Put(put)
    assert (await kv.Put(put)).version == written.version, "a retry gets the first answer"
    reported = await kv.Outcome(pb.OutcomeRequest(keyspace=mode, key=b"k", operation=operation))
    assert reported.outcome == pb.OutcomeReply.OUTCOME_WRITTEN
