"""The interface through which administration uses a node: a real runtime, or a machine of the simulator."""

from asyncio import get_running_loop
from collections.abc import Callable
from typing import Protocol

from kvstore.node.config import NodeConfig
from kvstore.node.node import Node
from kvstore.node.requests import Answer, Request


class NodeHandle(Protocol):
    """Implemented by `kvstore.server.runtime.NodeRuntime`."""

    @property
    def config(self) -> NodeConfig: ...

    @property
    def node(self) -> Node: ...

    async def request(self, request: Request, deadline_ms: int) -> Answer:
        """Submit a request to the node and wait for the answer."""
        ...

    def watch_ring(self, watcher: Callable[[], None]) -> None:
        """Call `watcher` whenever the ring or a leader changes."""
        ...

    def unwatch_ring(self, watcher: Callable[[], None]) -> None: ...


def now() -> float:
    """Return the running loop's time in seconds: real or simulated."""
    return get_running_loop().time()
