"""Requests to the HTTP port of a node."""

import aiohttp

from tests.support.server.real_nodes import InProcessCluster


async def fetch(cluster: InProcessCluster, name: str, path: str) -> tuple[int, str]:
    listen = cluster.config(name).listen
    assert listen is not None
    async with aiohttp.ClientSession() as session, session.get(f"http://{listen.http}{path}") as response:
        return response.status, await response.text()
