"""Foundation: what a layer gets of the client."""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from math import inf
from random import Random
from typing import Any

from kvstore.client.aio.claims import (
    add_claims,
    find_own_claim,
    keep_claimed,
    known_claim,
    may_have_claims,
    release_claim,
    try_to_claim,
)
from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.arguments.keys import Key, WriteCondition
from kvstore.client.arguments.options import TIMEOUT_DEFAULT_S, Options
from kvstore.client.arguments.times import Ttl, ttl_ms_of
from kvstore.client.basics.deadlines import Duration
from kvstore.client.basics.tasks import TaskScope
from kvstore.client.foundation.transactions import as_layer
from kvstore.client.routes.known_claims import KnownClaim
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.transactions.scopes import check_plain_call
from kvstore.client.values import codecs
from kvstore.client.values.codecs import Codec
from kvstore.client.values.records import KeyspaceInfo, Record
from kvstore.clocks.causality import Versions
from kvstore.clocks.versions import Version
from kvstore.core.claims import Claim, Layer
from kvstore.core.errors import InvalidRequest, KvError
from kvstore.core.ids import ClientId
from kvstore.core.staged_names import final_name
from kvstore.data_model.commands import Kind
lazy from kvstore.client.foundation.lock_table import LockTable
lazy from kvstore.client.foundation.turn import Turn
lazy from kvstore.client.rpc.entry_scan import Entries, EntryScan
lazy from kvstore.indexing.entry_pages import EntryRange


