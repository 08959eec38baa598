"""Restores a salvage in the cluster that it came from: fills the partitions that have lost all their replicas.

The other partitions are newer than the salvage, and its rows would bring their deleted keys back. `losses.py` tells
the two apart. In multileader mode, a single leader may have had the only copy of some writes. So there the version
vector of the present leaders decides for each row: a write that it covers was replaced or deleted.

The rows go into the keyspaces that are in service. A key that was written since keeps its value.
"""

from asyncio import sleep, to_thread
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from functools import reduce
from typing import Final

from kvstore.client.arguments.options import Options
from kvstore.client.backup.calls import Calls
from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.claims import all_claims, set_claims, unchecked, whole_keyspace
from kvstore.client.backup.intents import records_by_partition, with_actor
from kvstore.client.backup.loaders import LOADERS, Loader, in_requests
from kvstore.client.backup.losses import Losses
from kvstore.client.backup.manifest import KeyspaceCopy, Manifest, Salvage
from kvstore.client.backup.pages import Row
from kvstore.client.backup.predecessor import begin_salvaged_groups
from kvstore.client.backup.replay import rows_at
from kvstore.client.backup.results import RestoreResult, time_of
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.admin_calls import fetch_ring
from kvstore.client.rpc.bulk import Bulk
from kvstore.client.status.status_reports import fetch_reports
from kvstore.clocks import encoding
from kvstore.clocks.causality import Context, Versions, descends, joined
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.clocks.vector_clocks import draw_node_actor
from kvstore.core.errors import KvError, Unavailable
from kvstore.core.ids import PartitionId
from kvstore.core.text_format import format_names, quoted
from kvstore.data_model.commands import StoredValue
from kvstore.data_model.typed_values import to_plain_value
from kvstore.v1 import admin_pb2 as pb

KEYS_NAMED: Final = 20
POLL_S: Final = 0.5

Present = StoredValue | Versions
"""What the cluster has of a key."""


