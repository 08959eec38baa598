"""The options of a node's gRPC server."""

from typing import Final

from kvstore.node.config import LimitsConfig
from kvstore.wire.session_frames import MESSAGE_BYTES_MAX, RESPONSE_BYTES_MAX

SPARE_CONNECTIONS: Final = 32
"""Connections beyond `limits.connections_max`: for administrators, and for clients that get the node's refusal."""
PENDING_CALLS_MAX: Final = 100_000
PENDING_S_MAX: Final = 600


def server_options(limits: LimitsConfig) -> list[tuple[str, int]]:
    return [
        ("grpc.so_reuseport", 0),  # a second process on the port must fail, not share it
        ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
        ("grpc.max_send_message_length", RESPONSE_BYTES_MAX),
        # Beyond these limits gRPC ends waiting calls as CANCELLED, before the node can serve or refuse them.
        ("grpc.server.max_pending_requests", PENDING_CALLS_MAX),
        ("grpc.server.max_pending_requests_hard_limit", PENDING_CALLS_MAX),
        ("grpc.server_max_unrequested_time_in_server", PENDING_S_MAX),
        # The node sees a connection only while it has calls, so gRPC must count the idle ones.
        ("grpc.max_allowed_incoming_connections", limits.connections_max + SPARE_CONNECTIONS),
        # An embedded database that synchronizes a keyspace does not close its connection when a laptop sleeps.
        ("grpc.keepalive_time_ms", 20_000),
        ("grpc.keepalive_timeout_ms", 10_000),
        ("grpc.http2.ping_timeout_ms", 60_000),  # on a slow link a ping waits behind the data
        ("grpc.keepalive_permit_without_calls", 1),  # otherwise the pings of an idle client end its connection
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ]
