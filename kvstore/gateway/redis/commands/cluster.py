"""Commands about the cluster: its slots for cluster clients, and WAIT.

Every node accepts every key. So each node presents itself as the primary of all slots, and the others as its replicas,
from which a client gets the slots again when this node is gone. There are no redirections.
"""

import asyncio
from binascii import crc_hqx
from hashlib import sha1
from math import inf
from time import monotonic
from typing import Final, NamedTuple

import msgspec

from kvstore.client.arguments.options import Acks
from kvstore.client.routes.routing import Route
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.clocks.versions import Version
from kvstore.core.errors import DeadlineExceeded, PreconditionFailed, Unavailable, UnknownKeyspace
from kvstore.core.ids import PartitionId
from kvstore.gateway.redis.keys import Database
from kvstore.gateway.redis.replies import OK, RedisError, Reply
from kvstore.gateway.redis.session import Session
from kvstore.gateway.redis.table import Call, Flag, command, integer_of
from kvstore.node.config.schema import split_address
from kvstore.node.step.requests import AdminResult, StatusRequest
from kvstore.partitioning.keyspaces import majority_of
from kvstore.server.runtime import NodeRuntime

SLOTS: Final = 16_384
STATUS_MS_MAX: Final = 500
ADDRESS_KEPT_S: Final = 60.0
ROUND_S_MAX: Final = 1.0
"""Seconds after which WAIT checks that its client is still connected."""

# ── slots ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


class Endpoint(NamedTuple):
    """A node as cluster clients see it."""

    host: bytes
    port: int
    id: bytes


class _Report(msgspec.Struct):
    redis: str = ""


