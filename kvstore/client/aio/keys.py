"""AsyncKeys: operations on single keys, for asyncio. `put` and `get` are the hot path of the client."""

from asyncio import sleep
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar, overload

from kvstore.client.aio.view import View, time_limit_of
from kvstore.client.keys import Key, Token, WriteCondition, context_of, delete_condition_of, write_condition_of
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
from kvstore.client.records import Receipt, Record, Sibling, Written, expiry_time
from kvstore.client.rpc.bulk import acquire_capacity, wait_for_capacity
from kvstore.client.rpc.read_requests import HistoryRequest
from kvstore.client.rpc.request_batch import OPERATION_BYTES
from kvstore.client.rpc.routing import Route
from kvstore.client.siblings import is_present
from kvstore.core.causality import Versions, encode_context
from kvstore.core.commands import Kind, StoredVersion
from kvstore.core.errors import KvError, PreconditionFailed, RequestTooLarge, ValueTooLarge
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import OperationId
from kvstore.core.versions import CausalVersion, Version

V = TypeVar("V")
D = TypeVar("D")


def current_record_of(error: PreconditionFailed) -> Record[V] | None:
    """Return the current record from a failed condition, if it is complete."""
    current: Record[V] | None = error.current
    return current if current is not None and current.exists == (current.value is not None) else None


_PUT, _DELETE = int(Kind.PUT), int(Kind.DELETE)


