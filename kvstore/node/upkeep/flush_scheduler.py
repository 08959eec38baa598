"""Schedules the writing of applied values to disk: slice by slice, oldest first, and never much at once.

Replicas apply writes to memory. A *flush* writes these dirty rows to disk, after which the log can be cut. The node
calls `step` at the end of each of its steps. A replica with dirty rows is due for a flush after `flush_interval_ms`, or
earlier if it has many or space is short. After the flush, its memory is freed a little in each step.

A *slice* is the content of one commit: as many rows as an engine transaction can have without delaying the next one
noticeably. It is built over several steps, because everything in a step waits for that work. For the same reason, a
step with messages, replies or log writes leaves the work to the next step, which follows at once. There is one slice at
a time, being built or on its way to the disk.

A step may apply more writes than it flushes rows. So steps flush more rows while flushes are behind, which slows the
writers down evenly. Otherwise they would reach `unflushed_bytes_max`, and wait seconds for the end of the flush.
"""

from typing import Final

from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.ids import NEVER, Instant, Millis, ReplicaSetId
from kvstore.data_model.watch_groups import quota_of
from kvstore.node.config import StorageConfig
from kvstore.node.leader.state.shared_state import SharedState
from kvstore.node.metadata.group import MetadataGroup
from kvstore.node.replicas.kinds import AnyReplica, DataReplica
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.output import StepOutput
from kvstore.node.storage.pacer import SlicePacer
from kvstore.storage.engine import DiskBatch

FREED_PER_STEP = 500
"""Flushed rows that one step frees at least, which takes some 50 µs."""
FREED_SHARE: Final = 32
"""Of more rows a step frees one in this many, so that steps with many writes free as much as they allocate."""
FREED_PER_EXTRA_ROW: Final = 8
"""A step that flushes more rows also frees this many entries for each further row. A row has up to six in memory."""

ROWS_PER_STEP_MAX = 200
"""Rows that one step builds, which takes some 0.3 ms."""
STEPS_PER_SLICE = 5
"""Small slices are built in this many steps, too, if they have as many rows."""
BACKLOG_ROWS_MIN: Final = 25_000
"""Flushes are behind if more writes than this were applied since they began."""
BACKLOG_BYTES_MIN: Final = 1 << 20
"""They are also behind if the waiting writes are larger than this, and than a quarter of `unflushed_bytes_max`."""
BACKLOG_PER_ROW: Final = 16
"""A step flushes one more row for this many writes above that …"""
EXTRA_ROWS_MAX: Final = 5_000
"""… up to this number, which takes some 10 ms."""
HURRIED_SLICES: Final = 5
"""If requests wait for the flush, a step adds the rows of this many more slices, within the same limit."""
SLICE_BYTES_MAX: Final = 2 << 20
"""A slice of this size gets no more rows: a commit needs space for all of it before it frees any."""
INTERVALS_MAX: Final = 4
"""A flush that would be mostly overhead waits for up to this many times `flush_interval_ms`."""
BULK_ROWS_MIN: Final = 5_000
"""So many scattered rows rewrite much of the engine's tree, and further ones would share those pages."""
BULK_ENTRIES_MAX: Final = 1_000
"""They wait only if they came in few log entries, because a restart takes time for each entry."""
BULK_PAUSE_MS_MAX: Final = 2_500
"""After this time without a log entry the load has ended, and waiting would gain nothing."""


