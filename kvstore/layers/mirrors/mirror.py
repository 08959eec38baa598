"""AsyncMirror: a local mapping of the keys with a prefix, which a watch keeps current.

One task applies the events of a watch with a snapshot, and begins another watch if that one fails. A second task
removes expired keys, because only some keyspaces have events for those. It first reads a key that is due: the watch may
lag behind its renewal, or the local clock may be ahead. If that read fails, the key is *overdue*: it may have expired
or been renewed. A mirror of sessions must drop it, and one of addresses must keep it. So `local_expiry` decides, and
without that choice a read of the key raises.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, Mapping, ValuesView
from functools import partial
from math import inf
from types import TracebackType
from typing import Any, Final, Self

from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.arguments.keys import Key, encode_key_part
from kvstore.client.basics.deadlines import Duration, clocks, seconds_of
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.visible_records import VisibleRecords
from kvstore.client.values.records import Record
from kvstore.client.values.results import Event, EventKind, record_of_event
from kvstore.clocks.versions import CausalVersion
from kvstore.core.errors import DeadlineExceeded, InvalidRequest, KvError, Unavailable, UnknownKeyspace
from kvstore.layers.mirrors.mirror_state import Change, MirrorState, Unreadable

CHECK_INTERVAL_S: Final = 0.25
RETRY_S: Final = 1.0
EXPIRY_READ_S: Final = 2.0
"""The timeout of the read that confirms an expiry."""
GRACE_S: Final = 5.0
"""Seconds after an outage for which `local_expiry=False` keeps expired keys, so that leases can register again."""
LEASE_S_MAX: Final = 60.0
"""Likewise it keeps a key that a restore has removed until its expiry, if that is at most this far away."""
DUE_KEYS_MAX: Final = 10_000

log = logging.getLogger("kvstore.client")


def _readable[V](value: V | Unreadable) -> V:
    if isinstance(value, Unreadable):
        value.raise_error()
    return value


def _is_replaced(event: Event[bytes]) -> bool:
    """Return whether an event is a late write, which the later state of its key follows. Readers must not see it."""
    return event.more and isinstance(event.version, CausalVersion)


class AsyncMirror[V](Mapping[bytes, V]):
    """A read-only mapping of keys that stays current. Created by `mirror()` and used as a context manager.

        async with db.mirror("config/") as config:
            print(config.copy())
            async for change in config.changes():
                print(change.kind, change.key, change.value)

    The block begins when all keys are loaded. Reads are local, and keys may be given as text. While the cluster is
    unreachable, the mirror keeps its values, sets `is_cut_off`, and tries again without a limit.

    A key with siblings, or with a value that the codec cannot read, is in the mirror. Reading it raises ConflictError
    or CodecError, as `get` does, and so do `copy`, `items` and `values`. A space with `resolver="lww"` takes the newest
    sibling.

    If a key's expiry time passes in an outage, the mirror cannot know whether it was renewed. Reading that key raises
    Unavailable, and so does each call on all keys, unless `mirror` was given `local_expiry`.

    `is_cut_off` can take 12 seconds to become true, and an expiry three to be noticed in an outage. The mirror also
    serves old values while it reloads. To be sure, read the key from the cluster.
    """

    def __init__(self, base: Foundation[V], prefix: str | bytes, local_expiry: bool | None) -> None:
        self._base = base
        self._client = base.client_id
        self._records = VisibleRecords(base)
        self._prefix = prefix
        self._stored_prefix = base.prefix + encode_key_part(prefix)
        self._local_expiry = local_expiry

        self._new_state: Callable[[], MirrorState[V]] = partial(MirrorState, base.codec, self._records.resolver)
        self._state = self._new_state()
        self._watch = self._new_watch()
        self._tasks: list[asyncio.Task[None]] = []
        self._changed = asyncio.Event()
        self._has_begun = False
        self._is_closed = False
        self._is_unanswered = False
        """Whether the latest read of due keys has failed."""
        self._keeps_expired_until = -inf
        """The end of the grace period after an outage."""
        self._has_overdue_keys = False
        """Whether it keeps keys beyond their expiry time, because of an outage."""

        self.is_complete: bool = False
        """Whether all keys are loaded. It is false while they are loaded again after lost events."""
        self.is_cut_off: bool = False
        """Whether the content may be out of date, because a partition is or was unreachable or lags, or the mirror is
        closed.
        """
        self.error: KvError | None = None
        """Why the watch has failed, until another one has loaded the keys."""

    # --- reading ------------------------------------------------------------------------------------------------------

    def _values(self) -> dict[bytes, V | Unreadable]:
        self._base.check_not_forked(self._client, "mirror")
        if not self._has_begun:
            raise InvalidRequest("a mirror must be used as a context manager: `async with db.mirror(…) as mirror`")
        return self._state.values

    def _certain_values(self, key: bytes | None = None) -> dict[bytes, V | Unreadable]:
        """Return the values. Raises Unavailable if `key` is overdue, or without a key if any is."""
        values = self._values()
        if self._is_closed:
            raise InvalidRequest(
                "this mirror is closed, so its keys may have changed or expired: read it inside its block, or keep the "
                "result of its copy()"
            )
        has_uncertain_keys = self._has_overdue_keys and self._local_expiry is None
        if has_uncertain_keys and (key is None or self._state.is_due(key, clocks.get().wall())):
            raise Unavailable(
                f"the expiry time of {'a key' if key is None else repr(key)} has passed, and the mirror cannot ask the "
                "cluster whether it was renewed. Try again later, or call mirror with local_expiry=True to drop such "
                "keys (for sessions), or with local_expiry=False to keep them (for the addresses of servers)"
            )
        return values

    def __getitem__(self, key: Key) -> V:
        encoded = encode_key_part(key)
        return _readable(self._certain_values(encoded)[encoded])

    def __contains__(self, key: Any) -> bool:
        encoded = encode_key_part(key)
        return encoded in self._certain_values(encoded)

    def __len__(self) -> int:
        return len(self._certain_values())

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._certain_values().copy())

    def copy(self) -> dict[bytes, V]:
        """Return the present content. Unlike `dict(mirror)`, this cannot fail because a key vanishes meanwhile."""
        return {key: _readable(value) for key, value in self._certain_values().copy().items()}

    def items(self) -> ItemsView[bytes, V]:
        """Return the present keys with their values."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """Return the present values."""
        return self.copy().values()

    async def changes(self, *, timeout: Duration | None = None) -> AsyncIterator[Change[V]]:
        """Return each change since the keys were first loaded, once, until the mirror is closed.

        A write of the same value is no change. If hundreds of changes are unread, those of one key are combined. Raises
        DeadlineExceeded after `timeout` seconds without a change. If a key gets siblings or an unreadable value, this
        raises the error of `get` in place of that change. Call it again for the later changes.
        """
        while (change := await self._next_change(timeout)) is not None:
            yield change

    async def _next_change(self, timeout: Duration | None) -> Change[V] | None:
        self._values()  # raises after a fork, or before the mirror has begun
        timeout_s = None if timeout is None else seconds_of(timeout)
        try:
            async with asyncio.timeout(timeout_s):
                while self._tasks and not self._state.unread:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            raise DeadlineExceeded(f"the mirror had no change within {timeout_s:g} s") from None
        return self._state.pop_change() if self._state.unread else None

    # --- following ----------------------------------------------------------------------------------------------------

    def _new_watch(self) -> AsyncWatch[bytes]:
        return self._records.watch(self._prefix).with_short_polls()

    async def _load(self) -> None:
        """Begin another watch, and read it to the end of its snapshot."""
        self._state.has_ordered_versions = (await self._records.keys.info()).mode != "multileader"
        self._watch = self._new_watch()
        self._begin_snapshot()

        try:
            while not self.is_complete:
                self._on_event(await anext(self._watch))
        except BaseException:
            self._watch.close()
            raise

        self.error = None
        self._update_cut_off()

    def _begin_snapshot(self) -> None:
        self.is_complete = False
        self._state.begin_snapshot()

    def _on_event(self, event: Event[bytes]) -> None:
        wall = clocks.get().wall()
        if event.kind == EventKind.COMPACTED:
            self._begin_snapshot()
        elif event.key and not _is_replaced(event):
            self._state.apply(record_of_event(event), wall)

        if not self.is_complete and not event.during_snapshot:
            # A watch fails with UnknownKeyspace when a restore replaces its keyspace. The backup may lack the keys of
            # running leases, which can register them again. So a missing key that expires within `LEASE_S_MAX` stays
            # until its expiry.
            awaits_leases = isinstance(self.error, UnknownKeyspace) and self._local_expiry is False
            self._state.end_snapshot(wall + LEASE_S_MAX if awaits_leases else wall)
            self.is_complete = True
        self._changed.set()

    async def _follow(self) -> None:
        while True:
            try:
                if self.error is not None:
                    await self._load()
                async for event in self._watch:
                    self._on_event(event)
            except KvError as error:
                if type(error) is not type(self.error):
                    log.warning("the mirror of %r is cut off, and tries again: %s", self._stored_prefix, error)
                self._watch.close()
                self.error = error
                self.is_cut_off = True
            await asyncio.sleep(RETRY_S)

    def _update_cut_off(self) -> None:
        has_no_events = self.error is not None or self._watch.is_cut_off()
        if has_no_events:
            self._keeps_expired_until = self._base.clock() + GRACE_S

        # Unconfirmed keys are those that the mirror still has, although its latest snapshot lacked them.
        has_missing_keys = self.is_complete and self._state.has_unconfirmed_keys
        self.is_cut_off = has_no_events or has_missing_keys or self._is_unanswered or self._has_overdue_keys

    # --- expiry -------------------------------------------------------------------------------------------------------

    async def _check_regularly(self) -> None:
        while True:
            await asyncio.sleep(RETRY_S if self._is_unanswered else CHECK_INTERVAL_S)
            self._update_cut_off()
            await self._remove_expired(clocks.get().wall())

    async def _remove_expired(self, wall: float) -> None:
        due = self._state.pop_due(wall, DUE_KEYS_MAX)
        answers = await self._read_due(due)

        is_in_grace = self._local_expiry is False and self._base.clock() < self._keeps_expired_until
        has_overdue_keys = False
        for record in due:
            answer = answers.get(record.key)
            is_confirmed = answer is not None and (answer.exists or not is_in_grace)
            if is_confirmed or self._local_expiry:
                self._state.expire(record, answer, wall)
            else:
                self._state.postpone(record)
                has_overdue_keys = True
        self._has_overdue_keys = has_overdue_keys  # in one step, because the blocking client reads on another thread

        # A reader of the changes must find `is_cut_off` set if a key has expired only by the local clock.
        self._update_cut_off()
        if due:
            self._changed.set()

    async def _read_due(self, due: list[Record[bytes]]) -> dict[bytes, Record[bytes]]:
        """Return what the cluster has for these keys; nothing if it does not answer."""
        keys = [record.key for record in due]
        try:
            answers = await self._records.keys.read_many(keys, timeout=EXPIRY_READ_S) if keys else {}
        except KvError:
            self._is_unanswered = True
            return {}

        if self._is_unanswered:
            self._keeps_expired_until = self._base.clock() + GRACE_S
        self._is_unanswered = False
        return answers

    # --- start and end ------------------------------------------------------------------------------------------------

    async def begin_early(self) -> Self:
        """Load the keys and begin to follow them. The blocking client does this within `mirror()`."""
        if not self._tasks:
            self._state = self._new_state()  # an earlier block's keys may have expired since
            self._has_overdue_keys = False
            await self._load()
            self._state.unread.clear()
            self._has_begun = True
            self._tasks = [self._base.tasks.start(each) for each in (self._follow(), self._check_regularly())]
            self._base.tasks.add_release(self.close)
        self._is_closed = False
        return self

    async def __aenter__(self) -> Self:
        await self.begin_early()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop following the keys. Reads raise InvalidRequest from now on, so call `copy` first to keep them."""
        self._refuse_reads()
        if self._client != self._base.client_id:
            return  # the tasks belong to the parent of this process

        self._base.tasks.remove_release(self.close)
        while self._tasks:
            task = self._tasks.pop()
            task.cancel()
            self._base.tasks.await_on_close(task)

        self._watch.close()
        self.is_cut_off = True
        self._changed.set()

    def _refuse_reads(self) -> None:
        """May run on any thread."""
        self._is_closed = True

    def __repr__(self) -> str:
        state = ""
        if self.is_cut_off:
            state = ", cut off"
        elif not self.is_complete:
            state = ", loading"
        return f"<AsyncMirror of {self._prefix!r}: {len(self._state.values)} keys{state}>"
