"""Joins an embedded database to a cluster: it becomes an offline leader of one keyspace.

The cluster is queried once, when the database joins, for the keyspace's settings and replicas. They are stored in the
database (`placement/nodes.py`), which then opens, reads and writes whether the cluster can be reached or not.
"""

import platform
import re
import secrets
from dataclasses import dataclass

import grpc

from kvstore.client.config import parse_url
from kvstore.client.rpc.grpc_transport import OPTIONS, call_error
from kvstore.core.errors import InvalidRequest, KeyspaceExists, KvError, NotConnected, WrongMode
from kvstore.core.ids import NodeId
from kvstore.node.requests import CreateKeyspaceRequest
from kvstore.placement.keyspaces import Keyspace
from kvstore.placement.nodes import HomeCluster
from kvstore.placement.ring import Ring
from kvstore.server.grpc_api.retry import commit_change
from kvstore.server.offline_sync.client import HomeClusterClient
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import admin_pb2, admin_pb2_grpc
from kvstore.wire.rings import decode_ring

REQUEST_S_MAX = 5.0
CHANGE_MS_MAX = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinOptions:
    """The arguments of `kvstore.open` that concern the cluster."""

    url: str
    keyspace: str
    prefix: bytes = b""
    name: str = ""
    rejoin: bool = False


async def join(runtime: NodeRuntime, links: HomeClusterClient, options: JoinOptions) -> None:
    """Create the keyspace in the embedded database, unless it exists. Raises KvError."""
    ring = runtime.node.ring
    assert ring is not None, "the database is open"
    existing = next((keyspace for keyspace in ring.keyspaces if keyspace.name == options.keyspace), None)
    if existing is None:
        await _create_keyspace(runtime, options)
    elif existing.home is None:
        raise KeyspaceExists(
            f"this database has a keyspace {existing.name!r} that belongs to no cluster: join from another folder"
        )
    elif options.prefix and options.prefix != existing.home.prefix:
        raise InvalidRequest(
            f"{existing.name!r} was joined with prefix {existing.home.prefix!r}, which is fixed: join "
            "from another folder"
        )
    elif options.rejoin:
        await links.rejoin(existing.name, name_of(options))


async def _create_keyspace(runtime: NodeRuntime, options: JoinOptions) -> None:
    ring = await fetch_ring(parse_url(options.url).endpoints)
    original = ring.keyspace(options.keyspace)
    if original.settings.mode != "multileader":
        raise WrongMode(
            f"keyspace {original.name!r} is in {original.settings.mode} mode: only multileader keyspaces can be joined"
        )
    home = describe_home(ring, original, options, runtime.directory.place)
    await commit_change(runtime, CreateKeyspaceRequest(original.settings.single_replica(), home=home), CHANGE_MS_MAX)


def describe_home(ring: Ring, keyspace: Keyspace, options: JoinOptions, place: str) -> HomeCluster:
    """Return the facts about the home cluster that the database stores."""
    return HomeCluster(
        cluster=ring.cluster,
        timeline=ring.timeline,
        keyspace=keyspace.name,
        name=name_of(options),
        nodes=tuple(ring.nodes.values()),
        replicas=keyspace.rows(),
        prefix=options.prefix,
        session=secrets.randbits(63) | 1,
        place=place,
    )


def name_of(options: JoinOptions) -> NodeId:
    """Return the requested name, or the machine's name with a random suffix."""
    host = re.sub(r"[^A-Za-z0-9_-]", "-", platform.node().partition(".")[0])[:40] or "database"
    return NodeId(options.name or f"{host}-{secrets.token_hex(3)}")


async def fetch_ring(endpoints: tuple[str, ...]) -> Ring:
    """Return the ring, from the first node that answers. Raises NotConnected, or the error of the last node."""
    error: KvError = NotConnected("no node of the cluster was named")
    for address in endpoints:
        async with grpc.aio.insecure_channel(address, options=OPTIONS) as channel:
            try:
                stub = admin_pb2_grpc.AdminStub(channel)
                return decode_ring(await stub.GetRing(admin_pb2.GetRingRequest(), timeout=REQUEST_S_MAX))
            except grpc.aio.AioRpcError as broken:
                error = call_error(broken, address)
    if isinstance(error, NotConnected):
        raise NotConnected(f"{error}; a database that joins must reach the cluster once") from error
    raise error