class Members:
    """Finds the Redis addresses of the other nodes in their status reports."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self._addresses: dict[str, tuple[str, float]] = {}
        """The address of each node, and until when it is used."""

    def id_of(self, node: str) -> bytes:
        return sha1(f"{self._runtime.config.cluster.id}/{node}".encode(), usedforsecurity=False).hexdigest().encode()

    async def others(self) -> list[Endpoint]:
        """Return those that are up and have a Redis port."""
        names = sorted(name for name, peer in self._runtime.node.liveness.peers.items() if peer.up)
        await asyncio.gather(
            *(self._ask(name) for name in names if self._addresses.get(name, ("", 0))[1] < monotonic())
        )
        ring = self._runtime.client_ring
        found = []
        for node in ring.nodes.values() if ring is not None else ():
            if node.id in names and node.client_address and (address := self._addresses.get(node.id, ("", 0))[0]):
                host, port = split_address(address)
                if host in ("0.0.0.0", "::"):
                    host = split_address(node.client_address)[0]
                found.append(Endpoint(host.encode(), port, self.id_of(node.id)))
        return found

    async def _ask(self, name: str) -> None:
        answer = await self._runtime.request(StatusRequest(name), STATUS_MS_MAX)
        if isinstance(answer, AdminResult):
            self._addresses[name] = msgspec.json.decode(answer.json, type=_Report).redis, monotonic() + ADDRESS_KEPT_S


async def _endpoints(call: Call) -> list[Endpoint]:
    """Return this node, at the address that the client has reached, and then the others."""
    host, port, *_ = call.session.connection.transport.get_extra_info("sockname")
    return [Endpoint(host.encode(), port, await cluster_myid(call)), *await call.session.server.members.others()]


@command("CLUSTER|MYID")
async def cluster_myid(call: Call) -> Reply:
    server = call.session.server
    return server.members.id_of(server.runtime.config.node.id)


@command("CLUSTER|SLOTS")
async def cluster_slots(call: Call) -> Reply:
    return [[0, SLOTS - 1, *([*each, {}] for each in await _endpoints(call))]]


@command("CLUSTER|SHARDS")
async def cluster_shards(call: Call) -> Reply:
    nodes = [
        {
            b"id": each.id,
            b"port": each.port,
            b"ip": each.host,
            b"endpoint": each.host,
            b"role": b"replica" if position else b"master",
            b"replication-offset": 0,
            b"health": b"online",
        }
        for position, each in enumerate(await _endpoints(call))
    ]
    return [{b"slots": [0, SLOTS - 1], b"nodes": nodes}]


@command("CLUSTER|NODES")
async def cluster_nodes(call: Call) -> Reply:
    own, *others = await _endpoints(call)
    lines = [b"%b %b:%d@0 myself,master - 0 0 1 connected 0-%d\n" % (own.id, own.host, own.port, SLOTS - 1)]
    lines += [b"%b %b:%d@0 slave %b 0 0 1 connected\n" % (each.id, each.host, each.port, own.id) for each in others]
    return b"".join(lines)


@command("CLUSTER|INFO")
async def cluster_info(call: Call) -> Reply:
    facts = {
        "state": "ok" if call.session.server.runtime.is_ready() else "fail",
        "slots_assigned": SLOTS,
        "slots_ok": SLOTS,
        "slots_pfail": 0,
        "slots_fail": 0,
        "known_nodes": len(await _endpoints(call)),
        "size": 1,
        "current_epoch": 1,
        "my_epoch": 1,
    }
    return "".join(f"cluster_{name}:{value}\r\n" for name, value in facts.items()).encode()


@command("CLUSTER|KEYSLOT")
async def cluster_keyslot(call: Call, key: bytes) -> Reply:
    tag, is_closed, _ = key.partition(b"{")[2].partition(b"}")
    return crc_hqx(tag if tag and is_closed else key, 0) % SLOTS


@command("READONLY")
@command("READWRITE")
@command("ASKING")
async def accept_routing_hint(call: Call) -> Reply:
    """Change nothing, as on a primary of Redis: reads stay as current as they are."""
    return OK


# ── WAIT ──────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _disks_at_reply(route: Route) -> int:
    """Return the number of replicas that have a write on disk when it is acknowledged."""
    info = route.info
    if route.is_causal:
        return 1 if info.sloppy else info.write_quorum
    return {Acks.LEADER.value: 1, Acks.ALL.value: info.replicas}.get(info.acks, majority_of(info.replicas))


async def _reaches_all(database: Database, route: Route, seconds: float) -> bool:
    """Return whether all replicas have the logs that the connection has written to, within this time.

    Each log gets a delete whose condition cannot hold. It is answered when all replicas have it, and thus all before.
    """

    async def confirm(partition_id: PartitionId, key: bytes) -> None:
        impossible = Version(route.timeline, route.version_id_of(key), Timestamp(1))
        try:
            await database.erase(key, if_version=impossible, acks="all", timeout=seconds)
        except PreconditionFailed:
            del database.written[partition_id]

    pending = [confirm(*each) for each in database.written.items()]
    for error in await asyncio.gather(*pending, return_exceptions=True):
        if error is not None and not isinstance(error, DeadlineExceeded | Unavailable):
            raise error
    return not database.written


async def _disks_of(call: Call, database: Database, wanted: int, deadline: float) -> int:
    """Return a number of disks that have all acknowledged writes of the connection to this database."""
    route = await database.route()
    known = _disks_at_reply(route)
    if known >= wanted or route.is_causal:
        return known
    while (left_s := min(deadline - monotonic(), ROUND_S_MAX)) > 0 and not call.session.connection.has_ended:
        began = monotonic()
        if await _reaches_all(database, route, left_s):
            return route.info.replicas
        await asyncio.sleep(began + left_s - monotonic())
    return known


async def _written_databases(session: Session) -> list[Database]:
    """Return those that the connection has written to, unless they were dropped since."""
    found = []
    session.waited_for |= {name: None for name, keys in session.written.items() if keys}
    for name in list(session.waited_for):
        database = await session.database_named(name)
        try:
            await database.route()
            found.append(database)
        except UnknownKeyspace:
            database.written.clear()
            del session.waited_for[name]
    return found


@command("WAIT", Flag.NOT_NESTED)
async def wait(call: Call, replicas: bytes, timeout: bytes) -> Reply:
    wanted = integer_of(replicas)
    timeout_ms = integer_of(timeout, "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise RedisError("ERR timeout is negative")
    deadline = monotonic() + timeout_ms / 1000 if timeout_ms else inf
    databases = await _written_databases(call.session)
    # Redis counts replicas without the primary, so there is one disk more.
    return min([await _disks_of(call, each, wanted + 1, deadline) for each in databases or [call.keys.database]]) - 1


@command("WAITAOF", Flag.NOT_NESTED)
async def waitaof(call: Call, local: bytes, replicas: bytes, timeout: bytes) -> Reply:
    """Replicas count only after their fsync, so this is WAIT. The first of these disks counts as the local one."""
    if integer_of(local) not in (0, 1):
        raise RedisError("ERR value is out of range, value must between 0 and 1")
    return [1, await wait(call, replicas, timeout)]
