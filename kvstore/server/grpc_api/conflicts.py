"""Lists and counts the values that a keyspace lost in conflicts, from the conflict ledgers of all nodes.

Most values are in several ledgers; each is reported once.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from kvstore.core.causality import Sibling
from kvstore.core.dropped_values import Reason
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import GroupId, NodeId, OperationId
from kvstore.node.conflict_ledger import LedgerEntry, LedgerPage
from kvstore.node.requests import AdminResult, ConflictsRequest
from kvstore.placement.keyspaces import Keyspace
from kvstore.placement.ring import Ring
from kvstore.server.grpc_api.node_handle import NodeHandle, now
from kvstore.v1 import admin_pb2 as pb

PAGE_MS_MAX = 2_000
"""Milliseconds for a node to answer with one page. Nodes that are down are not waited for."""
_PAGES = msgspec.msgpack.Decoder(LedgerPage)


class NodeLedgerEntry(NamedTuple):
    """A lost value and the node whose ledger has it."""

    node: NodeId
    noted: LedgerEntry


async def list_conflicts(
    handle: NodeHandle, ring: Ring, request: pb.ListConflictsRequest, deadline_ms: int
) -> pb.ListConflictsReply:
    """List lost values, newest first. Raises UnknownKeyspace, or InvalidRequest for a malformed operation id."""
    keyspace = ring.keyspace(request.keyspace)
    operation = _parse_operation(request.operation) if request.operation else None
    names = sorted(ring.nodes)
    pages = await asyncio.gather(
        *(
            _fetch_page(
                handle,
                ConflictsRequest(name, _groups(keyspace), request.prefix, request.before, request.limit, operation),
                deadline_ms,
            )
            for name in names
        )
    )
    found = {name: page for name, page in zip(names, pages, strict=True) if page is not None}
    values, upto = merge_pages(found, request.limit)
    return pb.ListConflictsReply(
        values=[_encode_value(keyspace, value) for value in values],
        upto=upto,
        silent=[name for name in names if name not in found],
    )


def merge_pages(pages: Mapping[NodeId, LedgerPage], limit: int) -> tuple[list[NodeLedgerEntry], int]:
    """Merge pages. Return about `limit` values (0: all) and the stamp at which to continue (0: there are no more).

    The newest value comes first, and each is included once. The result ends where the shortest page ends. Values with
    the same stamp, which may come from different nodes, are never split between two pages.
    """
    upto = max((page.upto for page in pages.values()), default=0)
    named = [
        NodeLedgerEntry(name, entry) for name, page in pages.items() for entry in page.noted if entry.stamp >= upto
    ]
    named.sort(key=lambda value: (-value.noted.stamp, value.noted.lost.reason.is_refusal, value.node))
    found: dict[OperationId, NodeLedgerEntry] = {}
    last = 0
    for value in named:
        if limit and len(found) >= limit and value.noted.stamp < last:
            return list(found.values()), last
        found.setdefault(value.noted.lost.id, value)
        last = value.noted.stamp
    return list(found.values()), upto


async def count_conflicts(
    handle: NodeHandle, ring: Ring, request: pb.CountConflictsRequest, deadline_ms: int
) -> pb.CountConflictsReply:
    """Count lost values by reason, each once. Raises UnknownKeyspace."""
    groups = _groups(ring.keyspace(request.keyspace))
    ends_at = now() + deadline_ms / 1000
    reasons: dict[OperationId, Reason] = {}

    async def is_read(name: str) -> bool:
        before = 0
        while True:
            page_request = ConflictsRequest(name, groups, request.prefix, before, brief=True)
            page = await _fetch_page(handle, page_request, int((ends_at - now()) * 1000))
            if page is None:
                return False
            for entry in page.noted:
                if not entry.lost.reason.is_refusal or entry.lost.id not in reasons:
                    reasons[entry.lost.id] = entry.lost.reason
            before = page.upto
            if not before:
                return True

    names = sorted(ring.nodes)
    read = await asyncio.gather(*map(is_read, names))
    silent = [name for name, done in zip(names, read, strict=True) if not done]
    return pb.CountConflictsReply(reasons=Counter(map(str, reasons.values())), silent=silent)


async def _fetch_page(handle: NodeHandle, request: ConflictsRequest, left_ms: int) -> LedgerPage | None:
    """Return a page of a node's ledger, or None if the node did not answer."""
    answer = await handle.request(request, max(1, min(PAGE_MS_MAX, left_ms)))
    return _PAGES.decode(answer.json) if isinstance(answer, AdminResult) else None


def _groups(keyspace: Keyspace) -> list[int]:
    return [partition.group for partition in keyspace.partitions]


def _parse_operation(text: str) -> OperationId:
    try:
        return OperationId.parse(text)
    except ValueError as error:
        raise InvalidRequest(str(error)) from error


def _encode_value(keyspace: Keyspace, value: NodeLedgerEntry) -> pb.LostValue:
    entry, lost = value.noted, value.noted.lost
    return pb.LostValue(
        operation=str(lost.id),
        key=lost.key,
        reason=lost.reason,
        partition=_groups(keyspace).index(GroupId(entry.group)),
        node=value.node,
        noted=entry.stamp,
        loser=_encode_version(lost.loser),
        winner=_encode_version(lost.winner) if lost.winner is not None else None,
    )


def _encode_version(sibling: Sibling) -> pb.LostVersion:
    return pb.LostVersion(value=sibling.value, stamp=sibling.stamp, expires_ms=sibling.expires)
