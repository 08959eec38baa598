"""AsyncSpace: access to the keys of a keyspace, or to those with a common prefix, for asyncio.

Its reads and writes are in the base class, in `aio/data_space.py`. The methods here create the objects that build on
them: handles of CRDTs, locks, queues, watches, and other views of the keys. Most programs use few of these, so the
larger ones are imported lazily.
"""

from dataclasses import replace
from typing import overload

from kvstore.client.aio.conflicts import AsyncConflicts
from kvstore.client.aio.crdt_values import (
    AsyncCounter,
    AsyncFlag,
    AsyncMap,
    AsyncMaximum,
    AsyncMinimum,
    AsyncMultiRegister,
    AsyncRegister,
    AsyncSet,
    CrdtLocation,
)
from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.view import check_codec
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.arguments.keys import Key, encode_key
from kvstore.client.arguments.options import AcksLevel, ConflictResolution, ConsistencyLevel, ReplicaCount, Undecodable
from kvstore.client.arguments.times import AsOf, Ttl
from kvstore.client.basics.deadlines import Duration
from kvstore.client.basics.method_hints import takes_no_value, with_method_hints
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.routes.session_state import SessionTracker
from kvstore.client.values.codecs import Codec, V, raw
from kvstore.core.errors import InvalidRequest
lazy from kvstore.client.api.session import AsyncSession
lazy from kvstore.layers.coordination.election import AsyncElection
lazy from kvstore.layers.coordination.lease import AsyncLease
lazy from kvstore.layers.coordination.lock import AsyncLock
lazy from kvstore.layers.documents.documents import AsyncDocuments
lazy from kvstore.layers.groups.group_watch import AsyncGroupWatch
lazy from kvstore.layers.mirrors.mirror import AsyncMirror
lazy from kvstore.layers.parameters.parameters import AsyncParameters, open_parameters
lazy from kvstore.layers.queues.queue import AsyncQueue


