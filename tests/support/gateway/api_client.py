"""A small client of the HTTP API for tests."""

import asyncio
import json
from contextlib import asynccontextmanager
from functools import partialmethod
from typing import NamedTuple

import aiohttp
from yarl import URL

from kvstore import AsyncClient
from tests.support.server.real_nodes import TIMEOUT_S

ALLOWED_ORIGIN = "https://shop.example.org"


class Answer(NamedTuple):
    status: int
    headers: dict
    body: bytes

    @property
    def json(self):
        return json.loads(self.body)

    @property
    def problem(self):
        assert self.headers["Content-Type"] == "application/problem+json", self
        assert self.json["status"] == self.status
        return self.status, self.json["code"]


class Api:
    """Paths are below /v1/keyspaces/ unless they begin with a slash, and are sent as they are."""

    def __init__(self, session, address, cluster=None, db=None, scheme="http"):
        self.session, self.address, self.cluster, self.db = session, address, cluster, db
        self.scheme = scheme

    def url(self, path):
        path = path if path.startswith("/") else f"/v1/keyspaces/{path}"
        return URL(f"{self.scheme}://{self.address}{path}", encoded=True)

    async def send(self, method, path, data=None, **more):
        async with self.session.request(method, self.url(path), data=data, **more) as response:
            return Answer(response.status, response.headers, await response.read())

    get = partialmethod(send, "GET")
    put = partialmethod(send, "PUT")
    post = partialmethod(send, "POST")
    delete = partialmethod(send, "DELETE")

    @asynccontextmanager
    async def watch(self, path, **more):
        """Yield a function that returns the fields of the next event; None at the end of the stream."""
        async with asyncio.timeout(TIMEOUT_S), self.session.get(self.url(path), **more) as response:
            assert (response.status, response.content_type) == (200, "text/event-stream"), await response.read()

            async def next_event():
                text = (await response.content.readuntil(b"\n\n")).decode()
                fields = dict(line.split(": ", 1) for line in text.strip().split("\n") if line)
                return {**fields, "data": json.loads(fields["data"])} if fields else None

            yield next_event

    @asynccontextmanager
    async def socket(self):
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*self.address.split(":"))
            try:
                yield reader, writer
            finally:
                writer.close()

    async def raw(self, request):
        """Send bytes, and return all that the node answers until it closes the connection."""
        async with self.socket() as (reader, writer):
            writer.write(request)
            return await reader.read()


@asynccontextmanager
async def api_of(cluster, name="n1"):
    listen = cluster.config(name).listen
    async with aiohttp.ClientSession() as session, AsyncClient(f"kv://{listen.client}") as db:
        yield Api(session, listen.http, cluster, db)
