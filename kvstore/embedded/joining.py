"""Joins an embedded database to a cluster. Begin at `join`.

A database may join a cluster, its home, as an offline leader: it synchronizes one multi-leader keyspace with the
cluster whenever they are connected. It queries the cluster once for the settings and replicas of the keyspace, and
stores them (`partitioning/nodes.py`). It then opens, reads and writes whether the cluster can be reached or not.
"""

import platform
import re
import secrets
from typing import TYPE_CHECKING

from kvstore.client.arguments.config import KEYSPACE_DEFAULT, ParsedUrl, parse_url
from kvstore.client.rpc.grpc_transport import OPTIONS, call_error
from kvstore.core.errors import (
    InvalidRequest,
    KeyspaceExists,
    KvError,
    NotConnected,
    WrongMode,
)
from kvstore.core.ids import NodeId
from kvstore.node.step.requests import CreateKeyspaceRequest
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.partitioning.nodes import HomeCluster
from kvstore.partitioning.ring import Ring
from kvstore.server.metadata_changes import commit_change
from kvstore.server.offline_leaders.home_cluster import HomeClusterClient
from kvstore.server.runtime import NodeRuntime
from kvstore.transport.call_status import CallFailed
from kvstore.transport.channels import find_tls_error, open_channel
from kvstore.transport.credentials import Authorization
from kvstore.v1 import admin_pb2, admin_pb2_grpc
from kvstore.wire.rings import decode_ring

if TYPE_CHECKING:
    from kvstore.embedded.database import JoinOptions

REQUEST_S_MAX = 5.0
CHANGE_MS_MAX = 10_000


async def join(runtime: NodeRuntime, links: HomeClusterClient, options: "JoinOptions") -> None:
    """Create the keyspace in the embedded database, unless it exists. Raises KvError."""
    ring = runtime.node.ring
    assert ring is not None, "the database is open"
    links.addresses[options.keyspace] = parse_url(options.url).endpoints

    existing = next((keyspace for keyspace in ring.keyspaces if keyspace.name == options.keyspace), None)
    if existing is not None and existing.home is not None:  # first, so that the password is not sent without TLS
        await links.use_tls(existing.name, options.tls_paths)
    await links.log_in(options.keyspace, Authorization(parse_url(options.url).credentials.or_environment()))

    # The keyspace is new, or a local one, or was joined before: with another prefix, or with the same.
    if existing is None:
        await _create_keyspace(runtime, options)
    elif existing.home is None:
        is_in_every_folder = existing.name == KEYSPACE_DEFAULT
        remedy = "name another keyspace with keyspace=" if is_in_every_folder else "join from another folder"
        raise KeyspaceExists(f"this database has a keyspace {existing.name!r} that belongs to no cluster: {remedy}")
    elif options.prefix and options.prefix != existing.home.prefix:
        raise InvalidRequest(
            f"{existing.name!r} was joined with prefix {existing.home.prefix!r}, which is fixed: join "
            "from another folder"
        )
    elif options.rejoin or (not existing.home.before and options.name not in ("", existing.home.name)):
        # `before` is empty until the cluster has accepted the database. Until then, another name needs no `rejoin`.
        await links.rejoin(existing.name, name_of(options))

    await links.wait_for_admission(options.keyspace)


async def _create_keyspace(runtime: NodeRuntime, options: "JoinOptions") -> None:
    target = parse_url(options.url)
    ring = await fetch_ring(target)
    if ring.keyspaces.get(options.keyspace) is None:  # the node may have just started
        ring = await fetch_ring(target, latest=True)
    original = ring.keyspace(options.keyspace)
    check_joinable(original)
    home = describe_home(ring, original, options, runtime.directory.place)
    await commit_change(runtime, CreateKeyspaceRequest(original.settings.single_replica(), home=home), CHANGE_MS_MAX)


def check_joinable(keyspace: Keyspace) -> None:
    """Raise WrongMode if a keyspace of the cluster cannot have offline leaders."""
    if keyspace.settings.mode != "multileader":
        raise WrongMode(
            f"keyspace {keyspace.name!r} is in {keyspace.settings.mode} mode: only multileader keyspaces can be joined"
        )


def describe_home(ring: Ring, keyspace: Keyspace, options: "JoinOptions", place: str) -> HomeCluster:
    """Return the facts about the home cluster that the database stores."""
    return HomeCluster(
        cluster=ring.cluster,
        timeline=ring.timeline,
        keyspace=keyspace.name,
        name=name_of(options),
        nodes=tuple(ring.nodes.values()),
        replicas=keyspace.replica_lists(),
        prefix=options.prefix,
        session=secrets.randbits(63) | 1,
        place=place,
        epoch=ring.epoch,
        tls=options.tls_paths,
        keyspace_id=keyspace.id,
    )


def name_of(options: "JoinOptions") -> NodeId:
    """Return the requested name, or the machine's name with a random suffix."""
    host = re.sub(r"[^A-Za-z0-9_-]", "-", platform.node().partition(".")[0])[:40] or "database"
    return NodeId(options.name or f"{host}-{secrets.token_hex(3)}")


async def fetch_ring(target: ParsedUrl, *, latest: bool = False) -> Ring:
    """Return the ring, from the first node that answers. Raises NotConnected, or the error of the last node."""
    error: KvError = NotConnected("no node of the cluster was named")
    files = target.tls_files()
    certificates = None if files is None else files.load()
    metadata = target.credentials.or_environment().metadata()
    for address in target.endpoints:
        async with open_channel(address, certificates, OPTIONS) as channel:
            try:
                stub = admin_pb2_grpc.AdminStub(channel)
                request = admin_pb2.GetRingRequest(latest=latest)
                return decode_ring(await stub.GetRing(request, timeout=REQUEST_S_MAX, metadata=metadata))
            except CallFailed as broken:
                error = await find_tls_error(broken, address, certificates) or call_error(broken, address)
    if isinstance(error, NotConnected):
        raise NotConnected(f"{error}; a database that joins must reach the cluster once") from error
    raise error
