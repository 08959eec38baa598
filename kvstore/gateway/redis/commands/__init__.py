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

TOPICS = (cluster, expiry, handshake, hashes, information, keyspace, multi, pubsub, scanning, scripting, sets, strings)
"""A lazy import runs a module only when its name is used."""