class Refill:
    """One restore in progress. It can be repeated."""

    def __init__(
        self, calls: Calls, catalog: Catalog, manifest: Manifest, salvage: Salvage, *, drop_siblings: bool
    ) -> None:
        self._calls = calls
        self._drop_siblings = drop_siblings
        self._runtime = calls.runtime
        self._catalog = catalog
        self._manifest = manifest
        self._salvage = salvage
        self._actor = draw_node_actor(self._runtime.rng, "")
        self._warnings = list(manifest.warnings)
        self._keys = self._size_bytes = 0
        self._began = 0
        self._wall_offset_ms = 0.0
        self._differing: dict[str, tuple[int, list[bytes]]] = {}
        """By keyspace, the number of kept keys for which the salvage has another value, and the first of them."""

    @property
    def _deadline(self) -> float:
        return self._runtime.clock() + self._calls.patience_s

    async def run(self, keyspaces: Sequence[KeyspaceCopy]) -> RestoreResult:
        self._began = await self._calls.cluster_time()
        self._wall_offset_ms = wall_of(Timestamp(self._began)) - 1000 * self._runtime.clock()
        reports = await fetch_reports(self._runtime, self._deadline, whole_cluster=True)
        losses = Losses(self._salvage, self._runtime.cluster_map, reports)

        filled = []
        for keyspace in keyspaces:
            try:
                if await self._fill_keyspace(keyspace, losses):
                    filled.append(keyspace.name)
            except KvError as error:
                message = f"the restore failed in {keyspace.name}: {error}; run it again, which writes the other keys"
                raise type(error)(message, **error.facts) from error

        for name, (count, keys) in self._differing.items():
            named = ", ".join(map(quoted, keys)) + (f" and {count - len(keys):,} more" if count > len(keys) else "")
            self._warnings.append(f"{name}: these keys have other values in the cluster, and keep them: {named}")
        self._warnings.append(
            "partitions that the cluster still has were left alone. If their replicas were down or behind, they may "
            "lack the last writes: restore the keyspace under another name (--as), and compare the two"
        )
        instant = time_of(self._manifest.instant)
        warnings = tuple(dict.fromkeys(self._warnings))
        return RestoreResult(self._manifest.name, instant, tuple(filled), self._keys, self._size_bytes, warnings)

    async def _fill_keyspace(self, keyspace: KeyspaceCopy, losses: Losses) -> bool:
        """Return whether keys were written."""
        name = keyspace.name
        cluster_map = self._runtime.cluster_map
        route = cluster_map.route(name) if cluster_map.id_of(name) is not None else None
        if route is None or keyspace.id not in (route.info.id, *(each.id for each in route.ancestors)):
            self._warnings.append(f"not restored: {name}, which was dropped or replaced since; name it with --as")
            return False

        partitions = self._salvage.partitions[keyspace.id]
        lost = [number for number, each in enumerate(partitions) if losses.includes(keyspace, each)]
        if missing := [number for number in lost if partitions[number].is_missing]:
            nodes = format_names({node for number in missing for node in partitions[number].nodes})
            self._warnings.append(f"{name}: no directory had the partitions {missing}; salvage those of {nodes}, too")

        if lost:  # the salvaged documents and entries may not fit those of the other partitions
            view = whole_keyspace(self._calls, name)
            self._warnings += await set_claims(view, unchecked(await all_claims(view)))

        keys_before = self._keys
        for number in range(len(partitions)):
            if route.info.mode == "multileader":
                await self._write(route, self._never_received(route, self._rows(keyspace, number)))
            elif number in lost:
                await self._write(route, self._rows(keyspace, number))
        if lost and route.info.has_intents:
            await self._write(route, self._intents(keyspace, route, lost))

        groups = self._salvage.groups.get(keyspace.id, ())
        await begin_salvaged_groups(self._calls, route, groups, self._warnings)
        return self._keys > keys_before

    async def _rows(self, keyspace: KeyspaceCopy, number: int) -> AsyncIterator[list[Row]]:
        layers = self._catalog.layers(self._manifest, keyspace.id, number)
        chunks = rows_at(self._catalog.target, keyspace, layers, self._manifest.instant)
        while (chunk := await to_thread(next, chunks, None)) is not None:
            yield chunk[0]

    async def _intents(self, owner: KeyspaceCopy, route: Route, numbers: list[int]) -> AsyncIterator[list[Row]]:
        """Yield the rows of the transactions that were committed, but perhaps not yet on these partitions."""
        for intents in self._manifest.intents_of([owner]):
            for number in range(len(intents.partitions)):
                async for chunk in self._rows(intents, number):
                    for partition_id, rows in records_by_partition(chunk, route).items():
                        position = route.partition_ids.index(partition_id)  # a split divides each partition evenly
                        if position * len(owner.partitions) // len(route.partition_ids) in numbers:
                            yield rows

    async def _read(self, route: Route, rows: list[Row]) -> list[Present | None]:
        bulk = Bulk(self._runtime, route, self._deadline)
        mode = Options().read_mode(route.info, route.timeline)
        found = await bulk.read([row[0] for row in rows], mode) if rows else []
        return [None if isinstance(each, Versions) and not each.siblings else each for each in found]

    async def _never_received(self, route: Route, chunks: AsyncIterator[list[Row]]) -> AsyncIterator[list[Row]]:
        """Yield the multileader rows with a write that no present leader has applied."""
        vectors: dict[PartitionId, Context] = {}
        async for chunk in chunks:
            rows = []
            for row in chunk:
                partition_id = route.partition_id_of(row[0])
                if partition_id not in vectors:
                    vectors[partition_id] = await self._vector_of(partition_id)
                if not descends(vectors[partition_id], encoding.decode(row[1]).context):
                    rows.append(row)
            if rows:
                yield rows

    async def _vector_of(self, partition_id: PartitionId) -> Context:
        leaders = self._calls.replicas_of(partition_id)
        marks = await self._calls.at_each(pb.BackupMarkRequest(group=partition_id), leaders, len(leaders))
        return reduce(joined, (encoding.decode_context(each.position) for each in marks.values()))

    async def _write(self, route: Route, chunks: AsyncIterator[list[Row]]) -> None:
        loaders: dict[PartitionId, Loader] = {}
        async for chunk in chunks:
            self._size_bytes += sum(len(field) for row in chunk for field in row if isinstance(field, bytes))
            rows = await self._without_present(route, chunk)
            if route.info.has_intents:
                rows = with_actor(rows, self._actor, self._began)

            by_partition = defaultdict(list)  # a split may have given the keyspace more partitions
            for row in rows:
                by_partition[route.partition_id_of(row[0])].append(row)
            for partition_id, some in by_partition.items():
                if (loader := loaders.get(partition_id)) is None:
                    await self._wait_for_replicas(route, partition_id)
                    loader = LOADERS[route.info.mode](
                        self._calls, route, partition_id, self._wall_offset_ms, self._manifest
                    )
                    loader.is_in_service = True
                    loaders[partition_id] = loader
                parts = [some]
                if route.is_causal:
                    parts = in_requests(some, route.info.name, self._warnings, drop_siblings=self._drop_siblings)
                for part in parts:
                    self._keys += await loader.write(part)

        for loader in loaders.values():
            await loader.finish()

    async def _wait_for_replicas(self, route: Route, partition_id: PartitionId) -> None:
        """An emptied partition begins on one node, and a replica that is being added would not get the rows."""
        cluster_map = self._runtime.cluster_map
        wanted = min(route.info.replicas, sum(node.may_hold_replicas for node in cluster_map.nodes.values()))
        deadline = self._deadline
        while route.info.mode == "leaderless" and len(cluster_map.replicas_of(partition_id)) < wanted:
            if self._runtime.clock() >= deadline:
                raise Unavailable("a partition has not got its replicas back yet, as `kvstore cluster plan` shows")
            await sleep(POLL_S)
            await fetch_ring(self._runtime, self._deadline, latest=True)

    async def _without_present(self, route: Route, rows: list[Row]) -> list[Row]:
        """Return the rows of the keys that the cluster lacks, and record the others if their values differ."""
        if route.info.mode == "leaderless" and route.info.merges:
            return rows  # the replicas merge both values, so counters add up

        absent = []
        for row, present in zip(rows, await self._read(route, rows), strict=True):
            if present is None or (route.info.has_intents and self._is_own_older_write(row, present)):
                absent.append(row)
            elif _values_of(present) != _values_of(
                encoding.decode(row[1]) if route.is_causal else StoredValue(*row[1:])
            ):
                count, keys = self._differing.get(route.info.name, (0, []))
                self._differing[route.info.name] = count + 1, [*keys, row[0]][:KEYS_NAMED]
        return absent

    def _is_own_older_write(self, row: Row, present: Present) -> bool:
        """Return whether the row is that of a transaction which replaces the restored value."""
        assert isinstance(present, Versions), "only a leaderless keyspace has intents"
        written = max(each.timestamp for each in present.siblings)
        return written < max((each.timestamp for each in encoding.decode(row[1]).siblings), default=0)


def _values_of(stored: Present) -> set[bytes]:
    values = [stored.value] if isinstance(stored, StoredValue) else [each.value for each in stored.siblings]
    return {to_plain_value(value) for value in values if value is not None}
