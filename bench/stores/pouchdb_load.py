"""Load generator for PouchDB: `python -m bench.stores.pouchdb_load PLAN`, over HTTP, to the first server.

The calls, and the loop that makes them, are the same as for kvstore (`kvstore_load.py`). Documents contain the value in
base64, since JSON has no bytes.
"""

from base64 import b64decode, b64encode
from collections.abc import Mapping
from typing import Any

import aiohttp

from bench.harness.workload import LoadFailed, LoadPlan, LoadResult, OperationSource
from bench.stores.kvstore_load import check_read_after_write, main, measure, preload

CONFLICT = 409


class DocumentClient:
    """A database client that stores the last revision of each document that it wrote."""

    def __init__(self, http: aiohttp.ClientSession, url: str) -> None:
        self._http, self._url = http, url
        self._revisions: dict[str, str] = {}

    async def put(self, key: bytes, value: bytes, /) -> object:
        """Write a document; repeat with the latest revision after a conflict. Raises LoadFailed."""
        name = key.decode()
        while True:
            status, response = await self._request("PUT", f"/{name}", self._document(name, value))
            if status != CONFLICT:
                break
            _, there = await self._request("GET", f"/{name}")
            self._revisions[name] = there["_rev"]
        if "rev" not in response:
            raise LoadFailed(f"PouchDB responded to a put with status {status}: {response}")
        self._revisions[name] = response["rev"]
        return response["rev"]

    async def get(self, key: bytes, /) -> bytes | None:
        """Read a document; None if it does not exist."""
        _, response = await self._request("GET", f"/{key.decode()}")
        return b64decode(response["value"]) if "value" in response else None

    async def put_many(self, items: Mapping[bytes, bytes], /) -> object:
        """Write all in one request; after a conflict single documents are written again. Raises LoadFailed."""
        documents = [{"_id": key.decode(), **self._document(key.decode(), value)} for key, value in items.items()]
        _, response = await self._request("POST", "/_bulk_docs", {"docs": documents})
        if not isinstance(response, list):
            raise LoadFailed(f"PouchDB refused a batch: {response}")
        for (key, value), one in zip(items.items(), response, strict=True):
            if "rev" in one:
                self._revisions[key.decode()] = one["rev"]
            else:
                await self.put(key, value)
        return None

    async def load_revisions(self) -> None:
        """Read the revision of each document, because another client has loaded them. Raises LoadFailed."""
        _, response = await self._request("GET", "/_all_docs")
        self._revisions = {row["id"]: row["value"]["rev"] for row in response["rows"]}

    def _document(self, name: str, value: bytes) -> dict[str, str]:
        document = {"value": b64encode(value).decode()}
        return {**document, "_rev": self._revisions[name]} if name in self._revisions else document

    async def _request(self, verb: str, path: str, body: object = None) -> tuple[int, Any]:
        """Send a request; return status and JSON. Raises LoadFailed if there is no response."""
        try:
            async with self._http.request(verb, self._url + path, json=body) as reply:
                return reply.status, await reply.json(content_type=None)
        except (aiohttp.ClientError, ValueError) as error:
            raise LoadFailed(f"PouchDB did not answer: {error}") from error


async def run(plan: LoadPlan) -> LoadResult | None:
    """Run the whole load. Return None if there is nothing to measure."""
    workload = OperationSource(plan.op, plan.key_count, plan.seed)
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=plan.outstanding)) as http:
        db = DocumentClient(http, f"http://{plan.endpoints[0]}/bench")
        if plan.preload:
            await preload(db, workload)
        if plan.seconds <= 0:
            return None
        await db.load_revisions()
        await check_read_after_write(db, workload)
        return await measure(db, workload, plan)


if __name__ == "__main__":
    raise SystemExit(main("PouchDB", run))
