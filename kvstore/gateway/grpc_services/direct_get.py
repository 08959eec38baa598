"""The first attempt of a Get goes straight to the node, which saves the client's batch and session.

Only a record counts as an answer. After a failure the client reads the key, with its retries, if time is left.
"""

from time import perf_counter
from typing import Final

from kvstore.client.aio.view import view_of
from kvstore.client.routes.request_modes import ReadMode
from kvstore.client.rpc.read_requests import decode_rows
from kvstore.client.rpc.request_timeouts import LEADER_TIMEOUT_S
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.records import encode_record
from kvstore.node.metadata.state import DEFAULT_KEYSPACE
from kvstore.node.step.requests import Failure, Found, ReadRequest
from kvstore.server.grpc_api.admission import current_call
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import encode_receipt

RETRY_S_MIN: Final = 0.06
"""With fewer seconds left, the caller gets the cause of the failure: the client would only report the deadline."""


async def get_directly(call: Call, request: pb.GetRequest, mode: ReadMode) -> pb.GetReply | None:
    """Return None if the client must read the key. That includes its first read, which fetches the route."""
    view = view_of(call.clients.failing_fast(call.caller))
    route = view.runtime.cluster_map.used_routes.get(request.keyspace or DEFAULT_KEYSPACE)
    if route is None:
        return None

    began = perf_counter()
    key = request.key
    read = ReadRequest(
        route.partition_id_of(key), [key], mode.level, mode.max_staleness_ms, mode.quorum, as_of=mode.as_of
    )
    timeout_ms = int(1_000 * min(LEADER_TIMEOUT_S, call.client_timeout_s))
    answer = await call.runtime.gate.guard.request(call.caller, current_call().share, read, timeout_ms)

    if isinstance(answer, Failure) and call.timeout_s < RETRY_S_MIN:
        call.runtime.metrics.errors.labels("read", answer.code).inc()
        raise answer.error()
    if not isinstance(answer, Found):
        return None

    call.runtime.metrics.request_seconds.labels("read").observe(perf_counter() - began)
    (row,) = decode_rows(route, answer.versions)
    return pb.GetReply(record=encode_record(view.record(route, key, row)), receipt=encode_receipt(answer.receipt))
