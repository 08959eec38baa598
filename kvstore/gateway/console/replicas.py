"""The copies of one key, as `kvstore replicas` shows them, and the read that repairs them."""

from contextlib import suppress
from typing import Final

import msgspec

from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.key_replicas import KeyReplicas, ReplicaCopy
from kvstore.core.errors import KvError
from kvstore.gateway.console.faults import own_cluster
from kvstore.gateway.http.routing import Call
from kvstore.gateway.http.schema import Data, Input, KeyspaceName, bytes_of, data_of
from kvstore.server.http.access import credentials_of

ANSWER_S_MAX: Final = 2.0
PREVIEW_LENGTH: Final = 200
"""Characters or bytes of a value that are sent: more than the page shows."""


class Key(Input):
    key: Data


class Copy(msgspec.Struct, frozen=True, kw_only=True):
    """A `ReplicaCopy` with the beginnings of its values."""

    node: str
    zone: str
    state: str
    values: list[Data]
    position: str
    is_leader: bool
    hints_on: tuple[str, ...]

    @classmethod
    def of(cls, copy: ReplicaCopy[bytes]) -> "Copy":
        return cls(
            node=copy.node,
            zone=copy.zone,
            state=copy.state,
            values=list(map(_preview, copy.values)),
            position=copy.position,
            is_leader=copy.is_leader,
            hints_on=copy.hints_on,
        )


def _preview(value: bytes) -> Data:
    data = data_of(value)
    return data[:PREVIEW_LENGTH] if isinstance(data, str) else data_of(value[:PREVIEW_LENGTH])


class Replicas(msgspec.Struct, frozen=True, kw_only=True):
    """What the view of one key polls."""

    key: Data
    mode: str
    partition: int
    copies: list[Copy]
    agree: bool
    findings: list[str]


async def get_replicas(call: Call, keyspace: KeyspaceName, body: Key) -> Replicas:
    found = await call.client.keyspace(keyspace).replicas(bytes_of(body.key), timeout=ANSWER_S_MAX)
    if any(copy.problem for copy in found):
        found = await _across_cut_links(call, found)
    return Replicas(
        key=data_of(found.key),
        mode=found.keyspace.mode,
        partition=found.partition,
        copies=list(map(Copy.of, found)),
        agree=found.agree,
        findings=found.findings(),
    )


async def _across_cut_links(call: Call, found: KeyReplicas[bytes]) -> KeyReplicas[bytes]:
    """Ask again as a client of the local cluster, with the caller's credentials: injected cuts spare clients."""
    cluster = await own_cluster(call.runtime.config)
    if cluster is None or not cluster.faults:
        return found
    login = credentials_of(call.request)
    with suppress(KvError):
        async with AsyncClient(cluster.url, user=login.user, password=login.password, token=login.token) as client:
            return await client.keyspace(found.keyspace.name).replicas(found.key, timeout=ANSWER_S_MAX)
    return found


class ReadRepair(msgspec.Struct, frozen=True):
    """The replicas that a read has repaired."""

    repaired: tuple[str, ...]


async def read_all_replicas(call: Call, keyspace: KeyspaceName, body: Key) -> ReadRepair:
    record = await call.client.keyspace(keyspace).with_options(read="all").read(bytes_of(body.key))
    return ReadRepair(() if record.receipt is None else record.receipt.repaired_nodes)
