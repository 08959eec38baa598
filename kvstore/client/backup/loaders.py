"""Loaders: each writes the rows of one restored partition, in the way that its mode requires."""

from itertools import accumulate
from typing import Final

import msgspec

from kvstore.client.arguments.options import Acks
from kvstore.client.arguments.times import is_far_ahead
from kvstore.client.backup.calls import GRACE_S, Calls
from kvstore.client.backup.manifest import Manifest
from kvstore.client.backup.pages import Row
from kvstore.client.backup.replay import expiry_of
from kvstore.client.routes.request_modes import WriteMode
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.bulk import Bulk, WriteColumns
from kvstore.client.values.records import WRITE_ACKS
from kvstore.clocks import encoding
from kvstore.clocks.causality import Versions
from kvstore.core.claims import mark_of
from kvstore.core.errors import BackupError, KvError, PreconditionFailed, Unavailable
from kvstore.core.ids import PartitionId
from kvstore.core.limits import REQUEST_BYTES_MAX, VALUE_BYTES_MAX
from kvstore.data_model.commands import Condition, Kind
from kvstore.partitioning.keyspaces import majority_of
from kvstore.v1 import admin_pb2 as pb


class Loader:
    """Writes rows in leader mode as puts, to any partitions. They get new timestamps, and keep their expiry."""

    is_in_service = False
    """Whether clients can write to the keyspace. A row then replaces no value of theirs."""

    def __init__(
        self, calls: Calls, route: Route, partition_id: PartitionId, wall_offset_ms: float, source: Manifest
    ) -> None:
        self._calls = calls
        self._route = route
        self._partition_id = partition_id
        self._wall_offset_ms = wall_offset_ms
        has_log_dates = source.was_time_ahead or is_far_ahead(source.instant)  # the backups of 1.0 do not say it
        self._mode = WriteMode(WRITE_ACKS[Acks.MAJORITY], has_log_dates=has_log_dates)

    async def write(self, rows: list[Row]) -> int:
        """Write rows. Return their number, without those that have expired."""
        runtime = self._calls.runtime
        wall = int(self._wall_offset_ms + 1000 * runtime.clock())
        rows = [row for row in rows if len(row) == 3 or not 0 < expiry_of(row) <= wall]

        # A plain put would give a permanent key the default ttl of a keyspace that is in service.
        condition = int(Condition.ABSENT) if self.is_in_service else 0
        fields = {}
        for at, row in enumerate(rows):
            if (expires := expiry_of(row)) or self.is_in_service:
                fields[at] = (int(Kind.PUT_UNTIL), condition, 0, b"", expires)

        columns = WriteColumns([row[0] for row in rows], [row[2] for row in rows], fields, {})
        bulk = Bulk(runtime, self._route, runtime.clock() + self._calls.patience_s)
        # A hidden keyspace gets its claims afterwards.
        mode = self._mode._replace(layer_mark=mark_of(b"")) if self.is_in_service else self._mode
        for outcome in await bulk.write(columns, mode) if rows else ():
            if isinstance(outcome, KvError) and not isinstance(outcome, PreconditionFailed):
                raise outcome
        return len(rows)

    async def finish(self) -> None:
        """Wait until readers find all rows."""


class LeaderlessLoader(Loader):
    """Sends the records to all replicas. Those that are down get them by repair."""

    async def write(self, rows: list[Row]) -> int:
        replicas = self._calls.replicas_of(self._partition_id)
        call = pb.RestorePageRequest(group=self._partition_id, rows=msgspec.msgpack.encode(rows))
        write_quorum = min(self._route.info.write_quorum, len(replicas))  # a recovery may have left too few nodes
        await self._calls.at_each(call, replicas, max(majority_of(len(replicas)), write_quorum))
        return len(rows)


class MultileaderLoader(Loader):
    """Sends all records to the same leader: a retry at another one would write them twice.

    Raises Unavailable if that leader is lost, or its replica has moved.
    """

    _node = ""
    _position = b""

    async def write(self, rows: list[Row]) -> int:
        if not self._node:
            leaders = sorted(await self._leaders())
            self._node = leaders[self._partition_id % len(leaders)]
        call = pb.RestorePageRequest(group=self._partition_id, rows=msgspec.msgpack.encode(rows), after=self._position)
        runtime = self._calls.runtime
        deadline = runtime.clock() + self._calls.patience_s
        while True:
            try:
                self._position = (await self._calls.at_any(call, [self._node], GRACE_S)).position
                return len(rows)
            except Unavailable:
                if runtime.clock() >= deadline or self._node not in self._calls.replicas_of(self._partition_id):
                    raise

    async def _leaders(self) -> list[str]:
        """Return the leaders that are up."""
        call = pb.BackupMarkRequest(group=self._partition_id)
        replicas = self._calls.replicas_of(self._partition_id)
        return list(await self._calls.at_each(call, replicas, min(self._route.info.write_quorum, len(replicas))))

    async def finish(self) -> None:
        if self._node:
            leaders = await self._leaders()
            call = pb.BackupPageRequest(group=self._partition_id, end=b"\0", after=self._position)
            await self._calls.at_each(call, leaders, len(leaders))


LOADERS: Final = {"leader": Loader, "leaderless": LeaderlessLoader, "multileader": MultileaderLoader}


def in_requests(rows: list[Row], keyspace: str, warnings: list[str], *, drop_siblings: bool) -> list[list[Row]]:
    """Split records with siblings into parts that fit into a request.

    Raises BackupError for a larger record, unless `drop_siblings` lets only its newest siblings remain.
    """
    if sum([len(row[1]) for row in rows]) <= VALUE_BYTES_MAX // 2:
        return [rows]
    parts: list[list[Row]] = [[]]
    size = 0
    for key, record in rows:
        if len(record) > REQUEST_BYTES_MAX:
            problem = f"{keyspace}: the siblings of {key!r} exceed 16 MiB together"
            if not drop_siblings:
                raise BackupError(
                    f"{problem}, which a restore cannot write: resolve that key and take another backup, or keep only "
                    "the newest with drop_siblings (--drop-siblings)"
                )
            record = _newest_that_fit(record)
            warnings.append(f"{problem}, so only the newest were restored")
        if size + len(key) + len(record) > VALUE_BYTES_MAX // 2:
            parts = [*parts, []]
            size = 0
        parts[-1].append((key, record))
        size += len(key) + len(record)
    return parts


def _newest_that_fit(record: bytes) -> bytes:
    versions = encoding.decode(record)
    newest = sorted(versions.siblings, key=lambda each: each.timestamp, reverse=True)
    sizes = accumulate(len(each.value or b"") for each in newest)
    kept = newest[: max(1, sum(size <= VALUE_BYTES_MAX for size in sizes))]
    return encoding.encode(Versions(versions.context, tuple(each for each in versions.siblings if each in kept)))
