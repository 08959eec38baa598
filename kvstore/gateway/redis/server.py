"""The Redis port of a node: its connections and its metrics.

The connections share two means against conflicts between their transactions. `KeyTurns` runs those that write the same
keys one after the other, and `SharedCommits` lets scripts and MULTI blocks that wait for the same keys commit together.
The server watches `server/access/gate.py` for changes of users, roles and tokens, and for expired tokens.
"""

import asyncio
from itertools import count
from time import monotonic
from typing import Final

from prometheus_client import Counter

from kvstore.core.errors import ConfigError
from kvstore.gateway.clients import LocalClients
from kvstore.gateway.redis.channels import Channels
from kvstore.gateway.redis.commands.cluster import Members
from kvstore.gateway.redis.commands.scanning import CursorCache
from kvstore.gateway.redis.connection import FLOODED_REPLY, Connection
from kvstore.gateway.redis.execution import KeyTurns
from kvstore.gateway.redis.replies import ERROR_WORDS, encode
from kvstore.gateway.redis.scripts import Scripts
from kvstore.gateway.redis.shared_commits import SharedCommits
from kvstore.gateway.redis.table import Command
from kvstore.node.config.schema import split_address
from kvstore.server.accepting import Listener
from kvstore.server.call_queue import CallQueue
from kvstore.server.monitoring.metrics import Durations
from kvstore.server.runtime import NodeRuntime

NEEDS_TLS: Final = b"-ERR this port accepts only TLS: use rediss://, or redis-cli --tls\r\n"
RUNNING_MAX = 256
"""Connections whose commands run together at a busy node. Fewer make small batches, more make late replies."""
SCRIPTS_RUNNING_MAX = 64
"""The same for scripts, which would otherwise wait unseen for a process or for a busy key."""
CLOSE_S_MAX: Final = 2.0
"""Seconds for running commands to end when the node stops."""


class RedisServer:
    """Listens at `listen.redis`, and has what the connections share."""

    def __init__(self, runtime: NodeRuntime, clients: LocalClients, address: str) -> None:
        self.runtime = runtime
        self.clients = clients
        self.address = address
        self.calls = CallQueue(RUNNING_MAX)
        self._script_calls = CallQueue(SCRIPTS_RUNNING_MAX, calls_per_turn_min=0)
        self.turns = KeyTurns()
        self.commits = SharedCommits()
        self.scripts = Scripts()
        self.channels = Channels()
        self.members = Members(runtime)
        self.connections: set[Connection] = set()
        self.started = monotonic()
        self.cursors: CursorCache = {}
        self.connection_ids = count(1)
        self._listener: asyncio.Server | Listener | None = None
        registry = runtime.metrics.registry
        self.command_seconds = Durations(
            "kvstore_redis_command_seconds", "Time from a Redis command's arrival to its end.", registry, ["command"]
        )
        self._errors = Counter("kvstore_redis_errors", "Error replies, by first word.", ["code"], registry=registry)
        for word in ERROR_WORDS:
            self._errors.labels(word)
        runtime.gate.watch(self._close_lost_logins)

    async def open(self) -> None:
        """Listen. Raises ConfigError."""
        try:
            self._listener = await self.runtime.tls.listen_for_gateway(
                lambda: Connection(self),
                *split_address(self.address),
                refusal=NEEDS_TLS,
                in_flood=self._refuse_connection,
            )
        except OSError as error:
            raise ConfigError(
                f"listen.redis: cannot listen on {self.address} (is the port in use?): {error}"
            ) from error

    def queue_of(self, command: Command) -> CallQueue:
        return self._script_calls if command.is_script else self.calls

    def _refuse_connection(self, address: str, _: bytes) -> bytes | None:
        if not self.calls.turns_away(address):
            return None
        self.count_error(str(FLOODED_REPLY))
        return encode(FLOODED_REPLY, 2)

    def _close_lost_logins(self) -> None:
        for connection in self.connections:
            # `check_login` updates whether the connection may run commands. One that may not stays open for AUTH,
            # unless it has lost a login, or has used data before a login became necessary.
            if not connection.session.check_login() and connection.session.has_lost_login:
                connection.close()

    def count_error(self, text: str) -> None:
        word = text.partition(" ")[0]
        self._errors.labels(word if word in ERROR_WORDS else "ERR").inc()

    async def close(self) -> None:
        """Stop listening, answer the commands that are running, and close all connections."""
        self.runtime.gate.unwatch(self._close_lost_logins)
        if self._listener is not None:
            self._listener.close()
        for connection in self.connections:
            connection.close()
        give_up_at = monotonic() + CLOSE_S_MAX
        while self.connections and monotonic() < give_up_at and not self.runtime.ended.done():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        for connection in self.connections:
            connection.transport.abort()
        self.scripts.pool.close()
