"""Finds the keys in which two keyspaces differ, a batch at a time.

One pass over both keyspaces, side by side, also finds the keys that only the target has. A watch, which begins before
the pass, names the keys that change. If it loses events, another watch and another pass begin. Neither supplies
values: each batch is read anew, so an old page or a repeated event cannot undo a later write.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from heapq import merge
from itertools import groupby, islice
from operator import attrgetter
from typing import Final

from kvstore.cli.context import CommandRefused
from kvstore.cli.copying.read_position import ReadPosition
from kvstore.cli.copying.writer import CopyWriter
from kvstore.cli.verbs.import_keys import BATCH_BYTES, BATCH_KEYS
from kvstore.client.aio.view import view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.basics.deadlines import clocks
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.visible_records import VisibleRecords
from kvstore.client.sync.space import Space
from kvstore.client.sync.watch import Watch
from kvstore.client.values.records import Record
from kvstore.client.values.results import Event, EventKind
from kvstore.core.errors import FeedCompacted, KvError
from kvstore.data_model.change_feed import Cursor

BATCH_KEYS_MIN: Final = 32
IDLE_S: Final = 0.05
"""Seconds without an event after which the gathered changes are copied."""
GATHER_S: Final = 0.25
QUIET_S: Final = 2.0
"""Seconds without a change after which the copy has caught up, if the source answers."""


class Copier:
    """Call `step` until `is_done`. After a KvError it can be called again."""

    def __init__(self, source: Space[bytes], target: Space[bytes], writer: CopyWriter, *, follows: bool) -> None:
        self._source = source
        self._target = target
        self._keyspace_ids = (source.info().id, target.info().id)
        self._holds_crdts = source.info().merges
        self._writer = writer
        self._follows = follows
        self._is_finishing = False
        self._clocks = clocks.get()
        self._resources = ExitStack()
        self._watch: Watch[bytes] | None = None
        self._position: ReadPosition | None = None
        self._scans: Iterator[list[Record[bytes]]] | None = None
        self._next_key: bytes | None = b""
        """Where the pass continues; None after its end."""
        self._batch: dict[bytes, None] = {}
        self._largest_bytes = 1
        self._quiet_since = self._clocks.monotonic()
        self.compared = 0
        """Number of keys that the latest pass has compared."""
        self.lag_s = 0.0
        """The age of the oldest change in the last batch."""
        self.has_caught_up = False
        self.last_changed_key: bytes | None = None
        """The key of the latest event that may come from a client."""

    @property
    def is_in_pass(self) -> bool:
        return self._next_key is not None

    @property
    def is_done(self) -> bool:
        if self._is_finishing:
            return self.has_caught_up
        return not (self._follows or self.is_in_pass or self._batch)

    @property
    def cursor(self) -> Cursor:
        """How far a following copy that `is_done` has read the changes of the source."""
        assert self._watch is not None, "it has caught up"
        return Cursor.parse(self._watch.cursor)

    @property
    def _batch_keys_max(self) -> int:
        """The size of a value that an event replaces is unknown, so each key counts as the largest so far."""
        return min(BATCH_KEYS, max(BATCH_KEYS_MIN, 8 * BATCH_BYTES // self._largest_bytes))

    def finish(self) -> None:
        """End after catching up once more, because the latest writes may not have reached the watch."""
        self._is_finishing = True
        self._on_activity()

    def step(self) -> None:
        """Copy one batch. Changes come first, so that the watch does not fall behind during a pass."""
        try:
            if self._follows:
                self._gather_changes()
            if self._next_key is not None:
                self._gather_differences(self._next_key)
                self._on_activity()

            if self._batch:
                self._copy_batch()
            elif self._clocks.monotonic() - self._quiet_since >= QUIET_S:
                self._confirm_quiet()
            self._check_keyspaces()
        except FeedCompacted:
            # The watch has lost changes, so the comparison begins again at the first key.
            self.close()
            self._next_key = b""
            self.compared = 0
        except KvError:
            self._scans = None
            self._on_activity()
            raise

    def _check_keyspaces(self) -> None:
        """Raise CommandRefused if the source or the target was replaced by a new keyspace of the same name.

        The client would continue in the new keyspace, about which the keys compared so far prove nothing.
        """
        for space, keyspace_id in zip((self._source, self._target), self._keyspace_ids, strict=True):
            info = space.info()
            if info.id != keyspace_id and not _was_split_from(space, keyspace_id):
                raise CommandRefused(f"keyspace {info.name} was replaced", "check its keys, then run the copy again")

    def _current_source(self) -> Space[bytes]:
        """Return the source. A multileader one gets a session, so that reads are no older than the watch."""
        source = self._source if self._position is None else self._source.session(self._position.token)
        if not self._holds_crdts:
            return source

        # A plain read has the first expiry of the parts of a CRDT. In the target, that would end all of them.
        with_last_expiry = VisibleRecords(Foundation(view_of(source))).keys
        return Space(AsyncSpace(view_of(with_last_expiry)), source._thread)  # noqa: SLF001

    def _copy_batch(self) -> None:
        keys = list(islice(self._batch, self._batch_keys_max))
        records = self._current_source().read_many(keys)
        self._check_keyspaces()
        changes_before = self._writer.written + self._writer.deleted
        self._writer.copy(records)
        for key in keys:
            del self._batch[key]
        if self._writer.written + self._writer.deleted > changes_before:
            self._on_activity()

    def _on_activity(self) -> None:
        self._quiet_since = self._clocks.monotonic()
        self.has_caught_up = False

    def _confirm_quiet(self) -> None:
        """Decide whether the copy has caught up, after a time without events.

        A source that does not answer sends no events either. So each partition is read, and then the watch once more.
        """
        for space in (self._source, self._target):
            list(space.scan(limit=1, keys_only=True))
        self._quiet_since = self._clocks.monotonic()
        if self._position is not None:
            self._batch |= dict.fromkeys(self._position.pop_uncovered())
        self.has_caught_up = not self._batch
        self._gather_changes()

    def _begin_watch(self) -> Watch[bytes]:
        is_multileader = self._source.info().mode == "multileader"
        watch = self._resources.enter_context(self._source.watch(progress=IDLE_S))
        self._position = ReadPosition(Cursor.parse(watch.cursor)) if is_multileader else None
        return watch

    def _gather_changes(self) -> None:
        self._watch = self._watch or self._begin_watch()
        until = self._clocks.monotonic() + GATHER_S
        self.lag_s = 0.0
        while len(self._batch) < self._batch_keys_max and self._clocks.monotonic() < until:
            event = next(self._watch)
            if event.kind == EventKind.PROGRESS:
                return
            self.has_caught_up = False
            if not self._is_cleanup(event):
                self._on_activity()
                self.last_changed_key = event.key or self.last_changed_key

            self.lag_s = max(self.lag_s, event.behind)
            if event.version is not None and event.version.wall:
                self.lag_s = max(self.lag_s, self._clocks.wall() - event.version.wall / 1_000)
            if event.key:
                self._batch |= dict.fromkeys([event.key] if self._position is None else self._position.advance(event))
                self._largest_bytes = max(self._largest_bytes, len(event.value or b""))

    def _is_cleanup(self, event: Event[bytes]) -> bool:
        """A multileader feed shows the removal of an expired value as a delete. The end must not wait for those."""
        may_be_cleanup = self._is_finishing and self._position is not None and event.kind == EventKind.DELETE
        return may_be_cleanup and not self._target.exists(event.key)

    def _gather_differences(self, start: bytes) -> None:
        self._scans = self._scans or self._scan_both(start)
        until = self._clocks.monotonic() + GATHER_S
        while len(self._batch) < self._batch_keys_max and self._clocks.monotonic() < until:
            records = next(self._scans, None)
            if records is None:
                self._next_key = None
                return
            key = records[0].key
            if len(records) == 1 or not self._writer.is_equal(*records):
                self._batch[key] = None
            self._largest_bytes = max(self._largest_bytes, *(len(each.content or b"") for each in records))
            self._next_key = key + b"\0"
            self.compared += 1

    def _scan_both(self, start: bytes) -> Iterator[list[Record[bytes]]]:
        """Yield the records of each key: that of one keyspace, or those of the source and the target."""
        key_of = attrgetter("key")
        both = merge(
            self._current_source().scan_records(start=start), self._target.scan_records(start=start), key=key_of
        )
        for _, records in groupby(both, key_of):
            yield list(records)

    def close(self) -> None:
        self._resources.close()
        self._watch = None
        self._scans = None
        self._on_activity()


def _was_split_from(space: Space[bytes], keyspace_id: int) -> bool:
    """Return whether a keyspace had this id before a split, which gives it a new one."""
    route = view_of(space).known_route()
    return route is not None and route.has_had_id(keyspace_id)
