"""The client of PouchDB, against a server in this process that keeps revisions as PouchDB does."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer

from bench.stores.kvstore_load import LoadFailed
from bench.stores.pouchdb_load import DocumentClient


class Revisions:
    """Documents with revisions. A write that does not name the latest revision is refused."""

    def __init__(self) -> None:
        self.documents: dict[str, dict[str, str]] = {}
        self.is_full = False

    def write(self, name: str, document: dict[str, str]) -> dict[str, str]:
        there = self.documents.get(name, {}).get("_rev")
        if there != document.get("_rev"):
            return {"id": name, "error": "conflict"}
        revision = f"{int((there or '0').partition('-')[0]) + 1}-x"
        self.documents[name] = {**document, "_rev": revision}
        return {"id": name, "rev": revision}

    async def put(self, request: web.Request) -> web.Response:
        if self.is_full:
            return web.json_response({"error": "full"}, status=500)
        reported = self.write(request.match_info["name"], await request.json())
        return web.json_response(reported, status=201 if "rev" in reported else 409)

    async def get(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        if name == "_all_docs":
            rows = [{"id": name, "value": {"rev": one["_rev"]}} for name, one in self.documents.items()]
            return web.json_response({"rows": rows})
        found = self.documents.get(name)
        return web.json_response(found or {"error": "not_found"}, status=200 if found else 404)

    async def bulk(self, request: web.Request) -> web.Response:
        documents = (await request.json())["docs"]
        return web.json_response([self.write(one.pop("_id"), one) for one in documents])


def against(server: Revisions, scenario: Callable[[DocumentClient, DocumentClient], Awaitable[None]]) -> None:
    """Two clients of one server."""

    async def play() -> None:
        app = web.Application()
        app.add_routes(
            [
                web.post("/bench/_bulk_docs", server.bulk),
                web.put("/bench/{name}", server.put),
                web.get("/bench/{name}", server.get),
            ]
        )
        async with TestServer(app) as running, ClientSession() as http:
            url = str(running.make_url("/bench"))
            await scenario(DocumentClient(http, url), DocumentClient(http, url))

    asyncio.run(play())


def test_a_conflicting_write_is_repeated() -> None:
    async def scenario(one: DocumentClient, other: DocumentClient) -> None:
        assert await one.get(b"a") is None
        assert await one.put(b"a", b"\x00\xff") == "1-x" and await one.put(b"a", b"2") == "2-x"
        assert await other.put(b"a", b"3") == "3-x" and await one.get(b"a") == b"3"
        await one.put_many({b"a": b"4", b"b": b"5"})
        assert await other.get(b"a") == b"4" and await other.get(b"b") == b"5"
        await other.load_revisions()
        assert await other.put(b"b", b"6") == "2-x"

    against(Revisions(), scenario)


def test_a_server_error_is_raised() -> None:
    server = Revisions()

    async def scenario(one: DocumentClient, _: DocumentClient) -> None:
        server.is_full = True
        with pytest.raises(LoadFailed, match="PouchDB responded to a put with status 500"):
            await one.put(b"a", b"1")

    against(server, scenario)
