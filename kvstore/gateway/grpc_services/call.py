"""What a service needs beside the request."""

from collections.abc import Iterable
from dataclasses import dataclass

from kvstore.client.aio.view import view_of
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.rpc.admin_calls import fetch_ring
from kvstore.core.errors import NotReady, UnknownKeyspace
from kvstore.core.text_format import quoted
from kvstore.gateway.clients import LocalClients
from kvstore.gateway.grpc_services.retry import reply_reserve_s
from kvstore.gateway.grpc_services.versions import KeyspaceVersions
from kvstore.node.metadata.state import DEFAULT_KEYSPACE
from kvstore.server.access.caller import Caller
from kvstore.server.access.views import unknown_keyspace_for
from kvstore.server.grpc_api.errors import CallContext, remaining_ms
from kvstore.server.runtime import NodeRuntime


@dataclass(frozen=True, slots=True)
class Call:
    """One call of a caller."""

    caller: Caller
    client: AsyncClient
    clients: LocalClients
    context: CallContext
    runtime: NodeRuntime

    @property
    def timeout_s(self) -> float:
        """The time that is left."""
        return max(1, remaining_ms(self.context)) / 1_000

    @property
    def client_timeout_s(self) -> float:
        """A little less, so that the client's error reaches the caller before gRPC reports the deadline."""
        left_s = self.timeout_s
        return max(left_s - reply_reserve_s(left_s), left_s * 0.9)

    def keyspace(self, name: str) -> AsyncSpace[bytes]:
        return self.client.keyspace(name or DEFAULT_KEYSPACE)

    def versions_of(self, name: str) -> KeyspaceVersions:
        """Look up a keyspace at the node. A caller without a right in it does not find out whether it exists."""
        name = name or DEFAULT_KEYSPACE
        if not self.caller.sees(name):
            raise self.caller.denied(f"a right in keyspace {quoted(name)}")
        ring = self.runtime.node.ring
        if ring is None:
            raise NotReady("the node does not know the ring yet")
        try:
            return KeyspaceVersions(ring.keyspace(name), ring.timeline)
        except UnknownKeyspace as error:
            if not self.runtime.node.readiness.has_present_ring:
                raise NotReady("the node does not know the present keyspaces yet; nothing was done") from None
            raise unknown_keyspace_for(self.caller, error) from None

    async def versions_for(self, name: str, contexts: Iterable[str]) -> KeyspaceVersions:
        """Like `versions_of`, but wait for the latest ring if the caller has a context from a node that is ahead."""
        versions = self.versions_of(name)
        if not any(map(versions.is_older_than, contexts)):
            return versions
        client = view_of(self.client).runtime
        await fetch_ring(client, client.clock() + self.client_timeout_s, latest=True)
        return self.versions_of(name)
