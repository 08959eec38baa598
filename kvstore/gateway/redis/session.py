"""Session: what a connection has chosen. Commands read and change it."""

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from kvstore.client.aio.client import AsyncClient
from kvstore.gateway.redis.keys import Database
from kvstore.gateway.redis.replies import Reply
from kvstore.server.access.caller import Caller

if TYPE_CHECKING:
    from kvstore.gateway.redis.connection import Connection
    from kvstore.gateway.redis.server import RedisServer


class WatchedKey(NamedTuple):
    """The state of a key at WATCH."""

    exists: bool
    stamp: int
    """The stamp of its value; if it does not exist, that of its last version, or 0."""


class OpenMulti:
    """The commands since MULTI."""

    def __init__(self) -> None:
        self.commands: list[list[bytes]] = []
        self.bytes = 0
        self.has_failed = False
        """Whether a command was refused, so that EXEC must not run the others."""


class Session:
    """The state of one connection."""

    def __init__(self, server: "RedisServer", connection: "Connection", number: int) -> None:
        self.server, self.connection, self.id = server, connection, number
        self.caller = server.runtime.gate.anonymous
        self.protocol = 2
        self.labels: dict[str, bytes] = {"name": b"", "lib-name": b"", "lib-ver": b""}
        self.keyspace = "redis-0"
        self.database: Database | None = None
        """The selected database, once it was used."""
        self.databases: dict[str, Database] = {}
        """All that were used."""
        self.multi: OpenMulti | None = None
        self.watched: dict[tuple[str, bytes], WatchedKey] = {}
        """By keyspace and key."""
        self.subscriptions = 0
        self.on_reset: list[Callable[[], None]] = []
        """Called once, at RESET or when the connection closes."""

    @property
    def is_admitted(self) -> bool:
        """Whether the connection has logged in, or need not."""
        return self.server.runtime.gate is not None

    async def client(self) -> AsyncClient:
        """Return the client with the rights of this connection."""
        return await self.server.gateways.clients.of(self.caller)

    async def open_database(self) -> Database:
        """Return the selected database. Its keyspace need not exist yet."""
        if self.database is None:
            self.database = await self.database_named(self.keyspace)
        return self.database

    async def database_named(self, keyspace: str) -> Database:
        client = await self.client()
        return self.databases.get(keyspace) or self.databases.setdefault(keyspace, Database(client, keyspace))

    def select(self, keyspace: str) -> None:
        self.keyspace, self.database = keyspace, None

    def log_in(self, caller: Caller) -> None:
        """Continue as this caller. Raises Overloaded if the user has too many connections."""
        if caller != self.caller:
            self.caller, self.database, self.databases = caller, None, {}

    def push(self, reply: Reply) -> None:
        """Send a message that answers no command, after the replies that are due."""
        self.connection.push(reply)

    def reset(self) -> None:
        """End MULTI, watches and subscriptions."""
        self.multi, self.watched = None, {}
        while self.on_reset:
            self.on_reset.pop()()
