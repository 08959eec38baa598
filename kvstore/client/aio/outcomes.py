"""Outcomes: looks up whether a write has taken effect, in the partition of its key or in all partitions of a
keyspace."""

from asyncio import Future, as_completed
from typing import Any

from kvstore.client.records import Outcome, Verdict, Written
from kvstore.client.rpc.read_requests import OutcomeCall
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.commands import Result, Status
from kvstore.core.errors import (
    InvalidRequest,
    KvError,
)
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import GroupId, OperationId
from kvstore.core.versions import CausalVersion, Version
from kvstore.placement.hashing import key_hash

OperationReference = OperationId | Written | KvError | str
"""Anything that identifies an operation: its id or the text of it, the result of `write`, or the error of a write."""


def operation_of(named: OperationReference) -> tuple[OperationId, bytes | None]:
    """Return the operation id, and the stored key if it is known. Raises InvalidRequest."""
    if isinstance(named, KvError):
        operation = named.facts.get("operation")
        if not isinstance(operation, str):
            raise InvalidRequest("this error has no operation id: only errors of writes have one")
        return operation_of(operation)[0], named.key
    if isinstance(named, Written):
        return named.operation, None
    if isinstance(named, OperationId):
        return named, None
    try:
        return OperationId.parse(named), None
    except (ValueError, TypeError):
        raise InvalidRequest(f"{named!r} is not an operation id") from None


async def find_outcome(
    runtime: ClientRuntime, route: Route, named: OperationReference, key: bytes | None, deadline: float
) -> Outcome:
    """Return the outcome of an operation, from the partition of its key or from all partitions. Raises the errors of
    reads.

    In a leaderless keyspace all replicas are queried, because a write may not have reached each of them.
    """
    operation, known_key = operation_of(named)
    stored = key or known_key
    groups = route.groups if stored is None else (route.group_of(stored),)
    if isinstance(named, Written):
        groups = (GroupId(named.receipt.group),)
    # a transaction: its coordinating group, perhaps of another keyspace
    if isinstance(named, KvError) and "group" in named.facts:
        groups = (named.facts["group"],)
    targets = [(group, node) for group in groups for node in _nodes_to_query(runtime, route, group)]
    queries: list[Future[Any]] = []
    for group, node in targets:
        query = OutcomeCall(route, group, deadline, operation, node)
        queries.append(query.create_future(runtime.loop))
        runtime.dispatcher.enqueue(query)
    answers = await _wait_for_first_result(queries)
    for (group, _), answer in zip(targets, answers, strict=True):
        if answer is not None and not isinstance(answer, BaseException):
            return _to_outcome(route, group, stored, answer)
    for (_, node), answer in zip(targets, answers, strict=True):
        if isinstance(answer, KvError) and node:
            raise type(answer)(f"no other node has seen it, but {node} may have: {answer}", **answer.facts) from answer
        if isinstance(answer, BaseException):
            raise answer  # the node that did not respond may know the outcome
    return Outcome(Verdict.NOT_SEEN)


def _nodes_to_query(runtime: ClientRuntime, route: Route, group: GroupId) -> tuple[str, ...]:
    """Return the nodes to query; "" means any suitable node."""
    return runtime.cluster_map.replicas_of(group) if route.is_leaderless else ("",)


async def _wait_for_first_result(queries: "list[Future[Any]]") -> list[Any]:
    """Return results and errors. Pending queries are cancelled after the first one that finds the operation."""
    try:
        for first in as_completed(queries):
            try:
                if await first is not None:
                    break
            except KvError:
                continue  # errors are handled by the caller
    finally:
        for future in queries:
            future.cancel()
    return [None if future.cancelled() else future.exception() or future.result() for future in queries]


def _to_outcome(route: Route, group: GroupId, key: bytes | None, result: Result) -> Outcome:
    """Convert a result. In leaderless keyspaces the version is only known if the node still has its context, and the
    key is given.
    """
    if result.status != Status.WRITTEN:
        return Outcome(Verdict.REFUSED)
    if not route.is_leaderless:
        return Outcome(Verdict.WRITTEN, Version(route.timeline, group, Stamp(result.stamp)))
    if key is None or not result.context:
        return Outcome(Verdict.WRITTEN)
    version = CausalVersion(route.timeline, group, Stamp(result.stamp), key_hash(key), result.context)
    return Outcome(Verdict.WRITTEN, version)
