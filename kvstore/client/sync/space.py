"""Generated from kvstore/client/aio/space.py by tests/conventions/regenerate.py: do not edit."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Literal, TypeVar, overload

from kvstore.client.aio.outcomes import OperationReference
from kvstore.client.aio.space import AsyncSpace
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.codecs import Codec
from kvstore.client.keys import Key
from kvstore.client.method_hints import MethodHints
from kvstore.client.options import (
    AcksLevel,
    AsOf,
    ConflictResolution,
    ConsistencyLevel,
    ReplicaCount,
    Ttl,
)
from kvstore.client.records import KeyspaceInfo, Outcome, Partition, Record
from kvstore.client.results import WhyNotGc
from kvstore.client.rpc.read_requests import PageRow
from kvstore.client.rpc.scan import Scan
from kvstore.client.sync.batch import Batch
from kvstore.client.sync.conflicts import Conflicts
from kvstore.client.sync.crdt_values import CrdtMixin, ValueContainer
from kvstore.client.sync.keys import Keys
from kvstore.client.sync.lock import Lock
from kvstore.client.sync.mapping import SpaceMappingMixin
from kvstore.client.sync.transaction import TransactionMixin
from kvstore.client.sync.watch import Watch
from kvstore.core.versions import Version
from kvstore.placement.ring import KeyLocation

if TYPE_CHECKING:
    from kvstore.client.sync.session import Session
V = TypeVar("V")
W = TypeVar("W")
T = TypeVar("T")
K = TypeVar("K", str, bytes)


class Space(Keys[V], CrdtMixin[V], TransactionMixin[V], ValueContainer, SpaceMappingMixin[V], MethodHints):
    """The keys of a keyspace, or those with a common prefix. A codec converts the values.

    Keys are str (stored as UTF-8) or bytes, 1 to 480 bytes long, and are returned as bytes. Every call ends within its
    timeout (in seconds, default 5) or raises DeadlineExceeded. All errors inherit from `kvstore.errors.KvError`.
    """

    _inner: AsyncSpace[V]

    def get_many(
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

            found = db.get_many(["user:1", "user:2"])

        The keys are read with few requests, concurrently. `consistency` or `read` applies to each key, but the keys are
        not read at the same time, unless `as_of` is given. Raises the errors of `get`, for example if one of the keys
        has siblings.
        """
        return self._thread.run(
            self._inner.get_many(
                list(keys),
                consistency=consistency,
                read=read,
                timeout=timeout,
                max_staleness=max_staleness,
                as_of=as_of,
                resolver=resolver,
            )
        )

    def read_many(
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

        records = carts.read_many(["41", "42"])
        """
        return self._thread.run(
            self._inner.read_many(
                list(keys),
                consistency=consistency,
                read=read,
                timeout=timeout,
                max_staleness=max_staleness,
                as_of=as_of,
            )
        )

    def put_many(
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

            db.put_many({"user:1": b"Ada", "user:2": b"Bob"})

        All keys and values are validated before anything is sent. The writes are independent of each other: if some
        fail, the first error is raised, and its `.failed` maps each failed key to its own error. `ttl` applies to each
        value, as in `put`.

        In a leaderless keyspace these are puts without a context, so existing values remain as siblings. Use a batch to
        pass contexts.
        """
        return self._thread.run(
            self._inner.put_many(dict(items), ttl=ttl, acks=acks, write=write, sloppy=sloppy, timeout=timeout)
        )

    def batch(
        self,
        *,
        atomic: bool = False,
        acks: AcksLevel | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        timeout: float | str | None = None,
    ) -> Batch[V]:
        """Collect writes in a block and send them together at its end. Nothing is sent if the block raises an
        exception.

            with db.batch() as b:
                b.put("a", b"1")
                b.delete("b")
            print(b.applied)

        With `atomic=True` all keys must be in one partition, and the writes succeed or fail together. In a leaderless
        keyspace a replica that was down may receive them one by one. See `Batch`.
        """
        return Batch(
            self._inner.batch(atomic=atomic, acks=acks, write=write, sloppy=sloppy, timeout=timeout), self._thread
        )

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
    ) -> Iterator[tuple[bytes, V]]: ...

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
    ) -> Iterator[bytes]: ...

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
    ) -> Iterator[tuple[bytes, V]] | Iterator[bytes]:
        """Iterate over keys and values in the order of the keys: those with a prefix, or from `start` to before `end`.

            for key, value in db.scan("user:"): ...
            for key in db.scan(start="a", end="b", limit=100, keys_only=True): ...

        The result covers all partitions. Further pages are fetched while the first one is processed. `timeout` applies
        to each page, not to the whole scan. A scan is not a snapshot: it may or may not include concurrent writes. With
        `as_of` (see `get`) it is a snapshot of all partitions.

        In a leaderless keyspace a key with siblings raises ConflictError, unless there is a `resolver`. `scan_records`
        returns all siblings instead.
        """
        what = self._inner.range_of(prefix, start, end, limit, keys_only)
        pages = self._inner.begin_scan(
            what,
            consistency=consistency,
            read=read,
            timeout=timeout,
            max_staleness=max_staleness,
            as_of=as_of,
            resolver=resolver,
        )
        return (
            self._iterate(pages, self._inner.key_of)
            if keys_only
            else self._iterate(pages, lambda row: self._inner.pair_of(pages, row))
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
    ) -> Iterator[Record[V]]:
        """Iterate like `scan`, but return records with version, siblings and time of the write. They have no
        receipts.
        """
        what = self._inner.range_of(prefix, start, end, limit, False)
        pages = self._inner.begin_scan(
            what,
            consistency=consistency,
            read=read,
            timeout=timeout,
            max_staleness=max_staleness,
            as_of=as_of,
            resolver="raise",
        )
        return self._iterate(pages, lambda row: self._inner.record_of(pages, row))

    def _iterate(self, scan: Scan, shape: Callable[[PageRow], T]) -> Iterator[T]:
        try:
            while rows := self._thread.run(scan.chunk()):
                for row in rows:
                    yield shape(row)
        finally:
            self._thread.post(scan.close)

    @overload
    def space(
        self, prefix: str | bytes = "", *, codec: None = None, resolver: ConflictResolution | None = None
    ) -> "Space[V]": ...

    @overload
    def space(
        self, prefix: str | bytes = "", *, codec: Codec[W], resolver: ConflictResolution | None = None
    ) -> "Space[W]": ...

    def space(
        self, prefix: str | bytes = "", *, codec: Codec[W] | None = None, resolver: ConflictResolution | None = None
    ) -> "Space[V] | Space[W]":
        """Return a space for the keys with a prefix. The prefix is added to keys in calls and removed from returned
        keys.

            users = db.space("user:", codec=codecs.msgpack(User))
            users.put("1", User("Ada", 36))           # the key is user:1

        `codec` converts the values. `resolver` combines concurrent values in a leaderless keyspace, see `get`.
        """
        return Space(self._inner.space(prefix, codec=codec, resolver=resolver), self._thread)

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
    ) -> "Space[V]":
        """Return a space for the same keys with other default options.

        fast = db.with_options(consistency="follower", max_staleness=5.0, timeout=0.5)
        carts = db.keyspace("carts").with_options(read="one", write="quorum", resolver="lww")  # leaderless
        before = db.with_options(as_of="5m")  # a read-only snapshot of five minutes ago
        """
        return Space(
            self._inner.with_options(
                consistency=consistency,
                acks=acks,
                timeout=timeout,
                max_staleness=max_staleness,
                as_of=as_of,
                read=read,
                write=write,
                sloppy=sloppy,
                resolver=resolver,
            ),
            self._thread,
        )

    def session(self, token: str | None = None) -> "Session[V]":
        """Return a space for the same keys with session guarantees, whichever replicas serve the requests.

            with db.session() as s:
                s.put("user:1", b"Ada")
                print(s.get("user:1"))  # from any replica that has it
            later = db.session(s.token)  # also in another process

        The session reads its own writes, its reads never return older data than before, and its writes are ordered
        after what it has read. In leader mode any replica can serve its reads (`consistency="follower"` is the
        default), in the other modes one replica is enough. If a replica is behind, it waits or another one is tried,
        within the timeout. A put without a `context` replaces the versions of the key that the session has seen.

        See `Session`. Raises InvalidRequest if the token is invalid. The first request raises WrongTimeline if the
        token is from another cluster.
        """
        from kvstore.client.sync.session import Session

        return Session(self._inner.session(token), self._thread)

    def info(self, *, timeout: float | str | None = None) -> KeyspaceInfo:
        """Return the settings of this keyspace: mode, replicas, limits, default options."""
        return self._thread.run(self._inner.info(timeout=timeout))

    def lock(self, name: Key, ttl: Ttl = 30, *, timeout: float | str | None = None) -> Lock:
        """Return a lock that has one holder at a time, for at most `ttl` unless it is renewed.

            with db.lock("report", ttl="1m", timeout=10) as lock:
                print(lock.fence)  # higher than that of every earlier holder

        Entering the block waits for other holders until the `timeout`, then it raises LockHeld. The lock is stored
        under the key `name`, where `get` shows its holder. It needs a keyspace with a leader. See `Lock` for the
        use of `fence`.
        """
        return Lock(self._inner.lock(name, ttl, timeout=timeout), self._thread)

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
    ) -> Watch[V]:
        """Watch the changes to one key, to keys with a prefix, or to all keys, from now on or from a cursor.

            with db.watch(prefix="user:", since=saved) as events:
                for event in events:  # event.kind: "put", "delete" …, see `EventKind`
                    print(event.key, event.value)
                    saved = event.cursor  # text, can be stored

        `snapshot=True` first returns all existing keys and then all later changes, without a gap. It does so again if
        the cursor is too old. Without it, this raises FeedCompacted. A cursor is valid as long as the logs of the
        partitions are kept (`raft.log_bytes_max`).

        `progress`: after this many seconds without a change there is a PROGRESS event with a current cursor. `outage`:
        a partition that is unreachable for this many seconds raises an error (default 60). After shorter outages the
        watch continues without losing changes.

        `group`: all watches with the same group share the partitions. Each event is handled by one of them, at least
        once, and the cluster stores their positions, so no cursor is needed. See `GroupWatch`.
        """
        if group is None:
            return Watch(
                AsyncWatch(self._inner, key, prefix, since=since, snapshot=snapshot, progress=progress, outage=outage),
                self._thread,
            )
        from kvstore.client.aio.group_watch import AsyncGroupWatch
        from kvstore.client.sync.group_watch import GroupWatch

        return GroupWatch(
            AsyncGroupWatch(
                self._inner, key, prefix, since=since, snapshot=snapshot, progress=progress, outage=outage, group=group
            ),
            self._thread,
        )

    @property
    def conflicts(self) -> Conflicts[V]:
        """Values of these keys that were dropped in conflicts, with methods to `list`, `show`, `restore` and `count`
        them.
        """
        return Conflicts(self._inner.conflicts, self._thread)

    def where(self, key: Key, *, timeout: float | str | None = None) -> KeyLocation:
        """Return where a key is stored: hash, partition, group, replicas, and the leader if known.

        print(db.where("user:1"))
        """
        return self._thread.run(self._inner.where(key, timeout=timeout))

    def partitions(self, *, timeout: float | str | None = None) -> list[Partition]:
        """Return the partitions of this keyspace with their replicas, and their leaders if known."""
        return self._thread.run(self._inner.partitions(timeout=timeout))

    def why_not_gc(self, key: Key, *, timeout: float | str | None = None) -> WhyNotGc:
        """Return why the tombstone of a deleted key is still kept. It is collected now if there is no reason to keep
        it.

            for node, why in (carts.why_not_gc("42")).objections.items():
                print(node, why)

        Raises WrongMode if the keyspace is not leaderless.
        """
        return self._thread.run(self._inner.why_not_gc(key, timeout=timeout))

    def outcome(
        self, operation: OperationReference, *, key: Key | None = None, timeout: float | str | None = None
    ) -> Outcome:
        """Return whether a write has taken effect. This is known for at least 10 minutes; later OperationExpired is
        raised.

            try:
                db.put("user:1", b"Ada")
            except kvstore.errors.KvError as error:
                if error.maybe_applied:
                    print(db.outcome(error))

        `operation` is the error, an OperationId or its text, or the result of `write`. If it is only an id and no `key`
        is given, all partitions of the keyspace are queried.
        """
        return self._thread.run(self._inner.outcome(operation, key=key, timeout=timeout))
