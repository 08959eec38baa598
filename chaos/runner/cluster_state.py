"""Cluster state as nodes report it: the leaders, and whether all replicas are equal."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from typing import Any, Final

from chaos.checkers.verdict import Answer, Checked, Verdict
from chaos.workloads.workload import LEADER, LEADERLESS
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import KvError, Unavailable
from kvstore.core.ids import NodeId, ReplicaSetId

CONVERGENCE_TIMEOUT_S: Final = 90.0
"""Seconds after healing within which all replicas must be equal."""
STATUS_TIMEOUT_S: Final = 30.0
POLL_INTERVAL_S: Final = 0.25


async def leaders(client: AsyncClient, keyspace: str) -> Mapping[ReplicaSetId, NodeId]:
    """Return the leader of each partition of a keyspace. If two nodes claim to lead, the one with the later term
    counts.
    """
    found: dict[ReplicaSetId, tuple[int, NodeId]] = {}
    try:
        documents = (await client.status()).nodes
    except Unavailable:
        return {}
    for node, entry in _replica_entries(documents, keyspace):
        if entry["role"] == "leader":
            replica_set_id = ReplicaSetId(entry["group"])
            found[replica_set_id] = max(found.get(replica_set_id, (-1, node)), (int(entry["term"]), node))
    return {replica_set_id: node for replica_set_id, (_, node) in found.items()}


async def terms(client: AsyncClient) -> dict[int, int]:
    """Return the term of each Raft group."""
    found: dict[int, int] = {}
    for node in (await client.status(timeout=STATUS_TIMEOUT_S)).nodes:
        for replica in node.get("groups", ()):
            replica_set_id = replica.get("raft_group") or replica["group"]
            found[replica_set_id] = max(found.get(replica_set_id, 0), replica["term"])
    return found


async def elections_since(client: AsyncClient, before: Mapping[int, int]) -> int:
    """Return by how much the terms have risen since an earlier call of `terms`."""
    return sum(term - before.get(replica_set_id, term) for replica_set_id, term in (await terms(client)).items())


async def wait_converged(
    client: AsyncClient, keyspace: str, mode: str, now: Callable[[], float], within_s: float = CONVERGENCE_TIMEOUT_S
) -> Verdict:
    """Wait until all replicas have every write; report what is missing if it takes too long."""
    until = now() + within_s
    while True:
        try:
            status = (await client.status()).nodes
            missing = [each async for each in _missing(client, status, keyspace, mode)]
        except KvError as error:
            missing = [f"{type(error).__name__}: {error}"]
        if not missing:
            return Verdict(Answer.VALID, checked=Checked(len(list(_replica_entries(status, keyspace))), "replica"))
        if now() > until:
            return Verdict(Answer.INVALID, tuple(f"after {within_s:.0f} s: {each}" for each in missing))
        await asyncio.sleep(POLL_INTERVAL_S)


async def is_healthy(client: AsyncClient, keyspace: str) -> bool:
    """Return whether every node is healthy and every replica a voter, even while clients write."""
    try:
        return not any(_problems((await client.status()).nodes, keyspace))
    except KvError:
        return False


def _problems(status: tuple[dict[str, Any], ...], keyspace: str) -> Iterator[str]:
    for document in status:
        if not document.get("healthy"):
            yield f"{document['node']} is not healthy: {'; '.join(document.get('problems', ['no reason given']))}"
    for node, entry in _replica_entries(status, keyspace):
        if entry["standing"] != "voter":
            yield f"partition {entry['partition']} on {node} is {entry['standing']}"


async def _missing(
    client: AsyncClient, status: tuple[dict[str, Any], ...], keyspace: str, mode: str
) -> AsyncIterator[str]:
    """Yield what replicas are still missing."""
    for problem in _problems(status, keyspace):
        yield problem
    for node, entry in _replica_entries(status, keyspace):
        where = f"partition {entry['partition']} on {node}"
        for other, writes in (entry["lag"] | entry["hints"]).items():
            if writes:
                yield f"{where} has {writes} writes that {other} lacks"
    if mode == LEADERLESS:
        for pair in await client.repair(keyspace, check=True):
            if not pair.equal:
                yield str(pair)
    if mode == LEADER:
        applied: dict[int, set[int]] = {}
        for _, entry in _replica_entries(status, keyspace):
            applied.setdefault(entry["partition"], set()).add(entry["applied"])
        for partition, indexes in applied.items():
            if len(indexes) > 1:
                yield f"partition {partition} is applied up to {sorted(indexes)}"


def _replica_entries(documents: tuple[dict[str, Any], ...], keyspace: str) -> Iterator[tuple[NodeId, dict[str, Any]]]:
    """Yield each replica of a keyspace, with its node, that the status documents contain."""
    for document in documents:
        for entry in document.get("groups", ()):
            if entry["keyspace"] == keyspace:
                yield NodeId(document["node"]), entry
