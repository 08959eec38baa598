"""AsyncSpace: access to the keys of a keyspace, or to those with a common prefix, for asyncio."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Literal, TypeVar, overload

from kvstore.client.aio.batch import AsyncBatch
from kvstore.client.aio.conflicts import AsyncConflicts
from kvstore.client.aio.crdt_values import AsyncCrdtMixin, AsyncValueContainer, CrdtLocation
from kvstore.client.aio.keys import AsyncKeys
from kvstore.client.aio.lock import AsyncLock
from kvstore.client.aio.outcomes import OperationReference, find_outcome
from kvstore.client.aio.transaction import AsyncTransactionMixin
from kvstore.client.aio.view import check_size, combined_error
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.codecs import Codec
from kvstore.client.keys import Key, encode_key_part
from kvstore.client.method_hints import MethodHints
from kvstore.client.options import (
    AcksLevel,
    AsOf,
    ConflictResolution,
    ConsistencyLevel,
    Options,
    ReplicaCount,
    Ttl,
    check_limit,
    ttl_ms_of,
)
from kvstore.client.records import KeyspaceInfo, Outcome, Partition, Record
from kvstore.client.results import WhyNotGc
from kvstore.client.rpc.admin_requests import call_admin
from kvstore.client.rpc.bulk import Bulk, Ended, WriteColumns, in_slices
from kvstore.client.rpc.read_requests import PageRow, Row
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.scan import Range, Scan
from kvstore.client.rpc.session_state import Session
from kvstore.core.commands import Kind, Stored
from kvstore.core.errors import DeadlineExceeded, InvalidRequest, KvError
from kvstore.core.ranges import range_after
from kvstore.core.versions import Version
from kvstore.placement.ring import KeyLocation
from kvstore.v1 import admin_pb2

if TYPE_CHECKING:
    from kvstore.client.aio.session import AsyncSession

V = TypeVar("V")
W = TypeVar("W")
T = TypeVar("T")
K = TypeVar("K", str, bytes)
_PUT = int(Kind.PUT)


class AsyncSpace(
    AsyncKeys[V],
    AsyncCrdtMixin[V],
    AsyncTransactionMixin[V],
    AsyncValueContainer,
    MethodHints,
):
    """The keys of a keyspace, or those with a common prefix. A codec converts the values.

    Keys are str (stored as UTF-8) or bytes, 1 to 480 bytes long, and are returned as bytes. Every call ends within its
    timeout (in seconds, default 5) or raises DeadlineExceeded. All errors inherit from `kvstore.errors.KvError`.
    """

    # --- many keys ----------------------------------------------------------------------------------------------------

    async def get_many(
        self,
        keys: Iterable[K],
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> dict[K, V]:
        """Return the values of the keys that exist, in the given order.

            found = await db.get_many(["user:1", "user:2"])

        The keys are read with few requests, concurrently. `consistency` or `read` applies to each key, but the keys are
        not read at the same time, unless `as_of` is given. Raises the errors of `get`, for example if one of the keys
        has siblings.
        """
        given = list(dict.fromkeys(keys))
        options = self._options.changed(
            consistency=consistency, read=read, max_staleness=max_staleness, as_of=as_of, resolver=resolver
        )
        route, stored, rows = await self._read_rows(given, options, timeout)
        if not route.is_leaderless:
            decode = self._decode
            return {key: decode(row.value) for key, row in zip(given, rows, strict=True) if isinstance(row, Stored)}
        found: dict[K, V] = {}
        for key, inner, row in zip(given, stored, rows, strict=True):
            for value in self._resolved_values(route, inner, row, options):
                found[key] = value
        return found

    async def read_many(
        self,
        keys: Iterable[K],
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
    ) -> dict[K, Record[V]]:
        """Return a record for each key, whether it exists or not. The records have no receipts.

        records = await carts.read_many(["41", "42"])
        """
        given = list(dict.fromkeys(keys))
        options = self._options.changed(consistency=consistency, read=read, max_staleness=max_staleness, as_of=as_of)
        route, stored, rows = await self._read_rows(given, options, timeout)
        found = zip(given, stored, rows, strict=True)
        return {key: self._record(route, inner, row) for key, inner, row in found}

    async def _read_rows(
        self, keys: list[K], options: Options, timeout: float | str | None
    ) -> tuple[Route, list[bytes], list[Row | None]]:
        """Return the route, the stored keys, and their rows."""
        deadline = self._deadline(timeout)
        stored: list[bytes] = []
        async for some in in_slices(self._dispatcher, keys, deadline):
            stored += [self._stored_key(key) for key in some]
        route = await self._route(deadline)
        way = options.read_mode(route.info, route.timeline)
        rows = await Bulk(self._dispatcher, route, deadline).read(stored, way) if keys else []
        return route, stored, rows

    async def put_many(
        self,
        items: Mapping[K, V] | Iterable[tuple[K, V]],
        *,
        ttl: Ttl | None = None,
        acks: AcksLevel | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> dict[K, Version]:
        """Write many keys and return their versions.

            await db.put_many({"user:1": b"Ada", "user:2": b"Bob"})

        All keys and values are validated before anything is sent. The writes are independent of each other: if some
        fail, the first error is raised, and its `.failed` maps each failed key to its own error. `ttl` applies to each
        value, as in `put`.

        In a leaderless keyspace these are puts without a context, so existing values remain as siblings. Use a batch to
        pass contexts.
        """
        wanted = dict(items)
        deadline = self._deadline(timeout)
        options, ttl_ms = self._options.changed(acks=acks, write=write, sloppy=sloppy), ttl_ms_of(ttl)
        if not wanted:
            return {}
        route = await self._route(deadline)
        given, writes = list(wanted), WriteColumns([], [], {}, {})
        try:
            async for some in in_slices(self._dispatcher, given, deadline):
                keys = [self._stored_key(key) for key in some]
                values = [self._encode(wanted[key]) for key in some]
                if max(map(len, values)) > route.info.value_bytes_max:
                    for stored, value in zip(keys, values, strict=True):
                        check_size(route, stored, value)
                writes.keys.extend(keys)
                writes.values.extend(values)
        except DeadlineExceeded as error:
            raise combined_error(dict.fromkeys(wanted, error), {}) from None
        if ttl_ms:
            writes.special_fields.update(dict.fromkeys(range(len(given)), (_PUT, 0, 0, b"", ttl_ms)))
        ended = await Bulk(self._dispatcher, route, deadline).write(writes, options.write_mode(route.info))
        return self._versions_or_error(given, ended)

    def _versions_or_error(self, keys: list[K], ended: list[Ended]) -> dict[K, Version]:
        versions = {key: end for key, end in zip(keys, ended, strict=True) if isinstance(end, Version)}
        if len(versions) < len(keys):
            failed = {key: end for key, end in zip(keys, ended, strict=True) if isinstance(end, KvError)}
            raise combined_error(failed, versions)
        return versions

    def batch(
        self,
        *,
        atomic: bool = False,
        acks: AcksLevel | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> AsyncBatch[V]:
        """Collect writes in a block and send them together at its end. Nothing is sent if the block raises an
        exception.

            async with db.batch() as b:
                b.put("a", b"1")
                b.delete("b")
            print(b.applied)

        With `atomic=True` all keys must be in one partition, and the writes succeed or fail together. In a leaderless
        keyspace a replica that was down may receive them one by one. See `AsyncBatch`.
        """
        return AsyncBatch(self, atomic, self._options.changed(acks=acks, write=write, sloppy=sloppy), timeout)

    # --- scans --------------------------------------------------------------------------------------------------------

    @overload
    def scan(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes = "",
        limit: int | None = None,
        keys_only: Literal[False] = False,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> AsyncIterator[tuple[bytes, V]]: ...

    @overload
    def scan(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes = "",
        limit: int | None = None,
        keys_only: Literal[True],
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> AsyncIterator[bytes]: ...

    def scan(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes = "",
        limit: int | None = None,
        keys_only: bool = False,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> AsyncIterator[tuple[bytes, V]] | AsyncIterator[bytes]:
        """Iterate over keys and values in the order of the keys: those with a prefix, or from `start` to before `end`.

            async for key, value in db.scan("user:"): ...
            async for key in db.scan(start="a", end="b", limit=100, keys_only=True): ...

        The result covers all partitions. Further pages are fetched while the first one is processed. `timeout` applies
        to each page, not to the whole scan. A scan is not a snapshot: it may or may not include concurrent writes. With
        `as_of` (see `get`) it is a snapshot of all partitions.

        In a leaderless keyspace a key with siblings raises ConflictError, unless there is a `resolver`. `scan_records`
        returns all siblings instead.
        """
        what = self.range_of(prefix, start, end, limit, keys_only)
        pages = self.begin_scan(
            what,
            consistency=consistency,
            read=read,
            timeout=timeout,
            max_staleness=max_staleness,
            as_of=as_of,
            resolver=resolver,
        )
        return (
            self._iterate(pages, self.key_of)
            if keys_only
            else self._iterate(pages, lambda row: self.pair_of(pages, row))
        )

    def scan_records(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes = "",
        limit: int | None = None,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
    ) -> AsyncIterator[Record[V]]:
        """Iterate like `scan`, but return records with version, siblings and time of the write. They have no
        receipts.
        """
        what = self.range_of(prefix, start, end, limit, False)
        pages = self.begin_scan(
            what,
            consistency=consistency,
            read=read,
            timeout=timeout,
            max_staleness=max_staleness,
            as_of=as_of,
            resolver="raise",
        )
        return self._iterate(pages, lambda row: self.record_of(pages, row))

    def begin_scan(
        self,
        what: Range,
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> Scan:
        """Begin a scan that is read in chunks. For internal use; applications use `scan`."""
        options = self._options.changed(
            consistency=consistency,
            read=read,
            timeout=timeout,
            max_staleness=max_staleness,
            as_of=as_of,
            resolver=resolver,
        )
        return Scan(self._dispatcher, self._route, what, options, lambda: self._deadline(options.timeout_s))

    def range_of(
        self, prefix: str | bytes, start: str | bytes, end: str | bytes, limit: int | None, keys_only: bool
    ) -> Range:
        """Return the range of stored keys that a scan of this space covers. Raises InvalidRequest."""
        if prefix and (start or end):
            raise InvalidRequest("a scan takes either a prefix, or start and end")
        check_limit(limit)
        if prefix:
            first = self._prefix + encode_key_part(prefix)
            return Range(first, range_after(first), limit or 0, keys_only)
        last = self._prefix + encode_key_part(end) if end else range_after(self._prefix)
        return Range(self._prefix + encode_key_part(start), last, limit or 0, keys_only)

    def key_of(self, row: PageRow) -> bytes:
        return row[0][len(self._prefix) :]

    def pair_of(self, scan: Scan, row: PageRow) -> tuple[bytes, V]:
        (value,) = self._resolved_values(scan.route, *row, scan.options)  # a scan skips deleted keys
        return row[0][len(self._prefix) :], value

    def record_of(self, scan: Scan, row: PageRow) -> Record[V]:
        return self._record(scan.route, *row)

    async def _iterate(self, scan: Scan, shape: Callable[[PageRow], T]) -> AsyncIterator[T]:
        try:
            while rows := await scan.chunk():
                for row in rows:
                    yield shape(row)
        finally:
            scan.close()

    # --- CRDTs --------------------------------------------------------------------------------------------------------

    def _location_of(self, name: Key) -> CrdtLocation:
        return CrdtLocation(self, name)

    # --- other views --------------------------------------------------------------------------------------------------

    @overload
    def space(
        self, prefix: str | bytes = "", *, codec: None = None, resolver: ConflictResolution | None = None
    ) -> "AsyncSpace[V]": ...

    @overload
    def space(
        self, prefix: str | bytes = "", *, codec: Codec[W], resolver: ConflictResolution | None = None
    ) -> "AsyncSpace[W]": ...

    def space(
        self, prefix: str | bytes = "", *, codec: Codec[W] | None = None, resolver: ConflictResolution | None = None
    ) -> "AsyncSpace[V] | AsyncSpace[W]":
        """Return a space for the keys with a prefix. The prefix is added to keys in calls and removed from returned
        keys.

            users = db.space("user:", codec=codecs.msgpack(User))
            await users.put("1", User("Ada", 36))           # the key is user:1

        `codec` converts the values. `resolver` combines concurrent values in a leaderless keyspace, see `get`.
        """
        below, options = self._prefix + encode_key_part(prefix), self._options.changed(resolver=resolver)
        if codec is None:
            return AsyncSpace(self._dispatcher, self._keyspace, below, self._codec, options)
        if not hasattr(codec, "decode"):
            raise InvalidRequest(f"codec must be one of kvstore.codecs, such as codecs.json, got {codec!r}")
        return AsyncSpace(self._dispatcher, self._keyspace, below, codec, options)

    def with_options(
        self,
        *,
        consistency: ConsistencyLevel | None = None,
        acks: AcksLevel | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        read: ReplicaCount | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        resolver: ConflictResolution | None = None,
    ) -> "AsyncSpace[V]":
        """Return a space for the same keys with other default options.

        fast = db.with_options(consistency="follower", max_staleness=5.0, timeout=0.5)
        carts = db.keyspace("carts").with_options(read="one", write="quorum", resolver="lww")  # leaderless
        before = db.with_options(as_of="5m")  # a read-only snapshot of five minutes ago
        """
        options = self._options.changed(
            consistency=consistency,
            acks=acks,
            timeout=timeout,
            max_staleness=max_staleness,
            as_of=as_of,
            read=read,
            write=write,
            sloppy=sloppy,
            resolver=resolver,
        )
        return AsyncSpace(self._dispatcher, self._keyspace, self._prefix, self._codec, options)

    def session(self, token: str | None = None) -> "AsyncSession[V]":
        """Return a space for the same keys with session guarantees, whichever replicas serve the requests.

            async with db.session() as s:
                await s.put("user:1", b"Ada")
                print(await s.get("user:1"))  # from any replica that has it
            later = db.session(s.token)  # also in another process

        The session reads its own writes, its reads never return older data than before, and its writes are ordered
        after what it has read. In leader mode any replica can serve its reads (`consistency="follower"` is the
        default), in the other modes one replica is enough. If a replica is behind, it waits or another one is tried,
        within the timeout. A put without a `context` replaces the versions of the key that the session has seen.

        See `AsyncSession`. Raises InvalidRequest if the token is invalid. The first request raises WrongTimeline if the
        token is from another cluster.
        """
        from kvstore.client.aio.session import AsyncSession

        options = replace(self._options, session=Session(token))
        return AsyncSession(self._dispatcher, self._keyspace, self._prefix, self._codec, options)

    async def info(self, *, timeout: float | str | None = None) -> KeyspaceInfo:
        """Return the settings of this keyspace: mode, replicas, limits, default options."""
        return (await self._route(self._deadline(timeout))).info

    def lock(self, name: Key, ttl: Ttl = 30, *, timeout: float | str | None = None) -> AsyncLock:
        """Return a lock that has one holder at a time, for at most `ttl` unless it is renewed.

            async with db.lock("report", ttl="1m", timeout=10) as lock:
                print(lock.fence)  # higher than that of every earlier holder

        Entering the block waits for other holders until the `timeout`, then it raises LockHeld. The lock is stored
        under the key `name`, where `get` shows its holder. It needs a keyspace with a leader. See `AsyncLock` for the
        use of `fence`.
        """
        return AsyncLock(self, name, ttl, timeout)

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: str | bytes = "",
        since: str | None = None,
        snapshot: bool = False,
        progress: float | str | None = None,
        outage: float | str | None = None,
        group: str | None = None,
    ) -> AsyncWatch[V]:
        """Watch the changes to one key, to keys with a prefix, or to all keys, from now on or from a cursor.

            async with db.watch(prefix="user:", since=saved) as events:
                async for event in events:  # event.kind: "put", "delete" …, see `EventKind`
                    print(event.key, event.value)
                    saved = event.cursor  # text, can be stored

        `snapshot=True` first returns all existing keys and then all later changes, without a gap. It does so again if
        the cursor is too old. Without it, this raises FeedCompacted. A cursor is valid as long as the logs of the
        partitions are kept (`raft.log_bytes_max`).

        `progress`: after this many seconds without a change there is a PROGRESS event with a current cursor. `outage`:
        a partition that is unreachable for this many seconds raises an error (default 60). After shorter outages the
        watch continues without losing changes.

        `group`: all watches with the same group share the partitions. Each event is handled by one of them, at least
        once, and the cluster stores their positions, so no cursor is needed. See `AsyncGroupWatch`.
        """
        if group is None:
            return AsyncWatch(self, key, prefix, since=since, snapshot=snapshot, progress=progress, outage=outage)
        from kvstore.client.aio.group_watch import AsyncGroupWatch

        return AsyncGroupWatch(
            self, key, prefix, since=since, snapshot=snapshot, progress=progress, outage=outage, group=group
        )

    # --- inspection ---------------------------------------------------------------------------------------------------

    @property
    def conflicts(self) -> AsyncConflicts[V]:
        """Values of these keys that were dropped in conflicts, with methods to `list`, `show`, `restore` and `count`
        them.
        """
        return AsyncConflicts(self._dispatcher, self._keyspace, self._prefix, self._codec, self._options)

    async def where(self, key: Key, *, timeout: float | str | None = None) -> KeyLocation:
        """Return where a key is stored: hash, partition, group, replicas, and the leader if known.

        print(await db.where("user:1"))
        """
        stored = self._stored_key(key)
        await self._route(self._deadline(timeout))
        return self._dispatcher.cluster_map.where(self._keyspace, stored)

    async def partitions(self, *, timeout: float | str | None = None) -> list[Partition]:
        """Return the partitions of this keyspace with their replicas, and their leaders if known."""
        await self._route(self._deadline(timeout))
        return self._dispatcher.cluster_map.partitions(self._keyspace)

    async def why_not_gc(self, key: Key, *, timeout: float | str | None = None) -> WhyNotGc:
        """Return why the tombstone of a deleted key is still kept. It is collected now if there is no reason to keep
        it.

            for node, why in (await carts.why_not_gc("42")).objections.items():
                print(node, why)

        Raises WrongMode if the keyspace is not leaderless.
        """
        request = admin_pb2.WhyNotGcRequest(keyspace=self._keyspace, key=self._stored_key(key))
        return WhyNotGc.of(await call_admin(self._dispatcher, request, self._deadline(timeout), repeatable=True))

    async def outcome(
        self, operation: OperationReference, *, key: Key | None = None, timeout: float | str | None = None
    ) -> Outcome:
        """Return whether a write has taken effect. This is known for at least 10 minutes; later OperationExpired is
        raised.

            try:
                await db.put("user:1", b"Ada")
            except kvstore.errors.KvError as error:
                if error.maybe_applied:
                    print(await db.outcome(error))

        `operation` is the error, an OperationId or its text, or the result of `write`. If it is only an id and no `key`
        is given, all partitions of the keyspace are queried.
        """
        deadline = self._deadline(timeout)
        stored = None if key is None else self._stored_key(key)
        return await find_outcome(self._dispatcher, await self._route(deadline), operation, stored, deadline)