class AsyncKeys(View[V]):
    """Reads and writes of single keys."""

    async def put(
        self,
        key: Key,
        value: V,
        *,
        if_absent: bool = False,
        if_version: Token | None = None,
        context: Token | None = None,
        ttl: Ttl | None = None,
        acks: AcksLevel | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> Version:
        """Write a value and return its version.

            version = await db.put("user:1", b"Ada")
            await db.put("lock", b"me", if_absent=True)            # only if the key does not exist
            await db.put("user:1", b"Ada L.", if_version=version)  # compare-and-set
            await db.put("session:1", b"Ada", ttl=1800)            # expires after half an hour; also "30m", a timedelta
            await carts.put("42", b"tea", context=record)          # leaderless: replaces what was read

        `if_version` and `context` accept a Version, a Record, or the text of a version. `acks` is `majority`, `all` or
        `leader`; the default is a setting of the keyspace. Retries carry the same operation id, so the write takes
        effect at most once. After `ttl` the value no longer exists, for reads and conditions alike. A put without `ttl`
        never expires, even if it replaces a value that would.

        In a leaderless keyspace a put replaces the versions that `context` covers, and becomes a sibling of all others.
        Without a `context` it replaces nothing. The returned version is a context for the next put. `write` is the
        number of replicas that must have the value on disk (`one`, `quorum`, `all`, or a number). With `sloppy`, hints
        for replicas that are down count, too.

        Raises PreconditionFailed (its `.current` is the existing Record), SiblingsExceeded, KeyTooLarge, ValueTooLarge,
        WrongMode, Unavailable and others. After DeadlineExceeded or QuorumNotMet the write may have taken effect: check
        with `outcome(error)`.
        """
        data, encoded = self._stored_key(key), self._encode(value)
        deadline = self._deadline(timeout)
        batcher, options = self._default_write_batcher, self._options
        if acks is not None or write is not None or sloppy is not None:
            options, batcher = options.changed(acks=acks, write=write, sloppy=sloppy), None
        if batcher is None or not batcher.route.is_valid:
            batcher = await self._write_batcher(deadline, options)
        if len(encoded) > batcher.value_bytes_max:
            raise ValueTooLarge(key=data, size=len(encoded), limit=batcher.value_bytes_max)
        condition, stamp, seen, ttl_ms = 0, 0, b"", 0
        if if_absent or if_version is not None or ttl is not None:
            terms = write_condition_of(batcher.route, data, if_absent, if_version, context, ttl_ms_of(ttl))
            condition, stamp, seen, ttl_ms = terms
        elif context is not None:
            seen = context_of(batcher.route, data, context)
        weight = len(data) + len(encoded) + OPERATION_BYTES
        if not self._in_flight_limit.try_acquire(1, weight):
            await wait_for_capacity(self._dispatcher, batcher.route, 1, weight, deadline)
        try:
            version = await batcher.add(_PUT, data, encoded, condition, stamp, deadline, seen, ttl_ms)
        except PreconditionFailed as error:
            raise await self._add_current_record(error, key, deadline) from None
        assert version is not None, "a put that succeeds has a version"
        return version

    async def write(
        self,
        key: Key,
        value: V,
        *,
        if_absent: bool = False,
        if_version: Token | None = None,
        context: Token | None = None,
        ttl: Ttl | None = None,
        acks: AcksLevel | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> Written:
        """Write a value like `put`, and return its version, operation id and receipt.

        written = await db.write("user:1", b"Ada", acks="all")
        written.version, written.operation, written.receipt.on_disk
        """
        options = self._options.changed(acks=acks, write=write, sloppy=sloppy)
        deadline = self._deadline(timeout)
        data, route = self._stored_key(key), await self._route(deadline)
        encoded = self._encode_checked(value, data, route)
        terms = write_condition_of(route, data, if_absent, if_version, context, ttl_ms_of(ttl))
        return await self._write_with_receipt(_PUT, key, encoded, terms, deadline, options)

    async def delete(
        self,
        key: Key,
        *,
        if_version: Token | None = None,
        context: Token | None = None,
        acks: AcksLevel | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> bool:
        """Delete a key. Returns whether it existed.

            await db.delete("user:1")
            await db.delete("user:1", if_version=record)  # only if it has not changed since it was read
            await carts.delete("42", context=record)      # leaderless: only what was read

        In a leaderless keyspace, without a `context`, the key is read first, and the versions found are deleted. A
        value that is written concurrently remains. Raises the errors of `put`.
        """
        data = self._stored_key(key)
        deadline = self._deadline(timeout)
        batcher, options = self._default_write_batcher, self._options
        if acks is not None or write is not None or sloppy is not None:
            options, batcher = options.changed(acks=acks, write=write, sloppy=sloppy), None
        if batcher is None or not batcher.route.is_valid:
            batcher = await self._write_batcher(deadline, options)
        terms = delete_condition_of(batcher.route, data, if_version, context)
        if batcher.route.is_leaderless and context is None:
            try:
                known, _ = await self._read_siblings(data, deadline)
            except RequestTooLarge:
                terms = WriteCondition()  # too many siblings to be read: delete without a context
            else:
                if known.is_deleted:
                    return False
                terms = WriteCondition(context=encode_context(known.context))
        await acquire_capacity(self._dispatcher, batcher.route, 1, len(data) + OPERATION_BYTES, deadline)
        try:
            return (
                await batcher.add(_DELETE, data, b"", terms.condition, terms.stamp, deadline, terms.context) is not None
            )
        except PreconditionFailed as error:
            raise await self._add_current_record(error, key, deadline) from None

    async def _read_siblings(self, stored: bytes, deadline: float) -> tuple[Versions, Receipt]:
        """Return all siblings of a key in a leaderless keyspace."""
        _, row, receipt = await self._read_row_with_receipt(stored, deadline, self._options)
        assert isinstance(row, Versions), "a leaderless keyspace has no other rows"
        return row, receipt

    async def resolve(
        self,
        record: Record[V],
        value: V | Sibling[V],
        *,
        ttl: Ttl | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> Version:
        """Replace all siblings of a record by one value, or by one of the siblings. For leaderless keyspaces.

            record = await carts.read("42")
            await carts.resolve(record, record.siblings[-1])  # the newest

        Values that were written after the record was read remain as siblings. Raises the errors of `put`.
        """
        chosen: V = value.value if isinstance(value, Sibling) else value
        return await self.put(record.key, chosen, context=record, ttl=ttl, write=write, sloppy=sloppy, timeout=timeout)

    async def update(
        self,
        key: Key,
        change: Callable[[V | None], V],
        *,
        ttl: Ttl | None = None,
        acks: AcksLevel | None = None,
        read: ReplicaCount | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        resolver: ConflictResolution | None = None,
        timeout: float | str | None = None,
    ) -> V:
        """Read a value, change it, and write it if the key has not changed meanwhile; otherwise repeat. Returns the new
        value.

            count = await db.space(codec=codecs.json).update("visits", lambda n: (n or 0) + 1)

        `change` gets None if the key does not exist. It may be called several times, so it should have no side effects;
        its exceptions are passed on. `ttl` is as in `put`. Raises the errors of `put`, and DeadlineExceeded if other
        clients keep changing the key.

        In a leaderless keyspace `change` gets the same value as `get` returns, resolved if there are siblings, and the
        result replaces all of them. Values that are written concurrently remain as siblings.
        """
        with time_limit_of(self, timeout):
            record, value = await self.read_for_update(key, read=read, resolver=resolver)
            if isinstance(record.version, CausalVersion):
                value = change(value)
                await self.put(key, value, context=record, ttl=ttl, acks=acks, write=write, sloppy=sloppy)
                return value
            while True:
                value = change(record.value)
                try:
                    await self.put(
                        key, value, if_absent=not record.exists, if_version=record.version, ttl=ttl, acks=acks,
                        write=write, sloppy=sloppy,
                    )  # fmt: skip
                    return value
                except PreconditionFailed as error:
                    record = current_record_of(error) or await self.read(key)

    async def read_for_update(
        self, key: Key, *, read: ReplicaCount | None = None, resolver: ConflictResolution | None = None
    ) -> tuple[Record[V], V | None]:
        """Return the record of a key and the value that `get` would return: the first half of `update`."""
        options = self._options.changed(read=read, resolver=resolver)
        data = self._stored_key(key)
        route, row, receipt = await self._read_row_with_receipt(data, self._deadline(None), options)
        values = self._resolved_values(route, data, row, options)
        return self._record(route, data, row, receipt), values[0] if values else None

    async def erase(
        self,
        key: Key,
        *,
        if_version: Token | None = None,
        context: Token | None = None,
        acks: AcksLevel | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> Written:
        """Delete a key like `delete`, and return `.found`, the operation id and the receipt.

        If a key of a leaderless keyspace does not exist, no write is sent, and the receipt is that of the read.
        """
        options = self._options.changed(acks=acks, write=write, sloppy=sloppy)
        data = self._stored_key(key)
        deadline = self._deadline(timeout)
        route = await self._route(deadline)
        terms = delete_condition_of(route, data, if_version, context)
        if route.is_leaderless and context is None:
            options.write_mode(route.info)
            known, receipt = await self._read_siblings(data, deadline)
            if known.is_deleted:
                operation = OperationId(
                    self._dispatcher.operation_ids.client, self._dispatcher.operation_ids.allocate(1)
                )
                return Written(data[len(self._prefix) :], None, operation, receipt)
            terms = WriteCondition(context=encode_context(known.context))
        return await self._write_with_receipt(_DELETE, key, b"", terms, deadline, options)

    async def _write_with_receipt(
        self, kind: int, key: Key, encoded: bytes, terms: WriteCondition, deadline: float, options: Options
    ) -> Written:
        data = self._stored_key(key)
        batcher = await self._write_batcher(deadline, options, full=True)
        await acquire_capacity(self._dispatcher, batcher.route, 1, len(data) + len(encoded) + OPERATION_BYTES, deadline)
        try:
            written = await batcher.add_in_full(
                kind, data, encoded, terms.condition, terms.stamp, deadline, terms.context, terms.ttl_ms
            )
        except PreconditionFailed as error:
            raise await self._add_current_record(error, key, deadline) from None
        return replace(written, key=data[len(self._prefix) :])

    async def _add_current_record(self, error: PreconditionFailed, key: Key, deadline: float) -> KvError:
        """Add the current record to a failed condition. The node returns only its version, so the value must be
        read.
        """
        left_s = deadline - self._clock()
        try:
            if left_s > 0:
                error.facts["current"] = await self.read(key, consistency="linearizable", timeout=left_s)
                return error
        except KvError as failed:
            error.add_note(f"the current record could not be read: {failed}")
        return self._convert_error(error)

    @overload
    async def get(
        self,
        key: Key,
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> V | None: ...

    @overload
    async def get(
        self,
        key: Key,
        default: D,
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> V | D: ...

    async def get(
        self,
        key: Key,
        default: D | None = None,
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
        resolver: ConflictResolution | None = None,
    ) -> V | D | None:
        """Return the value of a key, or `default` if it does not exist.

            value = await db.get("user:1")
            await db.get("user:1", b"?", consistency="follower", max_staleness=2.0)
            await db.get("user:1", as_of="5m")                 # as it was five minutes ago

        `consistency` is `linearizable` (default), `leader` or `follower`. `max_staleness` (in seconds) limits the age
        of a follower's data.

        `as_of` reads a snapshot of the past, the same for all partitions. It is a version (of any key), a datetime with
        a time zone, seconds since 1970, or an age (`30s`, a timedelta). Raises HistoryGone if the snapshot is no longer
        available, and WrongMode if the keyspace has no leader.

        In a leaderless keyspace `read` is the number of replicas that must answer (`one`, `quorum`, `all`, or a
        number). If the key has siblings, ConflictError is raised, with all of them in `.record`, unless there is a
        `resolver`. This is a function of the key and the list of values, oldest first, or `lww` for the newest write.
        Its result is returned but not stored; `update` stores it.
        """
        has_read_options = consistency is not None or read is not None or max_staleness is not None
        has_read_options = has_read_options or resolver is not None or as_of is not None
        if self._dispatcher.direct_node is not None and not has_read_options and timeout is None:
            with suppress(KvError):  # a request is necessary, or reports the same error
                value = self._read_directly(key, default)
                await sleep(0)  # other tasks run as during a request
                return value
        data = self._stored_key(key)
        deadline = self._deadline(timeout)
        batcher, options = self._default_read_batcher, self._options
        if has_read_options:
            options = options.changed(
                consistency=consistency, read=read, max_staleness=max_staleness, as_of=as_of, resolver=resolver
            )
            batcher = None
        if batcher is None or not batcher.route.is_valid:
            batcher = await self._read_batcher(deadline, options)
        weight = len(data) + OPERATION_BYTES + batcher.route.value_bytes
        if not self._in_flight_limit.try_acquire(1, weight):
            await wait_for_capacity(self._dispatcher, batcher.route, 1, weight, deadline)
        row = await batcher.add(data, deadline, weight)
        if row is None:
            return default
        if isinstance(row, Versions):
            values = self._resolved_values(batcher.route, data, row, options)
            return values[0] if values else default
        return self._decode(row.value)

    async def read(
        self,
        key: Key,
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
    ) -> Record[V]:
        """Read a key and return a record: whether it exists, value, version, time of the write, and receipt.

            record = await db.read("user:1")
            await db.put("user:1", b"Ada L.", if_version=record)

        In a leaderless keyspace the record has all siblings, and a version even if the key does not exist. `put(…,
        context=record)` replaces exactly what was read.
        """
        options = self._options.changed(consistency=consistency, read=read, max_staleness=max_staleness, as_of=as_of)
        data = self._stored_key(key)
        route, row, receipt = await self._read_row_with_receipt(data, self._deadline(timeout), options)
        return self._record(route, data, row, receipt)

    async def exists(
        self,
        key: Key,
        *,
        consistency: ConsistencyLevel | None = None,
        read: ReplicaCount | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
        as_of: AsOf | None = None,
    ) -> bool:
        """Return whether a key exists. The value is transferred, too, so this is not cheaper than `get`."""
        options = self._options.changed(consistency=consistency, read=read, max_staleness=max_staleness, as_of=as_of)
        _, row, _ = await self._read_row_with_receipt(self._stored_key(key), self._deadline(timeout), options)
        return is_present(row, options.resolver) if isinstance(row, Versions) else row is not None

    async def history(
        self,
        key: Key,
        *,
        limit: int | None = None,
        consistency: ConsistencyLevel | None = None,
        timeout: float | str | None = None,
        max_staleness: float | str | None = None,
    ) -> list[Record[V]]:
        """Return the versions of a key that are still stored, newest first, at most `limit`.

            for record in await db.history("user:1"):
                print(record.written, record.value if record.exists else "deleted")

        The settings `history_versions` and `history_seconds` of the keyspace (see `info`) define how much is kept. A
        deletion is a record with `exists=False`. The record of an expired value has the time in `expires`. To restore
        an old value, `put` it again. Raises WrongMode in keyspaces without a leader, whose dropped values are in
        `conflicts`.
        """
        check_limit(limit)
        options = self._options.changed(consistency=consistency, max_staleness=max_staleness)
        stored, deadline = self._stored_key(key), self._deadline(timeout)
        route = await self._route(deadline)
        way, left = options.read_mode(route.info, route.timeline), max(1, route.info.history_versions)
        left = min(left, limit or left)
        records: list[Record[V]] = []
        before, more = 0, True
        while more and left > len(records):
            page_request = HistoryRequest(route, deadline, way, stored, left - len(records), before)
            answer = page_request.create_future(self._dispatcher.loop)
            self._dispatcher.enqueue(page_request)
            versions, more = await answer
            records += [self._to_record(route, stored, version) for version in versions]
            before = versions[-1].stamp if versions else 0
        return records

    def _to_record(self, route: Route, stored: bytes, found: StoredVersion) -> Record[V]:
        key, version = stored[len(self._prefix) :], Version(route.timeline, route.group_of(stored), Stamp(found.stamp))
        if found.value is None:
            return Record(key, False, None, version)
        return Record(key, True, self._decode(found.value), version, expires=expiry_time(found.expires))
