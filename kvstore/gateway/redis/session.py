"""The state of a Redis connection: its login, database, MULTI block and watched keys. Commands read and change it."""

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple
from weakref import proxy

from kvstore.access.rights import NO_RIGHTS
from kvstore.client.api.client import AsyncClient
from kvstore.core.ids import PartitionId
from kvstore.gateway.commit_delay import CommitDelay
from kvstore.gateway.redis.keys import Database
from kvstore.gateway.redis.replies import NO_AUTH, RedisError, Reply
from kvstore.server.access.authentication import Credentials
from kvstore.server.access.caller import Caller
from kvstore.server.tls.origin import origin_of

if TYPE_CHECKING:
    from kvstore.gateway.redis.connection import Connection
    from kvstore.gateway.redis.server import RedisServer


class WatchedKey(NamedTuple):
    """The state of a key at WATCH."""

    exists: bool
    timestamp: int
    """The timestamp of its value; if it does not exist, that of its last version, or 0."""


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
        self.server = server
        self.id = number
        self.connection: Connection = proxy(connection)
        """A weak reference: a cycle would keep a long-lived connection until one of the rare full collections."""
        self.origin = origin_of(connection.transport)
        self.caller = server.runtime.gate.anonymous
        self.is_admitted = False
        """Whether the connection has logged in, or need not. Updated after every change of users or of the caller."""
        self.protocol = 2
        self.labels: dict[str, bytes] = {"name": b"", "lib-name": b"", "lib-ver": b""}
        self.keyspace = "redis-0"
        self.database: Database | None = None
        """The selected database, once it was used."""
        self.databases: dict[str, Database] = {}
        """All databases that were used since the login."""
        self.delay: CommitDelay | None = None
        """The delay of the client that these databases share (`gateway/commit_delay.py`)."""
        self.written: dict[str, dict[PartitionId, bytes]] = {}
        """`Database.written` of each keyspace."""
        self.waited_for: dict[str, None] = {}
        """The keyspaces with writes before a WAIT. They limit later results, although it empties their `written`."""
        self.multi: OpenMulti | None = None
        self.watched: dict[tuple[str, bytes], WatchedKey] = {}
        """By keyspace and key."""
        self.subscriptions = 0
        self.on_reset: list[Callable[[], None]] = []
        """Called once, at RESET, at a login as another user, or when the connection closes."""

    def check_login(self) -> bool:
        """Update and return `is_admitted`."""
        self.is_admitted = self.caller.rights is not NO_RIGHTS
        return self.is_admitted

    def refusal(self) -> RedisError:
        """Return the error for a connection that is not admitted."""
        return RedisError(NO_AUTH if self.caller.is_refused else f"LOADING {self.caller.not_ready()}")

    async def client(self) -> AsyncClient:
        """Return the client with the rights of this connection."""
        return await self.server.clients.of(self.caller)

    async def open_database(self) -> Database:
        """Return the selected database. Its keyspace need not exist yet."""
        if self.database is None:
            self.database = await self.database_named(self.keyspace)
        return self.database

    async def database_named(self, keyspace: str) -> Database:
        client = await self.client()
        self.delay = self.server.clients.delay_of(self.caller)
        if keyspace not in self.databases:
            self.databases[keyspace] = Database(client, keyspace, self.written.setdefault(keyspace, {}))
        return self.databases[keyspace]

    def select(self, keyspace: str) -> None:
        self.keyspace = keyspace
        self.database = None

    async def log_in(self, credentials: Credentials) -> None:
        """Continue as the user of these credentials. Raises Unauthenticated, Overloaded or NotReady."""
        self._continue_as(await self.server.runtime.gate.authenticate(credentials, self.origin.address))

    async def log_in_by_certificate(self) -> None:
        """Continue as the user that the client's certificate names, or else without a login. Raises Overloaded."""
        gate = self.server.runtime.gate
        name = self.origin.certificate_name
        self._continue_as(gate.anonymous)
        if (access := gate.authenticator.access) is not None and name in access.users:
            await self.log_in(Credentials(certificate_name=name))

    def _continue_as(self, caller: Caller) -> None:
        if caller is not self.caller:
            self.connection.slot.assign(caller)
            self._end_subscriptions()
            self.caller = caller
            self.database = None
            self.databases = {}
            self.check_login()

    @property
    def has_lost_login(self) -> bool:
        """Whether the login has ended, or has become necessary after the connection has used data."""
        return self.caller.is_refused and bool(self.caller.name or self.databases or self.subscriptions)

    def push(self, reply: Reply) -> None:
        """Send a message that answers no command, after the replies that are due."""
        self.connection.push(reply)

    def reset(self) -> None:
        """End MULTI, watches and subscriptions."""
        self.end_transaction()
        self._end_subscriptions()

    def end_transaction(self) -> None:
        self.multi = None
        self.watched = {}

    def _end_subscriptions(self) -> None:
        while self.on_reset:
            self.on_reset.pop()()
