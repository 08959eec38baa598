"""Keyspaces in which each setting differs from its default; `test_every_setting.py` checks that none is missing."""

from kvstore.client.rpc.admin_calls import call_admin
from kvstore.v1 import admin_pb2

EXAMPLES = {
    "leader": {
        "replicas": 2,
        "partitions": 2,
        "value_bytes_max": 777,
        "history_versions": 0,
        "history_seconds": 5,
        "acks": "all",
        "transactions": "pessimistic",
        "ttl_ms": 60_000,
        "quota_bytes": 1 << 30,
        "hash_tags": True,
        "feed_retention_ms": 3_600_000,
        "feed_bytes_max": 1 << 25,
    },
    "leaderless": {"mode": "leaderless", "read_quorum": 3, "write_quorum": 1, "sloppy": True, "conflicts": "lww"},
    "multileader": {"mode": "multileader", "topology": "star", "hub": "n2"},
}


def create_examples(db):
    """Create a keyspace for each example, with the name of its mode. The cluster needs three nodes."""
    runtime = db._inner._runtime
    for name, settings in EXAMPLES.items():
        request = admin_pb2.CreateKeyspaceRequest(name=name, **settings)
        db._thread.run(call_admin(runtime, request, runtime.clock() + 60, repeatable=True))
