"""Requests of an offline leader to a locked cluster."""

import asyncio
from contextlib import suppress

import grpc

from kvstore.v1 import peer_pb2, sync_pb2
from kvstore.wire.client_messages import decode_failure


async def lead(user, prefix, *messages):
    """Return the stream of an offline leader that has sent these messages."""
    timeline, stream = user.cluster.one.node.ring.timeline, user.sync.Lead()
    names = {"cluster": "stage", "keyspace": "multileader", "name": f"of-{user.name}"}
    await stream.write(
        sync_pb2.SyncMessage(hello=sync_pb2.SyncHello(timeline=timeline, prefix=prefix, session=7, level=9, **names))
    )
    for message in messages:
        await stream.write(sync_pb2.SyncMessage(messages=[peer_pb2.Addressed(**message)]))
    return stream


async def refusal_of(stream):
    with suppress(asyncio.InvalidStateError):  # it was refused already
        await stream.done_writing()
    while (message := await stream.read()) is not grpc.aio.EOF:
        if message.HasField("refused"):
            return decode_failure(message.refused).error()
    return None
