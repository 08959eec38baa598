"""KeyspaceView: keyspace, key prefix, codec and options of requests. The base class of spaces, transactions,
batches and watches.
"""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from functools import partial
from math import inf
from typing import Any, Final, Generic, TypeVar

from kvstore.client import codecs
from kvstore.client.codecs import Codec
from kvstore.client.deadlines import Duration, block_deadline, seconds_of
from kvstore.client.deadlines import timeout as time_limit
from kvstore.client.keys import Key, encode_key_part, stored_key
from kvstore.client.options import ConflictResolution, Options, ReplicaCount, check_limit
from kvstore.client.records import Receipt, Record, expiry_time
from kvstore.client.rpc.batching import ReadBatcher, WriteBatcher
from kvstore.client.rpc.bulk import Bulk, in_slices
from kvstore.client.rpc.connection_pool import fetch_ring, find_route
from kvstore.client.rpc.read_requests import PageRow, Row
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.scan import Range, ScanCursor
from kvstore.client.siblings import record_of, resolve_value
from kvstore.core.causality import Versions
from kvstore.core.commands import StoredVersion
from kvstore.core.errors import (
    CodecError,
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    NotReady,
    NotYetAvailable,
    PreconditionFailed,
    ValueTooLarge,
    reason_of,
)
from kvstore.core.format_levels import Feature
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.core.ranges import range_after
from kvstore.core.typed_values import MARK, escape_marked, to_plain_value, type_of
from kvstore.core.versions import Version

V = TypeVar("V")
D = TypeVar("D")
K = TypeVar("K", str, bytes)
SERVED_MODES: Final = ("leader", "leaderless", "multileader")


