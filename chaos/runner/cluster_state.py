"""Cluster state as nodes report it: the leaders, and whether all replicas are equal."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from typing import Any, Final

from chaos.checkers.verdict import Answer, Checked, Verdict
from chaos.workloads.workload import LEADER, LEADERLESS
from kvstore.client.aio.client import AsyncClient
from kvstore.core.errors import KvError, Unavailable
from kvstore.core.ids import GroupId, NodeId

CONVERGENCE_TIMEOUT_S: Final = 90.0
"""Seconds after healing within which all replicas must be equal."""
STATUS_TIMEOUT_S: Final = 30.0
POLL_INTERVAL_S: Final = 0.25


async def leaders(client: AsyncClient, keyspace: str) -> Mapping[GroupId, NodeId]:
    """Return the leader of each partition of a keyspace. If two nodes claim to lead, the one with the later term
    counts.
    """
    found: dict[GroupId, tuple[int, NodeId]] = {}
    try:
        documents = (await client.status()).nodes
    except Unavailable:
        return {}
    for node, group in _groups(documents, keyspace):
        if group["role"] == "leader":
            number = GroupId(group["group"])
            found[number] = max(found.get(number, (-1, node)), (int(group["term"]), node))
    return {number: node for number, (_, node) in found.items()}


async def terms(client: AsyncClient) -> dict[int, int]:
    """Return the term of each Raft group."""
    found: dict[int, int] = {}
    for node in (await client.status(timeout=STATUS_TIMEOUT_S)).nodes:
        for replica in node.get("groups", ()):
            group = replica.get("raft_group") or replica["group"]
            found[group] = max(found.get(group, 0), replica["term"])
    return found


async def elections_since(client: AsyncClient, before: Mapping[int, int]) -> int:
    """Return by how much the terms have risen since an earlier call of `terms`."""
    return sum(term - before.get(group, term) for group, term in (await terms(client)).items())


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
            return Verdict(Answer.VALID, checked=Checked(len(list(_groups(status, keyspace))), "replica"))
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
    for node, group in _groups(status, keyspace):
        if group["standing"] != "voter":
            yield f"partition {group['partition']} on {node} is {group['standing']}"


async def _missing(
    client: AsyncClient, status: tuple[dict[str, Any], ...], keyspace: str, mode: str
) -> AsyncIterator[str]:
    """Yield what replicas are still missing."""
    for problem in _problems(status, keyspace):
        yield problem
    for node, group in _groups(status, keyspace):
        where = f"partition {group['partition']} on {node}"
        for other, writes in (group["lag"] | group["hints"]).items():
            if writes:
                yield f"{where} has {writes} writes that {other} lacks"
    if mode == LEADERLESS:
        for pair in await client.repair(keyspace, check=True):
            if not pair.equal:
                yield str(pair)
    if mode == LEADER:
        applied: dict[int, set[int]] = {}
        for _, group in _groups(status, keyspace):
            applied.setdefault(group["partition"], set()).add(group["applied"])
        for partition, indexes in applied.items():
            if len(indexes) > 1:
                yield f"partition {partition} is applied up to {sorted(indexes)}"


def _groups(documents: tuple[dict[str, Any], ...], keyspace: str) -> Iterator[tuple[NodeId, dict[str, Any]]]:
    """Yield each replica of a keyspace, with its node, that the status documents contain."""
    for document in documents:
        for group in document.get("groups", ()):
            if group["keyspace"] == keyspace:
                yield NodeId(document["node"]), group
