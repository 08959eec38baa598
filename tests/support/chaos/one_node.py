"""One node inside this process, for fast runs without ports or faults."""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import NodeId
from kvstore.embedded.database import AsyncDatabase
from kvstore.faults import Fault, WipeDisk


class UnclosedClient:
    """A client that stays open when one of its users closes it."""

    def __init__(self, database: AsyncClient) -> None:
        self._database = database

    def __getattr__(self, name: str) -> Any:
        return getattr(self._database, name)

    async def close(self) -> None:
        pass


class OneNode:
    """`refuses`: faults that cannot be done here."""

    name = "live"
    nodes = machines = (NodeId("n1"),)

    def __init__(self, folder: Path, refuses: type = WipeDisk) -> None:
        self.database = AsyncDatabase(folder)
        self.injected: list[Fault] = []
        self._refuses, self._began = refuses, time.monotonic()

    def now(self) -> float:
        return time.monotonic() - self._began

    def client(self, near: NodeId | None = None) -> Any:
        return UnclosedClient(self.database)

    async def inject(self, fault: Fault) -> None:
        if isinstance(fault, self._refuses):
            raise InvalidRequest("not here")
        self.injected.append(fault)

    async def wait_ready(self) -> None:
        pass

    def crash_logs(self) -> Sequence[str]:
        return ()
