"""The routes of the page, a node's web console: its files, which need no login, and the documents that it polls.

They are private to the page of the same version. Programs use `/v1` and `/api/v1/status`.
"""

from functools import cache
from hashlib import sha256
from http import HTTPStatus
from importlib.resources import files
from typing import Annotated, Final

import msgspec

from kvstore.access.rights import Right
from kvstore.client.values.results import ConsumerGroup
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.gateway.console.editing import open_key, save_key
from kvstore.gateway.console.faults import Faults, change_faults, faults_for
from kvstore.gateway.console.keyspaces import KeyspaceList, KeyspaceRow, KeyspaceSource
from kvstore.gateway.console.overview import OverviewSource
from kvstore.gateway.console.previews import open_lost_value, preview_keys, preview_lost_values
from kvstore.gateway.console.replicas import get_replicas, read_all_replicas
from kvstore.gateway.http.routing import Call, Route
from kvstore.gateway.http.schema import Input, KeyspaceName
from kvstore.node.config.schema import split_address
from kvstore.node.status.document import Busiest
from kvstore.server.access.views import sees_busiest
from kvstore.server.http.messages import HttpError, Response
from kvstore.server.runtime import NodeRuntime

CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
"""The last two make the browser refuse to parse any text as HTML."""
CONTENT_TYPES: Final = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
SEEDS_MAX: Final = 3


@cache
def _files() -> dict[str, Response]:
    found = {}
    for file in (files("kvstore.gateway.console") / "static").iterdir():
        if (kind := CONTENT_TYPES.get(file.name.rpartition(".")[2])) is not None:
            body = file.read_bytes()
            headers = {
                "Content-Security-Policy": CONTENT_SECURITY_POLICY,
                "Cache-Control": "no-cache",
                "ETag": f'"{sha256(body).hexdigest()[:16]}"',
                "Referrer-Policy": "same-origin",
            }
            found[file.name] = Response(body, content_type=f"{kind}; charset=utf-8", headers=headers)
    return found


async def get_file(call: Call, name: str) -> Response:
    response = _files().get(name)
    if response is None:
        raise HttpError(HTTPStatus.NOT_FOUND, "the page has no such file")
    if call.request.headers.get("if-none-match") == response.headers["ETag"]:
        return response._replace(body=b"", status=HTTPStatus.NOT_MODIFIED)
    return response


async def get_index(call: Call) -> Response:
    return (await get_file(call, "index.html")).with_headers({"Vary": "Accept"})


class _Sources:
    """What the open pages of one node share. It exists from the first request until the node ends."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self.overview = OverviewSource(runtime)
        self.keyspaces = KeyspaceSource(runtime)
        runtime.ended.add_done_callback(lambda _: _SOURCES.pop(runtime).close())

    def close(self) -> None:
        self.overview.close()
        self.keyspaces.counter.close()


_SOURCES: Final[dict[NodeRuntime, _Sources]] = {}


def _sources_of(runtime: NodeRuntime) -> _Sources:
    return _SOURCES.get(runtime) or _SOURCES.setdefault(runtime, _Sources(runtime))


class Overview(msgspec.Struct, frozen=True, kw_only=True):
    """What every view of the page needs."""

    name: str
    node: str
    user: str
    kv_url: str
    redis_url: str
    """Of this node; empty if it has no such listener."""
    pages: dict[str, str]
    """The address of the page of each node."""
    cluster: msgspec.Raw | None
    """A `ClusterOverview`; None without the right to read the cluster."""
    faults: Faults | None
    """None also unless this is a local cluster with fault injection."""
    busiest: Busiest | None
    """None unless the user is an administrator."""


async def get_overview(call: Call) -> Overview:
    runtime = call.runtime
    config = call.runtime.config
    caller = call.caller
    cluster = await _sources_of(runtime).overview.get(caller) if caller.allows(Right.READ) else None
    nodes = [node for node in runtime.node.replicas.metadata.nodes if node.is_member]
    seeds = [node.client_address for node in nodes if node.client_address][:SEEDS_MAX]
    secure = "s" * runtime.tls.is_enabled
    redis = config.listen.redis if config.listen is not None else ""
    host = next((node.client_address.rpartition(":")[0] for node in nodes if node.id == config.node.id), "")
    return Overview(
        name=config.cluster.id,
        node=config.node.id,
        user=caller.name,
        kv_url=f"kv{secure}://{','.join(seeds)}" if seeds else "",
        redis_url=f"redis{secure}://{_reachable(redis, host)}" if redis else "",
        pages={node.id: f"http{secure}://{node.http_address}/" for node in nodes if node.http_address},
        cluster=cluster,
        faults=await faults_for(call),
        busiest=_sources_of(runtime).overview.busiest if sees_busiest(caller) else None,
    )


def _reachable(address: str, announced_host: str) -> str:
    """Return the address of a listener; if it listens on all interfaces, with the host that the node announces."""
    host, port = split_address(address)
    return f"{announced_host}:{port}" if announced_host and host in ("0.0.0.0", "::") else address


class KeyspacesQuery(Input):
    search: Annotated[str, msgspec.Meta(max_length=64)] = ""
    offset: Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)] = 0


async def list_keyspaces(call: Call, query: KeyspacesQuery) -> KeyspaceList:
    return await _sources_of(call.runtime).keyspaces.page(call.caller, call.client, query.search, query.offset)


async def get_keyspace(call: Call, keyspace: KeyspaceName) -> KeyspaceRow:
    return await _sources_of(call.runtime).keyspaces.describe(call.caller, call.client, keyspace)


async def list_consumer_groups(call: Call) -> list[tuple[ConsumerGroup, str]]:
    if not call.caller.allows(Right.READ, WATCH_GROUPS):
        return []
    return [(group, group.state) for group in await call.client.cluster.consumer_groups()]


ROUTES: Final = (
    Route("GET", "/", get_index, public=True),
    Route("GET", "/page/static/{name}", get_file, public=True),
    Route("GET", "/page/overview", get_overview),
    Route("GET", "/page/consumer-groups", list_consumer_groups),
    Route("GET", "/page/keyspaces", list_keyspaces),
    Route("GET", "/page/keyspaces/{keyspace}", get_keyspace),
    Route("POST", "/page/keyspaces/{keyspace}/open", open_key, only_reads=True),
    Route("POST", "/page/keyspaces/{keyspace}/save", save_key),
    Route("GET", "/page/keyspaces/{keyspace}/keys", preview_keys),
    Route("GET", "/page/keyspaces/{keyspace}/lost", preview_lost_values),
    Route("POST", "/page/keyspaces/{keyspace}/open-lost", open_lost_value, only_reads=True),
    Route("POST", "/page/keyspaces/{keyspace}/replicas", get_replicas, only_reads=True),
    Route("POST", "/page/keyspaces/{keyspace}/read-all", read_all_replicas, only_reads=True),
    Route("POST", "/page/faults", change_faults),
)
