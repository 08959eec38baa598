"""The service Locks. The key is the whole state, in the form that `kvstore.layers.coordination.lock` writes.

A write is conditional on the version that was read just before, so a call can be repeated at any node.
"""

import asyncio
import random
from contextlib import closing, suppress
from typing import Final

from kvstore.client.api.space import AsyncSpace
from kvstore.client.basics.deadlines import MACHINE
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.values import codecs
from kvstore.client.values.records import Record
from kvstore.core.errors import InvalidRequest, PreconditionFailed
from kvstore.data_model.typed_values import as_lock, to_plain_value
from kvstore.gateway.grpc_services.call import Call
from kvstore.layers.coordination.lock import POLL_DELAY_S_FIRST, POLL_DELAY_S_MAX, check_mode, held_error
from kvstore.layers.coordination.owned_key import for_release, lost_error
from kvstore.v1 import coordination_pb2 as pb

WAIT_SHARE: Final = 0.9
"""Share of a call's time that it waits at most, so that it ends with LockHeld and not with its deadline."""


async def acquire(call: Call, request: pb.AcquireLockRequest) -> pb.AcquireLockReply:
    began = MACHINE.monotonic()
    gives_up_at = began + min(request.wait_ms / 1_000, WAIT_SHARE * call.timeout_s)
    keys = await _keys(call, request)
    ttl = _ttl_s(request)
    bound_s = POLL_DELAY_S_FIRST

    with closing(await Foundation.of(keys).turn(request.name, ttl, began + call.timeout_s)) as turn:
        if request.wait_ms and _owner_in(await keys.read(request.name)) != request.owner:
            await turn.wait(gives_up_at)

        while True:
            record = await keys.read(request.name)
            if not record.exists or _owner_in(record) == request.owner:  # the latter: the call is repeated
                with suppress(PreconditionFailed):
                    version = await keys.put(request.name, as_lock(request.owner), if_version=record, ttl=ttl)
                    return pb.AcquireLockReply(fence=version.stamp)
                continue

            left_s = gives_up_at - MACHINE.monotonic()
            if left_s <= 0:
                raise held_error(record)
            await asyncio.sleep(min(left_s, random.uniform(0, bound_s)))
            await turn.wait(gives_up_at)
            bound_s = min(2 * bound_s, POLL_DELAY_S_MAX)


async def renew(call: Call, request: pb.RenewLockRequest) -> pb.RenewLockReply:
    keys = await _keys(call, request)
    ttl = _ttl_s(request)
    while _owner_in(record := await keys.read(request.name)) == request.owner:
        with suppress(PreconditionFailed):
            await keys.put(request.name, as_lock(request.owner), if_version=record, ttl=ttl)
            return pb.RenewLockReply()
    raise lost_error(request.name)


async def release(call: Call, request: pb.ReleaseLockRequest) -> pb.ReleaseLockReply:
    keys = await _keys(call, request)
    while _owner_in(record := await keys.read(request.name)) == request.owner:
        with suppress(PreconditionFailed):
            await for_release(keys, record.value).delete(request.name, if_version=record)
            return pb.ReleaseLockReply(was_held=True)
    return pb.ReleaseLockReply()


async def holder(call: Call, request: pb.LockHolderRequest) -> pb.LockHolderReply:
    keys = await _stored_keys(call, request.keyspace)
    return pb.LockHolderReply(owner=_owner_in(await keys.read(request.name)))


def _owner_in(record: Record[bytes]) -> bytes | None:
    """A node of 1.0 writes the owner as a plain value, also when it renews a lock that this release has written."""
    return None if record.value is None else to_plain_value(record.value)


async def _keys(
    call: Call, request: pb.AcquireLockRequest | pb.RenewLockRequest | pb.ReleaseLockRequest
) -> AsyncSpace[bytes]:
    """Return the keyspace of the lock. Raises InvalidRequest or WrongMode."""
    if not request.owner:
        raise InvalidRequest("owner is empty: draw a unique value, such as a UUID, for each acquisition")
    return await _stored_keys(call, request.keyspace)


async def _stored_keys(call: Call, keyspace: str) -> AsyncSpace[bytes]:
    keys = call.keyspace(keyspace).space(codec=codecs.stored)
    check_mode(await keys.info())
    return keys.with_options(consistency="linearizable", acks="majority")


def _ttl_s(request: pb.AcquireLockRequest | pb.RenewLockRequest) -> float:
    if not request.ttl_ms:
        raise InvalidRequest("ttl_ms is 0: a lock needs a time limit, or a failed owner would keep it for ever")
    return request.ttl_ms / 1_000
