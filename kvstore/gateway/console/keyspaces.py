"""For the web console: the keyspaces that a user has rights in, with their sizes, and counts of readable keys."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from operator import attrgetter
from typing import Final

import msgspec

from kvstore.access.rights import KeyRange, Right
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import UnknownKeyspace
from kvstore.core.staged_names import is_hidden
from kvstore.core.text_format import quoted
from kvstore.data_model.size_reports import KeyspaceBytes, combine_sizes
from kvstore.gateway.console.key_counter import KeyCount, KeyCounter, Subject, keeps_siblings
from kvstore.partitioning.keyspace_table import NO_KEYSPACES
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.server.access.caller import Caller
from kvstore.server.admin.api import AdminApi
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import admin_pb2 as pb

PAGE_KEYSPACES: Final = 12
SEARCHED_FOR_CONFLICTS_MAX: Final = 12
"""Keyspaces that are searched for conflicts besides the listed ones."""
SIZES_MS_MAX: Final = 500
"""The time for which the list waits for the sizes at a node."""


class KeyspaceRow(msgspec.Struct, frozen=True, kw_only=True):
    """A keyspace as one user sees it."""

    name: str
    mode: str
    replicas: int
    partitions: int
    hash_tags: bool
    conflicts: str
    """How concurrent writes are handled; empty in leader mode."""
    keeps_siblings: bool
    value_bytes_max: int
    ttl_ms: int
    quota_bytes: int
    is_available: bool
    readable: list[tuple[str, str]]
    writable: list[tuple[str, str]]
    """Ranges of keys, in hexadecimal digits. An empty end means no end."""
    count: KeyCount | None
    size: KeyspaceBytes | None
    """That of all its keys. None if the keyspace is listed only for its conflicts."""


class KeyspaceList(msgspec.Struct, frozen=True):
    """One page of keyspaces, sorted by name."""

    keyspaces: list[KeyspaceRow]
    total: int
    page_size: int
    conflicts: list[KeyspaceRow]
    """Keyspaces in which keys wait for a decision, also those of other pages."""


class KeyspaceSource:
    """Describes keyspaces from the metadata of this node, so it needs no majority."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self.counter = KeyCounter(runtime)
        self._table = NO_KEYSPACES
        self._sorted = list[Keyspace]()

    async def page(self, caller: Caller, client: AsyncClient, search: str, offset: int) -> KeyspaceList:
        """Return a page of the keyspaces whose name contains `search`, in any case."""
        visible = self._visible(caller)
        search = search.lower()
        matching = [each for each in visible if search in each.name.lower()] if search else visible
        listed = matching[offset : offset + PAGE_KEYSPACES]
        with_siblings = (each for each in self._table.with_own_replicas if keeps_siblings(each))
        searched = islice((each for each in with_siblings if caller.sees(each.name)), SEARCHED_FOR_CONFLICTS_MAX)
        sizes = await self._sizes(caller, listed)
        rows = await self._rows(caller, client, {each.id: each for each in (*listed, *searched)}.values(), sizes)
        conflicts = [row for row in rows if row.count is not None and row.count.conflicts]
        return KeyspaceList(rows[: len(listed)], len(matching), PAGE_KEYSPACES, conflicts)

    async def describe(self, caller: Caller, client: AsyncClient, name: str) -> KeyspaceRow:
        """Raises UnknownKeyspace, also for a keyspace in which the caller has no right."""
        keyspace = self._runtime.node.replicas.metadata.keyspaces.get(name)
        if keyspace is None or not caller.sees(name):
            raise UnknownKeyspace(f"there is no keyspace {quoted(name)} that you have rights in", keyspace=name)
        return (await self._rows(caller, client, [keyspace], await self._sizes(caller, [keyspace])))[0]

    async def _sizes(self, caller: Caller, keyspaces: Sequence[Keyspace]) -> dict[int, KeyspaceBytes]:
        if not keyspaces:
            return {}
        request = pb.StatusRequest(whole_cluster=True, sizes_of=[each.name for each in keyspaces])
        reply = await AdminApi(self._runtime, caller).status(request, SIZES_MS_MAX)
        return combine_sizes(reply.nodes_json, {each.id: len(each.partitions) for each in keyspaces})

    def _visible(self, caller: Caller) -> Sequence[Keyspace]:
        table = self._runtime.node.replicas.metadata.keyspaces
        if table is not self._table:
            self._table = table
            self._sorted = sorted((each for each in table if not is_hidden(each.name)), key=attrgetter("settings.name"))
        return self._sorted if caller.sees_all else [each for name in caller.keyspaces if (each := table.get(name))]

    async def _rows(
        self, caller: Caller, client: AsyncClient, keyspaces: Iterable[Keyspace], sizes: Mapping[int, KeyspaceBytes]
    ) -> list[KeyspaceRow]:
        rights = caller.rights
        found = [
            (each, Subject(each.id, rights.ranges(Right.READ, each.name)), self._runtime.node.readiness.can_serve(each))
            for each in keyspaces
        ]
        await self.counter.request((subject for _, subject, is_served in found if is_served and subject.ranges), client)
        return [
            KeyspaceRow(
                name=keyspace.name,
                mode=(settings := keyspace.settings).mode,
                replicas=settings.replicas,
                partitions=len(keyspace.partitions),
                hash_tags=settings.hash_tags,
                conflicts="" if settings.mode == "leader" else settings.conflicts,
                keeps_siblings=keeps_siblings(keyspace),
                value_bytes_max=settings.value_bytes_max,
                ttl_ms=settings.ttl_ms,
                quota_bytes=settings.quota_bytes,
                is_available=is_served,
                readable=_in_hex(subject.ranges),
                writable=_in_hex(rights.ranges(Right.WRITE, keyspace.name)),
                count=self.counter.count_of(subject),
                size=sizes.get(keyspace.id),
            )
            for keyspace, subject, is_served in found
        ]


def _in_hex(ranges: Iterable[KeyRange]) -> list[tuple[str, str]]:
    return [(start.hex(), end.hex()) for start, end in ranges]
