"""A slow or absent name server does not keep a node from dialling its peers."""

import asyncio
import socket

import pytest

from kvstore.server.peers import name_resolver
from kvstore.server.peers.name_resolver import NameResolver


@pytest.fixture
async def name_server(monkeypatch):
    """Yield a queue: each lookup takes its answer from there."""
    answers = asyncio.Queue()

    async def getaddrinfo(*_, **__):
        if isinstance(answer := await answers.get(), OSError):
            raise answer
        return answer

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(name_resolver, "WAIT_S", 0.01)
    return answers


async def test_a_lookup_outlasts_the_attempt_that_began_it(name_server):
    resolver = NameResolver()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(resolver.resolve("peer", 1), 0.01)
    name_server.put_nowait(["first"])
    await asyncio.sleep(0)
    assert await resolver.resolve("peer", 1) == ["first"]
    assert await resolver.resolve("peer", 1) == ["first"], "the name server is silent"
    name_server.put_nowait(["moved"])
    assert await resolver.resolve("peer", 1) == ["moved"]
    resolver.close()


async def test_only_a_final_error_replaces_the_last_answer(name_server):
    resolver = NameResolver()
    for answer in (["first"], socket.gaierror(socket.EAI_AGAIN, "try again")):
        name_server.put_nowait(answer)
        assert await resolver.resolve("peer", 1) == ["first"]
    name_server.put_nowait(socket.gaierror(socket.EAI_NONAME, "unknown"))
    with pytest.raises(socket.gaierror, match="unknown"):
        await resolver.resolve("peer", 1)
