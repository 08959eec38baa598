"""The commands, by topic. Importing this package adds them to the table."""

from kvstore.gateway.redis.commands import (
    cluster,
    expiry,
    handshake,
    information,
    keyspace,
    multi,
    scanning,
    strings,
)

__all__ = ["cluster", "expiry", "handshake", "information", "keyspace", "multi", "scanning", "strings"]