class Foundation[V]:
    """The keys of a layer's object, with transactions, watches, time, ids, and tasks that end with the client."""

    def __init__(self, view: KeyspaceView[V], *, row_codec: Codec[bytes] = codecs.raw) -> None:
        # Renewals and calls with `tx=` are allowed inside a transaction. The others call `check_plain_call`.
        self._view = view.unguarded().with_codec(row_codec)
        self._runtime = view.runtime

        self.keyspace = view.keyspace
        self.prefix = view.prefix
        self.codec = view.codec
        """Converts the values of the application. A layer applies it itself, since its own rows have other forms."""
        self.keys = AsyncDataSpace(self._view)
        """The keys below the prefix, with values as bytes."""
        self.has_found_keyspace = False
        """Whether `info` has ever succeeded. If so, a missing keyspace is not a misspelled name."""

    # --- keys and transactions ----------------------------------------------------------------------------------------

    @staticmethod
    def of[W](keys: AsyncDataSpace[W] | AsyncTransactionSpace[W]) -> "Foundation[W]":
        """Return the foundation for the keys of a space or a transaction. Its own calls are in no transaction."""
        return Foundation(view_of(keys))

    def below(self, prefix: str | bytes) -> "Foundation[V]":
        """Return the keys that have a further prefix."""
        return Foundation(self._view.below(prefix, self.codec))

    def with_codec[W](self, codec: Codec[W]) -> "Foundation[W]":
        return Foundation(self._view.with_codec(codec))

    def as_stored(self) -> "Foundation[V]":
        """Return a foundation whose `keys` and watches have the values in their stored form, as locks need them."""
        return Foundation(self._view.with_codec(self.codec), row_codec=codecs.stored)

    def of_keyspace(self, name: str, timeout_s: float = TIMEOUT_DEFAULT_S) -> "Foundation[bytes]":
        """Return all keys of a keyspace, without the application's codec, session and other options."""
        return keyspace_foundation(self._runtime, name, timeout_s)

    def durable(self, what: str) -> "Foundation[V]":
        """Return the same keys with linearizable reads, and with writes that survive the loss of a leader.

        Raises InvalidRequest, which names `what`, if the application has asked for a snapshot or for weaker writes.
        """
        return Foundation(self._view.with_options(self._view.options.durable(what)).with_codec(self.codec))

    def stored_key(self, key: Key) -> bytes:
        """Add the prefix to a key. Raises InvalidRequest or KeyTooLarge."""
        return self._view.stored_key(key)

    def keys_in(self, tx: AsyncTransactionSpace[Any]) -> AsyncTransactionSpace[bytes]:
        """Return `keys` in the application's transaction, which may have begun in any space."""
        if not isinstance(tx, AsyncTransactionSpace):
            raise InvalidRequest(f"tx must be a transaction, got {tx!r}")
        keys = tx.keyspace(self.keyspace).space(self.prefix)
        return as_layer(keys) if self._view.options.layer_mark else keys

    def check_plain_call(self, corrected: str = "") -> None:
        """Raise InvalidRequest inside a transaction. `corrected` is the call with `tx`, if there is one."""
        check_plain_call(self._view, corrected)

    async def info(self, timeout: Duration | None = None) -> KeyspaceInfo:
        """Return the settings of the keyspace that has the name now. It usually needs no request."""
        info = await self.keys.info(timeout=timeout)
        self.has_found_keyspace = True
        return info

    @property
    def is_being_replaced(self) -> bool:
        """After UnknownKeyspace: whether a keyspace has the name again, or a restore is filling one for it."""
        cluster_map = self._runtime.cluster_map
        is_being_filled = self.keyspace in map(final_name, cluster_map.staged_names)
        return is_being_filled or cluster_map.id_of(self.keyspace) is not None

    def is_of_present_keyspace(self, key: bytes, version: Version) -> bool:
        """Return whether a version names the key's present partition. A restored keyspace has new partition ids."""
        route = self._runtime.cluster_map.used_routes.get(self.keyspace)
        return route is not None and route.version_id_of(self.prefix + key) == version.group

    def decoded[W](self, prefix: bytes, codec: Codec[W]) -> AsyncDataSpace[W]:
        """Return those of `keys` that have a further prefix, with a codec, so that a resolver gets its values."""
        return AsyncDataSpace(self._view.below(prefix, codec))

    @staticmethod
    async def overwrite[W](
        keys: AsyncDataSpace[W], key: Key, value: W, ttl: Ttl | None, check: Callable[[Record[W]], None]
    ) -> Record[W]:
        """Put with `replace=True`, unless `check` raises for the record that this would replace. Return that record."""
        view = view_of(keys)
        stored, deadline, terms = view.stored_key(key), view.deadline(None), WriteCondition(ttl_ms=ttl_ms_of(ttl))
        route, row, receipt = await view.read_before_write(stored, deadline, view.options)
        check(record := view.record(route, stored, row, receipt))

        if isinstance(row, Versions):
            terms = terms._replace(context=view.context_to_overwrite(route, stored, row))
        data = view.encode_checked(value, stored, route)
        await keys._write_with_receipt(Kind.PUT.value, key, data, terms, deadline, view.options)  # noqa: SLF001
        return record

    async def put_lasting(self, key: Key, value: bytes) -> None:
        """Replace what a read finds by a value that never expires, whatever the default ttl of the keyspace is."""
        await self.keys._put_until(key, value, None, await self.keys.read(key))  # noqa: SLF001

    async def entries(self, prefix: bytes, wanted: EntryRange, limit: int, patience_s: float) -> Entries:
        """Without a leader: return the first entries that the replicas derive from the documents below a prefix.

        `patience_s` is how long it waits for replicas that build the index.
        """
        view = self._view
        documents = view.range_of(prefix, b"", b"", limit, keys_only=False)
        scan = EntryScan(self._runtime, view.route, documents, view.options, lambda: view.deadline(None))
        return await scan.entries(wanted, self.clock() + patience_s)

    # --- claims -------------------------------------------------------------------------------------------------------

    def as_layer(self) -> "Foundation[V]":
        """Return the same keys, for writes that may change claimed keys."""
        return Foundation(self._view.of_layer().with_codec(self.codec))

    async def claim(self, layer: Layer) -> None:
        """Let the nodes refuse other writes to the layer's keys. Call it before each write; it usually sends nothing.

        It does without the claim while the metadata is unavailable or a node runs 1.0. Raises InvalidRequest at the
        limits.
        """
        await keep_claimed(self._view, layer)

    async def claim_later(self, layer: Layer) -> None:
        """Claim in the background, for a call that must neither wait nor fail because of that."""
        with suppress(KvError):
            await keep_claimed(self._view, layer, waits=False)

    async def may_claim(self) -> bool:
        """Return whether the keyspace has a leader, and no node runs 1.0."""
        return await may_have_claims(self._view, self.deadline(None))

    async def find_claim(self, layer: Layer) -> Claim | None:
        """Ask a node for the claim of the layer at this prefix."""
        return await find_own_claim(self._view, layer, self.deadline(None))

    async def add_claim(self, layer: Layer) -> bool:
        """Claim now, or raise. Return whether all nodes have confirmed it."""
        return await add_claims(self._view, [Claim(self.prefix, layer)], self.deadline(None))

    async def try_to_claim(self, layer: Layer, *, is_checked: bool = False) -> bool:
        """Like `add_claim`, but an outage only makes it return False after a short wait."""
        return await try_to_claim(self._view, Claim(self.prefix, layer, is_checked))

    async def release_claim(self, layer: Layer) -> bool:
        """Allow plain writes again, and return whether there was a claim. An outage of the metadata leaves it."""
        return await release_claim(self._view, layer)

    async def known_claim(self, layer: Layer) -> KnownClaim:
        """Return what all objects of this client remember of the layer at this prefix."""
        return await known_claim(self._view, layer)

    # --- waiting ------------------------------------------------------------------------------------------------------

    def watch(self, key: Key | None = None, *, prefix: str | bytes = "", **options: Any) -> AsyncWatch[bytes]:
        """Watch some of `keys`, with the options of a space's `watch`, but without a group."""
        return AsyncWatch(self._view, key, prefix, **options)

    async def turn(self, key: Key, ttl_s: float, deadline: float) -> Turn:
        """Return a place in the queue of those that wait for a key, without taking it yet. It needs a leader."""
        return Turn(self._runtime, await self._view.route(deadline), self.stored_key(key), ttl_s)

    async def lock_table(self) -> LockTable:
        """Return the leader's locks, with which waiting clients can form a line."""
        return LockTable(self._runtime, await self._view.route(self.deadline(None)))

    async def prepare_clean_up(self, keys: AsyncDataSpace[bytes], timeout: Duration | None) -> None:
        """Let a clean-up write these keys while the client closes, when it looks up no route any more."""
        view = view_of(keys)
        await view.write_batcher(view.deadline(timeout), view.options)

    def renewing(self) -> AbstractContextManager[None]:
        """Let the calls of this block overtake those that wait, because they renew or release what others wait for."""
        return self._runtime.dispatcher.lease_priority()

    # --- time ---------------------------------------------------------------------------------------------------------

    def clock(self) -> float:
        """Read the client's monotonic clock, in seconds. It is virtual in a simulation."""
        return self._runtime.clock()

    @property
    def latest_timestamp(self) -> int:
        """The latest time of the cluster that this client has seen. `snapshot_time` returns the present one."""
        return self._runtime.latest_timestamp

    @property
    def reads_the_past(self) -> bool:
        """Whether the application has asked for a snapshot, with `as_of`."""
        return self._view.options.snapshot is not None

    @property
    def has_session(self) -> bool:
        return self._view.options.session is not None

    @property
    def timeout_s(self) -> float:
        """The timeout of a call that is given none."""
        return self._view.options.timeout_s

    def deadline(self, timeout: Duration | None) -> float:
        """Return the time of `clock` at which a call that begins now must end. Raises DeadlineExceeded."""
        return self._view.deadline(timeout)

    def seconds_until(self, deadline: float) -> float:
        """Return the rest of a call's time as the timeout of another call."""
        return self._view.seconds_until(deadline)

    def round_trip_s(self, key: Key) -> float:
        """Return the shortest round trip to the leader of a key in seconds; 0 if it is not known."""
        route = self._view.known_route()
        leader = route and self._runtime.cluster_map.leader_of(route.partition_id_of(self.stored_key(key)))
        measured = (each.round_trip_s for each in self._runtime.pool.connections if leader and each.node == leader)
        return min((each for each in measured if each < inf), default=0.0)

    # --- ids ----------------------------------------------------------------------------------------------------------

    @property
    def client_id(self) -> ClientId:
        """A forked child has another one. So an object that keeps it can tell that it belongs to the parent."""
        return self._runtime.operation_ids.client

    def check_not_forked(self, client_id: ClientId, what: str) -> None:
        """Raise InvalidRequest, which names `what`, unless this is still the `client_id`."""
        self._runtime.check_not_forked(client_id, what)

    def new_id(self) -> str:
        """Return an id that is unique in the cluster. Those of one client increase."""
        return f"{self.client_id:016x}{self._runtime.operation_ids.allocate(1):012x}"

    @property
    def rng(self) -> Random:
        """The client's random numbers, which a simulation seeds."""
        return self._runtime.rng

    def describe_process(self) -> str:
        """Return the text by which others recognize this process, for example as the holder of a lock."""
        return self._runtime.describe_process()

    # --- the client ---------------------------------------------------------------------------------------------------

    @property
    def tasks(self) -> TaskScope:
        return self._runtime.tasks

    @property
    def generation(self) -> object:
        """Another object when the client begins anew on another event loop: after a fork, or in the next test."""
        return self._runtime.cluster_map

    @property
    def is_closed(self) -> bool:
        return self._runtime.closed

    def check_loop(self) -> None:
        """Raise RuntimeError outside the client's event loop. Calls of `keys` check that themselves."""
        self._runtime.check_loop()


def keyspace_foundation(
    runtime: ClientRuntime, keyspace: str, timeout_s: float = TIMEOUT_DEFAULT_S
) -> Foundation[bytes]:
    """Return all keys of a keyspace with the default options, for a part of the client that has no space."""
    return Foundation(KeyspaceView(runtime, keyspace, b"", codecs.raw, Options(timeout_s=timeout_s)))