@with_method_hints
class AsyncSpace(AsyncDataSpace[V]):
    """The keys of a keyspace, or those with a common prefix. A codec converts the values.

    Keys are str (stored as UTF-8) or bytes, and are returned as bytes; docs/reference/limits.md has their maximum
    length. Every call returns within its timeout (in seconds, default 5) or raises DeadlineExceeded. All errors inherit
    from `kvstore.errors.KvError`.
    """

    # --- CRDTs --------------------------------------------------------------------------------------------------------

    def counter(self, key: Key, *, ttl: Ttl | None = None) -> AsyncCounter:
        """Return a handle of a counter: `await db.counter("visits").add(3)`.

        With a `ttl` (see `put`) the counter expires that long after the first addition, and begins again at 0. Later
        additions do not change the time. With a leader it is rounded up to a second.
        """
        return AsyncCounter(CrdtLocation(self._view, key), ttl)

    @takes_no_value
    def set(self, key: Key) -> AsyncSet:
        """Return a handle of a set: `await db.set("cart:42").add("milk")`."""
        return AsyncSet(CrdtLocation(self._view, key))

    def register(self, key: Key) -> AsyncRegister:
        """Return a handle of a register, which keeps the newest value: `await db.register("motd").assign("hello")`."""
        return AsyncRegister(CrdtLocation(self._view, key))

    def multi_register(self, key: Key) -> AsyncMultiRegister:
        """Return a handle of a register that keeps all concurrently assigned values."""
        return AsyncMultiRegister(CrdtLocation(self._view, key))

    def flag(self, key: Key) -> AsyncFlag:
        """Return a handle of a flag: `await db.flag("dark-mode").enable()`."""
        return AsyncFlag(CrdtLocation(self._view, key))

    def maximum(self, key: Key) -> AsyncMaximum:
        """Return a handle that keeps the largest number assigned: `await db.maximum("highscore").assign(9000)`."""
        return AsyncMaximum(CrdtLocation(self._view, key))

    def minimum(self, key: Key) -> AsyncMinimum:
        """Return a handle that keeps the smallest number assigned."""
        return AsyncMinimum(CrdtLocation(self._view, key))

    def map(self, key: Key) -> AsyncMap:
        """Return a handle of a map, whose fields are CRDT values of any type, including maps.

        user = db.map("user:1")
        await user["tags"].add("admin")  # a field is used as a set by default
        await user.counter("visits").add()
        await user["address"].register("city").assign("London")
        """
        return AsyncMap(CrdtLocation(self._view, key))

    # --- locks and watches --------------------------------------------------------------------------------------------

    def lock(
        self,
        name: Key,
        ttl: Ttl | None = None,
        *,
        timeout: Duration | None = None,
        renew: bool | None = None,
        value: V | None = None,
    ) -> "AsyncLock":
        """Return a lock that has one holder at a time. It expires `ttl` (30 s) after it was acquired or last renewed.

            async with db.lock("report", ttl="1m", timeout=10) as lock:
                print(lock.fence)  # higher than that of every earlier holder

        Entering the block waits for other holders until the `timeout`, then it raises LockHeld. A timeout of 0 tries
        once, and `math.inf` waits without a limit.

        The client renews the lock until it is released. Only if you give a `ttl`, a lock from `acquire()` ends with it,
        which suits "at most once an hour". `renew=True` renews that one, too. `renew=False` renews none, not even in a
        `with` block, so a holder that hangs loses the lock.

        The lock occupies the key `name`, whose reads and writes raise WrongType meanwhile. `holder` returns the
        `value`, by default a text that names the process. It needs a keyspace with a leader. See `AsyncLock` for the
        use of `fence`.
        """
        return AsyncLock(Foundation(self._view).durable("locks"), name, ttl, timeout, renew=renew, value=value)

    def lease(self, ttl: Ttl = 10, *, reregister: bool = False) -> "AsyncLease[V]":
        """Return a lease, whose keys expire at most `ttl` after this process has died or lost contact with the cluster.

            async with db.lease(ttl=10) as lease:
                await lease.put("services/api/1", b"10.0.0.1:80")

        The client renews it in the background. With `reregister=True` it also writes the keys again after they have
        vanished, for example in a long outage. It needs a keyspace with a leader.
        """
        return AsyncLease(Foundation(self._view).durable("leases"), ttl, reregister)

    def election(self, name: Key, ttl: Ttl = 10) -> "AsyncElection[V]":
        """Return a candidate or observer of an election. A leader that fails is replaced after `ttl`.

            async with db.election("scheduler") as election:
                token = await election.campaign(b"10.0.0.1:80")

        Like a lock, the election occupies the key `name`. It needs a keyspace with a leader.
        """
        return AsyncElection(Foundation(self._view).durable("elections"), name, ttl)

    def queue(
        self, name: Key, *, visibility: Ttl = 30, attempts: int = 5, backoff: Ttl = 1, time_limit: Ttl | None = None
    ) -> "AsyncQueue[V]":
        """Return a job queue that is stored below `name/`. It needs a keyspace with a leader.

            await db.queue("mails").put(b"ada@example.org", delay="5m")

        A job is delivered again if its worker has neither finished nor renewed it within `visibility`. A `with` block
        renews its job, at most for `time_limit`. After an exception a job waits for `backoff`, which doubles each time.
        When it has used up its `attempts`, it becomes a dead letter.
        """
        jobs = self._view.below(encode_key(name) + b"/", self._view.codec)
        return AsyncQueue(
            AsyncSpace(jobs), Foundation(jobs).durable("queues").as_layer(), visibility, attempts, backoff, time_limit
        )

    async def parameters(
        self,
        name: Key,
        shape: tuple[int, ...],
        *,
        workers: int = 1,
        delay: int | None = None,
        dtype: str = "float32",
        block: int = 1024,
    ) -> "AsyncParameters":
        """Create or open a numpy array to which `workers` add, stored below `name/` in keys of `block` numbers.

        A worker runs at most `delay` iterations ahead of the slowest: 0 is sequential, None is eventual consistency.
        Raises WrongType if the array exists with other settings, and WrongMode outside leader mode.
        """
        return await open_parameters(
            Foundation(self._view), name, shape=shape, dtype=dtype, block=block, workers=workers, delay=delay
        )

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: str | bytes = "",
        since: str | None = None,
        snapshot: bool = False,
        progress: Duration | None = None,
        outage: Duration | None = None,
        group: str | None = None,
        skip_gaps: bool = False,
        expirations: bool = False,
        undecodable: Undecodable = "raise",
        timeout: Duration | None = None,
    ) -> AsyncWatch[V]:
        """Watch the changes to one key, to keys with a prefix, or to all keys, from now on or from a cursor.

            async with db.watch(prefix="user:", since=saved) as events:
                async for event in events:  # event.kind: "put", "delete" …, see `EventKind`
                    print(event.key, event.value)
                    saved = event.cursor  # text, can be stored

        `snapshot=True` first returns all existing keys and then all later changes, without a gap. It does so again if
        the cursor is too old. Without it, this raises FeedCompacted. A cursor is valid as long as the logs of the
        partitions are kept (docs/reference/watches.md). The snapshot is complete with the first event whose
        `during_snapshot` is false. For a cache, use `mirror`, which also drops expired keys.

        `progress`: after this many seconds without a change there is a PROGRESS event with a current cursor. `outage`:
        a partition that is unreachable for this many seconds raises an error (default 60). After shorter outages the
        watch continues without losing changes. `timeout`: waiting this many seconds for an event raises
        DeadlineExceeded, after which the watch can be used further.

        `group`: all watches with the same group share the partitions. Each event is handled by one of them, at least
        once, and the cluster stores their positions, so no cursor is needed. A new group begins at the present, or
        with `snapshot=True` at the existing keys. It keeps its first key or prefix, and refuses others.

        The keyspace keeps the events that a group has not handled, up to its `feed_bytes_max`. If any are lost, also by
        a restore or a recovery, the group raises FeedCompacted. With `snapshot=True` it gets a COMPACTED event and the
        present keys instead, and with `skip_gaps=True` that event and the changes that are left.

        `expirations=True` adds an EXPIRE event for each value that expires. It needs a keyspace with a leader and with
        history. A group's events are kept until it has handled them. Without a group, the watch raises FeedCompacted if
        such events have left the history; iterate again to get the writes.

        `undecodable` says what follows a value that the codec cannot read. "raise": CodecError, and the watch stays
        before it. "skip": a warning in the log. "report": an UNDECODABLE event with the bytes, to set them aside.
        """
        if skip_gaps and (group is None or snapshot):
            raise InvalidRequest("skip_gaps is for a watch with a group and without snapshot=True: leave it out")
        if group is None:
            return AsyncWatch(
                self._view.unguarded(),
                key,
                prefix,
                since=since,
                snapshot=snapshot,
                progress=progress,
                outage=outage,
                expirations=expirations,
                undecodable=undecodable,
                timeout=timeout,
            )
        return AsyncGroupWatch(
            Foundation(self._view),
            key,
            prefix,
            since=since,
            snapshot=snapshot,
            progress=progress,
            outage=outage,
            expirations=expirations,
            undecodable=undecodable,
            timeout=timeout,
            group=group,
            skip_gaps=skip_gaps,
        )

    def mirror(self, prefix: str | bytes = "", *, local_expiry: bool | None = None) -> "AsyncMirror[V]":
        """Return a local, read-only mapping of the keys with a prefix, which a watch keeps current.

            async with db.mirror("config/") as config:
                print(config.get("config/theme"))

        It drops expired keys and recovers from lost events, in every mode. Reading a key raises what `get` would
        raise: ConflictError for siblings, unless the space has a resolver, and CodecError for an unreadable value.

        While it cannot reach the cluster, it cannot know whether a key has expired or was renewed. So reading a key
        after its expiry time raises Unavailable. `local_expiry=True` drops such keys by the local clock, which suits
        sessions and permissions. `local_expiry=False` keeps them, which suits the addresses of servers. They then also
        stay for five seconds after the outage, and up to a minute after a restore, so that leases can register again.
        """
        return AsyncMirror(Foundation(self._view), prefix, local_expiry)

    # --- other views --------------------------------------------------------------------------------------------------

    @overload
    def space(
        self, prefix: str | bytes = "", *, codec: None = None, resolver: ConflictResolution | None = None
    ) -> "AsyncSpace[V]": ...

    @overload
    def space[W](
        self, prefix: str | bytes = "", *, codec: Codec[W], resolver: ConflictResolution | None = None
    ) -> "AsyncSpace[W]": ...

    def space[W](
        self, prefix: str | bytes = "", *, codec: Codec[W] | None = None, resolver: ConflictResolution | None = None
    ) -> "AsyncSpace[V] | AsyncSpace[W]":
        """Return a space for the keys with a prefix. The prefix is added to keys in calls and removed from returned
        keys.

            users = db.space("user:", codec=codecs.msgpack(User))
            await users.put("1", User("Ada", 36))           # the key is user:1

        `codec` converts the values. `resolver` combines concurrent values in a leaderless keyspace, see `get`.
        """
        view = self._view.with_options(self._view.options.changed(resolver=resolver))
        if codec is None:
            return AsyncSpace(view.below(prefix, view.codec))
        check_codec(codec)
        return AsyncSpace(view.below(prefix, codec))

    def with_options(
        self,
        *,
        consistency: ConsistencyLevel | None = None,
        acks: AcksLevel | None = None,
        timeout: Duration | None = None,
        max_staleness: Duration | None = None,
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
        options = self._view.options.changed(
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
        return AsyncSpace(self._view.with_options(options))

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
        options = replace(self._view.options, session=SessionTracker(token))
        return AsyncSession(self._view.with_options(options))

    def documents[D](self, prefix: Key, kind: type[D]) -> "AsyncDocuments[D]":
        """Return the documents below a prefix: `await db.documents("users/", User).find(name="Ada")`."""
        return AsyncDocuments(self.space(prefix, codec=raw), kind)

    @property
    def conflicts(self) -> AsyncConflicts[V]:
        """Values of these keys that were dropped in conflicts, with methods to `list`, `show`, `restore` and `count`
        them. For the keys that are in conflict now, use `scan_records(siblings_only=True)`.
        """
        return AsyncConflicts(self._view)
