"""Lists the entries of an index that the replicas of a keyspace without a leader derive from their documents.

It asks all partitions, as a scan does, and with the same read level. `indexing/entry_pages.py` describes the pages.
"""

from asyncio import sleep
from functools import partial
from typing import Final, NamedTuple

import msgspec

from kvstore.client.routes.routing import Route
from kvstore.client.rpc.read_requests import ScanPageCall
from kvstore.client.rpc.scan import ScanCursor, on_latest_route
from kvstore.core.errors import MalformedFrame, NotReady
from kvstore.core.format_levels import DERIVED_INDEXES
from kvstore.core.ids import PartitionId
from kvstore.core.ranges import page_limit
from kvstore.indexing.entry_pages import BUILDING, UNLISTED, EntryRange
from kvstore.v1 import kv_pb2 as pb

BUILD_PAUSE_S: Final = 0.002
"""The time between the requests to a replica that builds an index, in which it serves others or reads its disk."""
_PAIRS: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]])


class Entries(NamedTuple):
    listed: list[tuple[bytes, bytes]]
    """Entries in their order, each with the key of its document."""
    unlisted: set[bytes]
    """The keys of documents that may have any entry."""


class _EntryPageCall(ScanPageCall):
    """The future gets pairs of an entry and a stored key, and the entry up to which they are complete."""

    __slots__ = ()

    def settle(self, reply: pb.Reply) -> None:
        try:
            pairs = _PAIRS.decode(reply.page.rows)
        except msgspec.DecodeError as error:
            raise MalformedFrame(f"invalid page of an index: {error}") from error
        if self.futures and not self.futures[0].done():
            self.futures[0].set_result((pairs, reply.page.resume))


class EntryScan(ScanCursor):
    """Its range has the documents, and its limit is that of the entries."""

    async def entries(self, wanted: EntryRange, built_by: float) -> Entries:
        """Return the first entries. Raises the errors of a scan, and NotReady if the index is not built in time."""
        work = partial(self._from_partitions, wanted, built_by)
        return await on_latest_route(self._find_route, self._deadline, work)

    async def _from_partitions(self, wanted: EntryRange, built_by: float, route: Route) -> Entries:
        DERIVED_INDEXES.require(self._runtime.cluster_map.level)
        self.route = route
        self._mode = self._read_mode(route)
        self._partitions_in_range = route.partition_ids_in(self._range.start, self._range.end)

        found = Entries([], set())
        starts = dict.fromkeys(self._partitions_in_range, wanted.start)
        pages = 0

        while starts:
            limit = page_limit(self._range.limit, len(self._partitions_in_range), pages)
            calls = [self._call(each, EntryRange(wanted.index, at, wanted.end), limit) for each, at in starts.items()]
            is_building = False
            for partition_id, (pairs, upto) in zip(list(starts), await self._send_all(calls), strict=True):
                if upto == BUILDING:
                    is_building = True
                    continue
                self._add(found, pairs)  # type: ignore[arg-type]  # these pages have keys in place of rows
                if upto:
                    starts[partition_id] = upto
                else:
                    del starts[partition_id]

            # A partition has no more to add if it has passed the last entry within the limit.
            found.listed.sort()
            del found.listed[self._range.limit :]
            last = found.listed[-1][0] if len(found.listed) == self._range.limit else None
            starts = {each: at for each, at in starts.items() if last is None or at <= last}

            if is_building:
                await self._wait_for_build(wanted, built_by)
            else:
                pages += 1
        return found

    def _call(self, partition_id: PartitionId, wanted: EntryRange, limit: int) -> ScanPageCall:
        page = pb.Page(start=self._range.start, end=self._range.end, limit=limit, index=wanted.encode())
        page.level = self._mode.level  # type: ignore[assignment]  # the number of an enum; the stub expects the enum
        page.read_quorum = self._mode.quorum
        return _EntryPageCall(self.route, partition_id, self._page_deadline(), page, self._mode)

    def _add(self, found: Entries, pairs: list[tuple[bytes, bytes]]) -> None:
        for entry, stored in pairs:
            key = stored.removeprefix(self._range.start)
            if entry == UNLISTED:
                found.unlisted.add(key)
            else:
                found.listed.append((entry, key))

    async def _wait_for_build(self, wanted: EntryRange, built_by: float) -> None:
        if self._runtime.clock() >= built_by:
            raise NotReady(
                f"a replica is still building the index of {wanted.index.field!r}, as it does after a start: call "
                "again, which continues there, or use a longer timeout"
            )
        await sleep(BUILD_PAUSE_S)
