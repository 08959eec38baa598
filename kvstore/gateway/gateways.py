"""Opens and closes the gateways of a node. The code of a gateway is imported when it is first used."""

from functools import cached_property
from typing import TYPE_CHECKING

import grpc

from kvstore.gateway.grpc_services.dispatch import GrpcServices
from kvstore.node.config import ListenConfig
from kvstore.server.http.server import HttpServer
from kvstore.server.runtime import NodeRuntime

if TYPE_CHECKING:
    from kvstore.gateway.clients import LocalClients
    from kvstore.gateway.http.api import HttpApi
    from kvstore.gateway.redis.server import RedisServer


class Gateways:
    """See `kvstore.server.main.Frontend`."""

    def __init__(self, runtime: NodeRuntime, listen: ListenConfig, http: HttpServer) -> None:
        self._runtime, self._listen, self._http = runtime, listen, http
        self.redis: RedisServer | None = None

    @cached_property
    def clients(self) -> "LocalClients":
        """The clients that all gateways share."""
        from kvstore.gateway.clients import LocalClients

        return LocalClients(self._runtime)

    @cached_property
    def _http_api(self) -> "HttpApi":
        from kvstore.gateway.http.api import HttpApi

        return HttpApi(self._runtime, self._http, self.clients)

    def add_services(self, server: grpc.aio.Server) -> list[str]:
        return GrpcServices(self._runtime, lambda: self.clients).add_to(server)

    async def open(self) -> None:
        """Open the gateways. Raises ConfigError naming the port that is taken."""
        self._http.gateway = lambda request: self._http_api.respond(request)
        if self._listen.redis:
            from kvstore.gateway.redis.server import RedisServer

            self.redis = RedisServer(self._runtime, self, self._listen.redis)
            await self.redis.open()

    async def close(self) -> None:
        if self.redis is not None:
            await self.redis.close()
        if "clients" in vars(self):
            await self.clients.close()