class FlushScheduler:
    """Chooses the replicas to flush, and builds their slices."""

    def __init__(self, config: StorageConfig) -> None:
        self._config = config

        self._waiting: dict[ReplicaSetId, Millis] = {}
        """When the flush of each replica is due; in that order, because all wait equally long."""
        self._due: dict[ReplicaSetId, None] = {}
        """Replicas whose flush is due or in progress, in the order of their turns."""
        self._unflushed: set[ReplicaSetId] = set()
        """Replicas that may have values in memory. Idle ones are not among them."""

        self.rows_per_step = max(1, min(ROWS_PER_STEP_MAX, config.flush_slice_rows // STEPS_PER_SLICE))
        self._slice = DiskBatch(urgent=True)  # accepted by a full disk, because the log can be cut afterwards
        self._slice_replicas: dict[ReplicaSetId, None] = {}
        self._rows_left = config.flush_slice_rows
        """Number of rows that still fit into the slice."""
        self._being_written: set[ReplicaSetId] = set()
        """Replicas of the slice that is being written to disk."""
        self._replicas_to_free: dict[ReplicaSetId, None] = {}
        """Replicas that may have flushed rows to free."""

        self._pauses = SlicePacer(config.flush_interval_ms)
        self._is_hurried = False
        """Whether requests wait for a flush, so that this step must not pause."""
        self._hurried_rows = min(EXTRA_ROWS_MAX, HURRIED_SLICES * config.flush_slice_rows)
        """Rows that such a step adds to the slice."""
        self._is_short_of_space = False
        """Whether replicas are flushed before they are due, because their rows are large for the disk or the memory."""
        self._is_closing = False
        self._is_postponed = False
        """Whether the last step has left its rows to this one, which must not do the same."""
        self._excess_share = 0.0
        """The part of the waiting rows that takes more memory than should wait."""

        self.wake_at = NEVER
        """When there is something to do next."""
        self._is_active = False
        """Whether a slice may be built, or rows have to be freed. If not, steps before `wake_at` do nothing."""

    @property
    def unflushed_bytes_max(self) -> int:
        return self._config.unflushed_bytes_max

    @property
    def interval_ms(self) -> int:
        return self._config.flush_interval_ms

    def may_wait_bytes(self, waiting_bytes: int, flushing_bytes: int, write_bytes: int) -> int:
        """Return how much more may be applied before writes are refused; negative if the limit is exceeded.

        Large flushes count, too. So writers continue after each partition of a flush, and not only after the last.
        While half of the limit is left, the next write (`write_bytes`) may have any size, or it might never fit.
        """
        limit = self._config.unflushed_bytes_max
        left_bytes = limit - waiting_bytes - max(0, flushing_bytes - BACKLOG_BYTES_MIN)
        if 2 * left_bytes >= limit:
            return max(left_bytes, write_bytes)
        return left_bytes

    def on_capacity(self, waiting_bytes: int, free_bytes: int) -> None:
        """Handle a new measurement of the rows that are in no flush yet, and of the free space on disk."""
        limit = self._config.unflushed_bytes_max  # above half of it, writes may be refused: a flush must have begun
        excess_bytes = waiting_bytes - max(min(BACKLOG_BYTES_MIN, limit // 2), limit // 4)
        self._excess_share = excess_bytes / waiting_bytes if excess_bytes > 0 else 0.0
        self._is_short_of_space = self._is_closing or excess_bytes > 0 or 4 * waiting_bytes > free_bytes
        self._is_active |= self._is_short_of_space

    def flush_if_urgent(self, group: MetadataGroup) -> None:
        if group.is_flush_urgent:
            self.flush_now(group)

    def flush_now(self, replica: AnyReplica, *, is_urgent: bool = False) -> None:
        """Make the flush of a replica due.

        `is_urgent`: requests wait for it, so this step does not pause, and flushes many rows.
        """
        self._is_hurried |= is_urgent
        self._is_active = True
        if replica.state is not None and replica.state.needs_flush:
            self._waiting.pop(replica.id, None)
            self._due[replica.id] = None

    def flush_all(self) -> None:
        """Flush all replicas without pauses, from now on."""
        self._is_closing = True
        self._is_short_of_space = True
        self._is_active = True

    @property
    def is_idle(self) -> bool:
        """Whether no replica waits for its flush, or is being flushed."""
        return not (self._waiting or self._due or self._slice_replicas or self._being_written)

    def step(self, out: StepOutput, replicas: Replicas) -> DiskBatch | None:
        """Schedule the replicas that have applied something in this step, and continue the flushes that are due.

        Return the slice that this step writes, if any.
        """
        for replica_set_id, replica in replicas.touched.items():
            if replica.dirty_since is not None:
                self._unflushed.add(replica_set_id)
                if replica_set_id in self._due:
                    self._is_active = True  # it may have become urgent
                elif (
                    is_large := _dirty_rows(replica) >= self._config.flush_rows_max
                ) or replica_set_id not in self._waiting:
                    self._schedule(replica, is_large=is_large)

        now = out.now.monotonic
        if not self._is_active and now < self.wake_at:
            return None

        begun = self._slice
        self._advance(out, replicas)
        self._plan_next_step(now)
        if begun is self._slice:  # `_write_slice` has not replaced it with an empty one
            return None
        return begun

    def _plan_next_step(self, now: Millis) -> None:
        if self._slice_replicas or self._is_postponed:
            self.wake_at = now
        else:
            self.wake_at = next(iter(self._waiting.values()), NEVER)
        is_pausing = bool(self._due) and not self._being_written and now < self._pauses.pause_until
        if is_pausing:
            self.wake_at = min(self.wake_at, self._pauses.pause_until)
        can_build = not (self._being_written or is_pausing) and (self._due or self._pauses.is_busy)
        self._is_active = bool(can_build or self._slice_replicas or self._replicas_to_free or self._is_short_of_space)

    def _advance(self, out: StepOutput, replicas: Replicas) -> None:
        """Add rows that are due to the slice, and write it when it is complete."""
        is_hurried = self._is_hurried or self._is_closing
        self._is_hurried = False
        may_postpone = not (self._is_postponed or is_hurried or self._is_short_of_space)
        self._is_postponed = False

        if self._replicas_to_free:
            self._free(replicas, FREED_PER_STEP)
        if self._waiting:
            self._end_waits(replicas, out.now)

        # One slice is written at a time. The next begins after a pause, and only if a replica is due.
        if self._being_written:
            return
        if not self._slice_replicas:
            if not self._due and not self._pauses.is_busy:
                return
            self._pauses.end_slice(out.now.monotonic)
            if not self._due:
                self._pauses.on_idle()
                return
            if out.now.monotonic < self._pauses.pause_until and not (is_hurried or self._must_skip_pause(replicas)):
                return

        if self._has_replaced_state(replicas):
            self._write_slice(out)
        elif may_postpone and (out.effects.send or out.effects.replies or out.batch.operations):
            self._is_postponed = True
        else:
            self._pauses.begin_slice(out.now.monotonic)
            if self._extend_slice(out, replicas, is_hurried):
                self._write_slice(out)

    def _end_waits(self, replicas: Replicas, now: Instant) -> None:
        """Make the replicas due that have waited long enough, or all if space is short."""
        while self._waiting and (self._is_short_of_space or next(iter(self._waiting.values())) <= now.monotonic):
            replica_set_id = next(iter(self._waiting))
            del self._waiting[replica_set_id]
            if self._may_wait_longer(replicas, replicas.by_id(replica_set_id), now):
                self._waiting[replica_set_id] = Millis(now.monotonic + self._config.flush_interval_ms)
            else:
                self._due[replica_set_id] = None

    def _may_wait_longer(self, replicas: Replicas, replica: AnyReplica | None, now: Instant) -> bool:
        """Return whether a replica should collect more writes, because its flush would be mostly overhead."""
        if self._is_short_of_space or replica is None or replica.dirty_since is None:
            return False
        state = replica.state
        is_overdue = now.monotonic - replica.dirty_since >= INTERVALS_MAX * self._config.flush_interval_ms
        if is_overdue or not isinstance(state, SharedState):
            return False

        entries = state.applied.index - state.flushed.index
        is_bulk = state.dirty_rows >= BULK_ROWS_MIN and entries <= BULK_ENTRIES_MAX
        is_ongoing = now.wall - wall_of(Timestamp(state.timestamp)) < BULK_PAUSE_MS_MAX
        return state.is_sparse or (is_bulk and is_ongoing and not _has_writes_with_quota(replicas, state))

    def _must_skip_pause(self, replicas: Replicas) -> bool:
        """Return whether so many rows are due that they would accumulate during a pause."""
        if self._is_short_of_space or self._backlog(replicas):
            return True
        return any(
            replica is not None and _dirty_rows(replica) >= self._config.flush_rows_max
            for replica in map(replicas.by_id, self._due)
        )

    def _backlog(self, replicas: Replicas) -> int:
        """Return by how many writes the flushes are behind."""
        backlog = -BACKLOG_ROWS_MIN
        waiting = 0
        for replica in map(replicas.by_id, self._due):
            if replica is not None and replica.state is not None:
                rows = _dirty_rows(replica)
                backlog += rows if replica.state.is_flushing else max(0, rows - self._config.flush_rows_max)
                waiting += rows
        return max(backlog, int(waiting * self._excess_share))

    def _has_replaced_state(self, replicas: Replicas) -> bool:
        """Return whether a replica of the slice was dropped, or is getting another state.

        Its rows have to be written before those of the new state, and before the rows of the old one are deleted.
        """
        for replica_set_id in self._slice_replicas:
            replica = replicas.by_id(replica_set_id)
            if replica is None or replica.state is None or not replica.state.is_flushing:
                return True
        return False

    def _extend_slice(self, out: StepOutput, replicas: Replicas, is_hurried: bool) -> bool:
        """Add this step's rows. Return whether the slice is complete: it has enough rows, or all that are due."""
        # The number of rows grows with the backlog, and more so if requests wait for the flush.
        extra_rows = self._backlog(replicas) // BACKLOG_PER_ROW + (self._hurried_rows if is_hurried else 0)
        extra_rows = min(EXTRA_ROWS_MAX, extra_rows)
        self._free(replicas, FREED_PER_EXTRA_ROW * extra_rows)

        rows_left = min(self.rows_per_step, self._rows_left) + extra_rows
        for replica_set_id in list(self._due):
            replica = replicas.by_id(replica_set_id)
            if replica is None or replica.state is None or not (replica.state.has_slices or replica.state.needs_flush):
                del self._due[replica_set_id]  # dropped, or its state is being replaced
                continue

            rows = replica.flush_step(out, self._slice, rows_left)
            if not rows:
                continue  # it waits for its log or for rows; another step follows when the disk is done

            self._slice_replicas[replica_set_id] = None
            rows_left -= rows
            self._rows_left -= rows
            if replica.state is None or not replica.state.has_slices:
                del self._due[replica_set_id]

            if self._slice.size_bytes >= SLICE_BYTES_MAX:
                return True
            if rows_left <= 0:
                return self._rows_left <= 0
        return True

    def _write_slice(self, out: StepOutput) -> None:
        if self._slice_replicas:
            out.write(self._slice, list(self._slice_replicas))
            self._being_written.update(self._slice_replicas)
        self._slice = DiskBatch(urgent=True)
        self._slice_replicas = {}
        self._rows_left = self._config.flush_slice_rows

    def on_slice_written(self, replica_set_id: ReplicaSetId) -> None:
        """Handle that a slice of this replica is on disk."""
        self._being_written.discard(replica_set_id)
        self._replicas_to_free[replica_set_id] = None
        self._is_active = True

    def _free(self, replicas: Replicas, entries: int) -> None:
        """Free this many entries of rows that have been flushed, or a share of a replica that has many more."""
        while self._replicas_to_free and entries > 0:
            replica_set_id = next(iter(self._replicas_to_free))
            replica = replicas.by_id(replica_set_id)
            state = replica.state if isinstance(replica, DataReplica) else None
            if state is None or not state.deferred_free:
                del self._replicas_to_free[replica_set_id]
                continue
            waiting = len(state.deferred_free)
            state.deferred_free.free(max(entries, waiting // FREED_SHARE))
            entries -= waiting

    def _schedule(self, replica: AnyReplica, *, is_large: bool) -> None:
        """Schedule the flush of a replica that has applied something."""
        if replica.dirty_since is None or replica.state is None or not replica.state.needs_flush:
            return
        self._is_active = True
        if is_large:
            self._waiting.pop(replica.id, None)
            self._due[replica.id] = None
        else:
            self._waiting[replica.id] = Millis(replica.dirty_since + self._config.flush_interval_ms)

    def unflushed_bytes(self, replicas: Replicas) -> tuple[int, int]:
        """Return the size of the applied values that wait for a flush, and of those that are being flushed."""
        waiting_bytes = 0
        flushing_bytes = 0
        for replica_set_id in self._unflushed.union(replicas.touched):
            replica = replicas.by_id(replica_set_id)
            if not isinstance(replica, DataReplica) or replica.state is None:
                self._unflushed.discard(replica_set_id)
                continue
            waiting_bytes += replica.state.dirty_bytes
            flushing_bytes += replica.state.flushing_bytes
            if replica.dirty_since is None and not replica.state.is_flushing:
                self._unflushed.discard(replica_set_id)
        return waiting_bytes, flushing_bytes


def _has_writes_with_quota(replicas: Replicas, state: SharedState) -> bool:
    """Quotas count writes only from their flush on."""
    places = map(replicas.metadata.keyspaces.place_of, state.written_partitions)
    keyspaces = (place.keyspace for place in places if place is not None)
    return any(quota_of(each.name, each.settings.quota_bytes) for each in keyspaces)


def _dirty_rows(replica: AnyReplica) -> int:
    if (state := replica.state) is None:
        return 0
    return state.dirty_rows