class KeyspaceView(Generic[V]):
    """A keyspace with a key prefix, a codec and default options. It is cheap to create and holds no connection."""

    def __init__(self, runtime: ClientRuntime, keyspace: str, prefix: bytes, codec: Codec[V], options: Options) -> None:
        self._runtime = runtime
        self._keyspace = keyspace
        self._prefix = prefix
        self._codec = codec
        self._options = options
        self._default_read_batcher: ReadBatcher[Row | None] | None = None
        self._default_write_batcher: WriteBatcher[Version | None] | None = None

    def _deadline(self, timeout: Duration | None) -> float:
        """Return the deadline of a call that begins now. Raises DeadlineExceeded if that of a surrounding block has
        passed, and RuntimeError in another event loop.
        """
        self._runtime.check_loop()
        now = self._runtime.clock()
        of_block = block_deadline.get()
        deadline = now + (self._options.timeout_s if timeout is None else seconds_of(timeout))
        if of_block < deadline:
            deadline = of_block
        if deadline <= now:
            raise DeadlineExceeded("the deadline of the surrounding kvstore.timeout has passed; nothing was sent")
        return deadline

    async def _route(self, deadline: float) -> Route:
        """Return the route of the keyspace. Raises UnknownKeyspace (after fetching the ring), NotConnected,
        ClientClosed.
        """
        runtime = self._runtime
        route = runtime.cluster_map.used_routes.get(self._keyspace)
        if route is None or runtime.closed:
            await runtime.direct_calls.move_to_loop()
            await runtime.ready(deadline)
            route = await find_route(runtime, self._keyspace, deadline)
        if route.info.mode not in SERVED_MODES:
            raise NotYetAvailable(f"keyspace {self._keyspace!r} is in mode {route.info.mode}, unknown to this client")
        if self._options.session is not None:
            self._options.session.check(route.timeline)
        return route

    async def _fetch_latest_ring(self, deadline: float) -> None:
        """Learn of a split whose versions another process has passed to this one. Routes get their successors."""
        await self._runtime.direct_calls.move_to_loop()
        await fetch_ring(self._runtime, deadline, latest=True)

    async def _read_batcher(self, deadline: float, options: Options, full: bool = False) -> ReadBatcher[Any]:
        route = await self._route(deadline)
        batcher = self._runtime.batchers.reads(route, options.read_mode(route.info, route.timeline), full)
        if options is self._options and not full:
            self._default_read_batcher = batcher
        return batcher

    async def _write_batcher(self, deadline: float, options: Options, full: bool = False) -> WriteBatcher[Any]:
        route = await self._route(deadline)
        batcher = self._runtime.batchers.writes(route, options.write_mode(route.info), full)
        if options is self._options and not full:
            self._default_write_batcher = batcher
        return batcher

    # --- embedded nodes -----------------------------------------------------------------------------------------------

    def _read_directly(self, key: Key, default: D | None) -> V | D | None:
        """Return the value of a key, or `default`, from a node in this process. May run on any thread.

        Raises NotReady, or another KvError, if a request is necessary.
        """
        node = self._runtime.direct_node
        batcher = self._default_read_batcher
        if (
            node is None
            or batcher is None
            or not batcher.reads_latest
            or not batcher.version.is_current
            or block_deadline.get() != inf
        ):
            raise NotReady("the read needs a request")
        stored = self._stored_key(key)
        value = node.read_key(batcher.route.group_of(stored), stored)
        return default if value is None else self._decode(stored, value)

    # --- reads --------------------------------------------------------------------------------------------------------

    async def _read_row_with_receipt(
        self, stored: bytes, deadline: float, options: Options
    ) -> tuple[Route, Row | None, Receipt]:
        """Read a key and return its row with the receipt."""
        batcher = await self._read_batcher(deadline, options, full=True)
        row, receipt = await batcher.submit(stored, deadline)
        return batcher.route, row, receipt

    async def _read_siblings(self, stored: bytes, deadline: float) -> tuple[Versions, Receipt]:
        """Return all siblings of a key in a leaderless keyspace."""
        _, row, receipt = await self._read_row_with_receipt(stored, deadline, self._options)
        assert isinstance(row, Versions), "a leaderless keyspace has no other rows"
        return row, receipt

    async def _read_rows(
        self, keys: list[K], options: Options, timeout: Duration | None
    ) -> tuple[Route, list[bytes], list[Row | None]]:
        """Return the route, the stored keys, and their rows."""
        deadline = self._deadline(timeout)
        stored: list[bytes] = []
        async for some in in_slices(self._runtime, keys, deadline):
            stored += [self._stored_key(key) for key in some]
        route = await self._route(deadline)
        way = options.read_mode(route.info, route.timeline)
        rows = await Bulk(self._runtime, route, deadline).read(stored, way) if keys else []
        return route, stored, rows

    async def _read_for_update(
        self, key: Key, *, read: ReplicaCount | None = None, resolver: ConflictResolution | None = None
    ) -> tuple[Record[V], V | None]:
        """Return the record of a key and the value that `get` would return: the first half of `update`."""
        options = self._options.changed(read=read, resolver=resolver)
        data = self._stored_key(key)
        route, row, receipt = await self._read_row_with_receipt(data, self._deadline(None), options)
        values = self._resolved_values(route, data, row, options)
        return self._record(route, data, row, receipt), values[0] if values else None

    # --- scans --------------------------------------------------------------------------------------------------------

    def _open_scan(self, what: Range, options: Options) -> ScanCursor:
        """Begin a scan. The timeout of the options applies to each page."""
        return ScanCursor(self._runtime, self._route, what, options, lambda: self._deadline(options.timeout_s))

    def _range_of(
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

    def _key_of(self, row: PageRow) -> bytes:
        return row[0][len(self._prefix) :]

    def _pair_of(self, scan: ScanCursor, row: PageRow) -> tuple[bytes, V]:
        (value,) = self._resolved_values(scan.route, *row, scan.options)  # a scan skips deleted keys
        return row[0][len(self._prefix) :], value

    # --- keys, values and records -------------------------------------------------------------------------------------

    def _stored_key(self, key: Key) -> bytes:
        data = key.encode() if type(key) is str and key.isascii() else key
        if type(data) is bytes and data and len(data := self._prefix + data) <= KEY_BYTES_MAX:
            return data
        return stored_key(self._prefix, key)

    def _encode(self, value: V) -> bytes:
        """Return the stored form of a value. Raises InvalidRequest, NotYetAvailable or CodecError."""
        data = self._codec.encode(value)
        if not data.startswith(MARK):
            return data
        if not isinstance(self._codec, codecs.AsStored):
            return escape_marked(data)
        if type_of(data) != "string" and 0 < self._runtime.cluster_map.level < Feature.EDITS.level:
            raise NotYetAvailable(
                f"hashes and sets need format level {Feature.EDITS.level}; nothing was written: upgrade all nodes, "
                "and do not hold the level back"
            )
        return data

    def _encode_checked(self, value: V, key: bytes, route: Route) -> bytes:
        """Encode a value. Raises InvalidRequest, CodecError, ValueTooLarge."""
        data = self._encode(value)
        check_size(route, key, data)
        return data

    def _decode(self, stored: bytes, data: bytes) -> V:
        """Decode the value of a stored key. The codec gets CRDTs, hashes and sets as JSON, unless it is `stored`."""
        if data.startswith(b"\xc1") and not isinstance(self._codec, codecs.AsStored):
            data = to_plain_value(data)
        try:
            return self._codec.decode(data)
        except CodecError as error:
            raise codecs.unreadable_value(stored[len(self._prefix) :], error) from error.__cause__

    def _resolved_values(self, route: Route, stored: bytes, row: Row | None, options: Options) -> list[V]:
        """Return the value that a read returns, in a list; empty if there is none. Raises ConflictError."""
        if row is None:
            return []
        if not isinstance(row, Versions):
            return [self._decode(stored, row.value)]
        if len(row.siblings) > 1:
            return resolve_value(self._record(route, stored, row), row, options.resolver)
        return [self._decode(stored, sibling.value) for sibling in row.siblings if sibling.value is not None]

    def _record(self, route: Route, stored: bytes, row: Row | None, receipt: Receipt | None = None) -> Record[V]:
        key = stored[len(self._prefix) :]
        if row is None:
            return Record(key, False, None, None, receipt)
        if isinstance(row, Versions):
            return record_of(route, stored, key, row, partial(self._decode, stored), receipt)
        version = Version(route.timeline, route.group_of(stored), Stamp(row.stamp))
        return Record(key, True, self._decode(stored, row.value), version, receipt, expires=expiry_time(row.expires))

    def _old_record(self, route: Route, stored: bytes, found: StoredVersion) -> Record[V]:
        """Return the record of a version in the history of a key."""
        key = stored[len(self._prefix) :]
        version = Version(route.timeline, route.group_of(stored), Stamp(found.stamp))
        if found.value is None:
            return Record(key, False, None, version)
        return Record(key, True, self._decode(stored, found.value), version, expires=expiry_time(found.expires))

    def _convert_error(self, error: KvError) -> KvError:
        """Convert the current record in an error, if there is one: remove the key prefix and decode the value."""
        current = error.facts.get("current")
        if isinstance(current, Record):
            error.facts["current"] = current.decoded(
                partial(self._decode, current.key), current.key[len(self._prefix) :]
            )
        return error

    def __repr__(self) -> str:
        prefix = f" prefix={self._prefix!r}" if self._prefix else ""
        codec = "" if self._codec is codecs.raw else f" {self._codec!r}"
        return f"<{type(self).__name__} keyspace={self._keyspace!r}{prefix}{codec} {self._runtime!r}>"


def time_limit_of(view: KeyspaceView[Any], timeout: Duration | None) -> AbstractContextManager[None]:
    """Return a common time limit for several calls of a view; by default the timeout of a single call."""
    return time_limit(view._options.timeout_s if timeout is None else timeout)


def current_record_of(error: PreconditionFailed) -> Record[V] | None:
    """Return the current record from a failed condition, if it is complete."""
    current: Record[V] | None = error.current
    return current if current is not None and current.exists == (current.value is not None) else None


def check_codec(codec: object) -> None:
    """Raise InvalidRequest unless this is a codec."""
    if not hasattr(codec, "decode"):
        raise InvalidRequest(f"codec must be one of kvstore.codecs, such as codecs.json, got {codec!r}")


def check_size(route: Route, key: bytes, data: bytes) -> None:
    """Raise ValueTooLarge if the value exceeds the limit of the keyspace."""
    if len(data) > route.info.value_bytes_max:
        raise ValueTooLarge(key=key, size=len(data), limit=route.info.value_bytes_max)


def combined_error(failed: Mapping[Any, KvError], versions: Mapping[Any, Version | None]) -> KvError:
    """Return the error to raise for several keys: preferably an indefinite one, then one that has its own reason.

    `.failed` (also `.facts["failed"]`) has the error of each key, `.facts["versions"]` the versions that were written.
    """
    errors = dict.fromkeys(failed.values())
    error = min(errors, key=lambda one: (one.definite, not one.facts.get("reason", True)))
    more = f" ({len(failed)} of {len(failed) + len(versions)} failed)" if len(failed) + len(versions) > 1 else ""
    facts: dict[str, Any] = {**error.facts, "failed": failed, "versions": versions}
    has_written = any(version is not None for version in versions.values())
    message = f"{reason_of(error)}{more}; the other keys were written" if has_written else f"{error}{more}"
    extended = type(error)(message, **facts)
    vars(extended)["failed"] = facts["failed"]
    return extended
