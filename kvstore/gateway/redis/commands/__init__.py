"""The commands, by topic. Importing this package adds them to the table."""

from kvstore.gateway.redis.commands import (
    cluster,
    expiry,
    handshake,
    hashes,
    information,
    keyspace,
    multi,
    pubsub,
    scanning,
    scripting,
    sets,
    strings,
)

__all__ = [
    "cluster",
    "expiry",
    "handshake",
    "hashes",
    "information",
    "keyspace",
    "multi",
    "pubsub",
    "scanning",
    "scripting",
    "sets",
    "strings",
]
