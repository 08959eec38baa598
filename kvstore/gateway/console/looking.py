"""For the web console: reads that leave every copy as it is, so that an open page does not repair what it shows."""

from typing import Literal

from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.values import codecs


async def read_without_repair(client: AsyncClient, keyspace: str) -> Literal["one"] | None:
    """Return the option `read`. A leaderless read of several replicas repairs them, and other modes refuse it."""
    return "one" if (await client.keyspace(keyspace).info()).mode == "leaderless" else None


async def space_for_looking(client: AsyncClient, keyspace: str) -> AsyncSpace[bytes]:
    """Return a keyspace with its values as they are stored. They may be stale, so a write must read them again."""
    read = await read_without_repair(client, keyspace)
    return client.keyspace(keyspace).space(codec=codecs.stored).with_options(read=read)
