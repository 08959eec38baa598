"""A keyspace of the caller's client, with what `kv.proto` promises beyond the methods for Python programs."""

from collections.abc import AsyncGenerator
from dataclasses import dataclass

from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.options import Options
from kvstore.client.routes.request_modes import ReadMode, WriteMode
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.bulk import Bulk, BulkWrite, Ended, WriteColumns
from kvstore.client.rpc.read_requests import find_result
from kvstore.client.rpc.scan import Range, history_pages
from kvstore.client.values import codecs
from kvstore.client.values.records import KeyspaceInfo, Receipt, Record
from kvstore.clocks.causality import Versions
from kvstore.core.ids import OperationId, TimelineId
from kvstore.data_model.commands import StoredResult
from kvstore.gateway.grpc_services.call import Call
from kvstore.node.metadata.state import DEFAULT_KEYSPACE

_DEFAULT_READS = ReadMode()
_DEFAULT_WRITES = WriteMode()


@dataclass(frozen=True, slots=True)
class _RequestedModes(Options):
    """Passes the levels of a request to the node unchanged. `Options` refuses combinations that `kv.proto` allows."""

    reads: ReadMode = _DEFAULT_READS
    writes: WriteMode = _DEFAULT_WRITES

    def read_mode(self, keyspace: KeyspaceInfo, timeline: TimelineId) -> ReadMode:
        return self.reads._replace(precedes_write=True) if self.precedes_write else self.reads

    def write_mode(self, keyspace: KeyspaceInfo) -> WriteMode:
        return self.writes


class CallSpace(AsyncSpace[bytes]):
    """The keyspace of one call."""

    def __init__(
        self, call: Call, keyspace: str, *, reads: ReadMode = _DEFAULT_READS, writes: WriteMode = _DEFAULT_WRITES
    ) -> None:
        runtime = view_of(call.clients.failing_fast(call.caller)).runtime
        options = _RequestedModes(timeout_s=call.client_timeout_s, reads=reads, writes=writes)
        super().__init__(KeyspaceView(runtime, keyspace or DEFAULT_KEYSPACE, b"", codecs.raw, options))
        self._modes = options

    async def scan_pages(self, keys: Range, *, siblings_only: bool) -> AsyncGenerator[list[Record[bytes]]]:
        """Like `scan_records`, but the records may lack their values."""
        begin = self._view.search_siblings if siblings_only else self._view.open_scan
        scan = begin(keys, self._view.options)
        try:
            while rows := await scan.chunk():
                yield [self._view.record(scan.route, *row) for row in rows]
        finally:
            scan.close()

    async def history_pages(self, key: bytes, limit: int) -> AsyncGenerator[list[Record[bytes]]]:
        """Like `history`, with one page in memory."""
        route = await self._view.route(self._view.deadline(None))
        pages = history_pages(self._runtime, route, self._modes.reads, key, limit, lambda: self._view.deadline(None))
        async for page in pages:
            yield [self._view.old_record(route, key, each) for each in page if not self._view.hides(each.value)]

    async def write_all(self, writes: list[BulkWrite], *, atomic: bool, replace: bool = False) -> list[Ended]:
        """Like a batch, but a key may occur several times, and each write has its own result."""
        deadline = self._view.deadline(None)
        route = await self._view.route(deadline)
        if replace:
            contexts = await self._view.contexts_to_replace(route, [write.key for write in writes], deadline)
            writes = [write._replace(context=contexts.get(write.key, b"")) for write in writes]
        bulk = Bulk(self._runtime, route, deadline)
        return await bulk.write(WriteColumns.of(writes), self._modes.writes, atomic=atomic)

    async def read_before_write(self, key: bytes) -> tuple[Route, Versions, Receipt]:
        """Read the siblings of a key, including its tombstones."""
        view = self._view
        route, known, receipt = await view.read_before_write(view.stored_key(key), view.deadline(None), view.options)
        assert isinstance(known, Versions), "a keyspace without a leader has no other rows"
        return route, known, receipt

    async def result_of(self, operation: OperationId, key: bytes, timeout_s: float) -> StoredResult | None:
        """Return the result with which a replica has executed a write; None if none has."""
        deadline = self._view.deadline(timeout_s)
        route = await self._view.route(deadline)
        found = await find_result(self._runtime.dispatcher, route, operation, [route.partition_id_of(key)], deadline)
        if found is None:
            return None
        _, result = found
        return result
