"""Opens and closes the gateways of a node."""

import asyncio

import grpc

from kvstore.gateway.backups.scheduler import BackupScheduler
from kvstore.gateway.clients import LocalClients
from kvstore.gateway.group_monitor import monitor_groups
from kvstore.gateway.grpc_services.dispatch import GrpcServices
from kvstore.gateway.http.api import HttpApi
from kvstore.gateway.queue_monitor import QueueMonitor
from kvstore.gateway.redis.server import RedisServer
from kvstore.gateway.takers import Takers
from kvstore.node.config import ListenConfig
from kvstore.server.http.server import HttpServer
from kvstore.server.runtime import NodeRuntime


class Gateways:
    """See `kvstore.server.main.Frontend`."""

    def __init__(self, runtime: NodeRuntime, listen: ListenConfig, http: HttpServer) -> None:
        self._runtime = runtime
        self._listen = listen
        self._http = http
        self.clients = LocalClients(runtime)
        self.takers = Takers()
        self._backups = BackupScheduler(runtime, self.clients)
        self._monitors: list[asyncio.Task[None]] = []
        self.redis: RedisServer | None = None

    def add_services(self, server: grpc.aio.Server) -> list[str]:
        return GrpcServices(self._runtime, self.clients, self.takers).add_to(server)

    async def open(self) -> None:
        """Open the gateways. Raises ConfigError naming the port that is taken."""
        self._http.gateway = HttpApi(self._runtime, self._http, self.clients, self.takers).respond
        self._backups.start()
        self._monitors = [
            asyncio.create_task(monitor_groups(self._runtime, self.clients)),
            asyncio.create_task(QueueMonitor(self._runtime, self.clients).run()),
        ]
        if self._listen.redis:
            self.redis = RedisServer(self._runtime, self.clients, self._listen.redis)
            await self.redis.open()

    def drain(self) -> None:
        self.takers.stop()

    async def close(self) -> None:
        for monitor in self._monitors:
            monitor.cancel()
        await self._backups.close()
        if self.redis is not None:
            await self.redis.close()
        await self.clients.close()
