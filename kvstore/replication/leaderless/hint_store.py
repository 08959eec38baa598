"""Hint store of a fallback node, which is not a replica: stores hints for replicas that are down, and returns them.

A hint is a coordinator's record of a key, stored for one replica, its *owner*. A fallback node never answers reads and
does not count as a replica. It acknowledges hints when they are in its log on disk. All hints are also in memory, which
limits their number (`HintBudget`); hints beyond the limit are refused and left to anti-entropy. Records of the same key
and owner are merged.

The log is the only copy on disk. An entry is needed while it contains the latest hint of some key. Returned hints allow
the log to be truncated from its beginning. If hints for an owner that stays down keep many useless entries alive, they
are moved to the end of the log, as in a log-structured store (Rosenblum, Ousterhout: "The Design and Implementation of
a Log-Structured File System", SOSP 1991). After a crash, hints that were already returned may be returned again;
merging them changes nothing.

Hints for a node that is dead, or no replica any more, become hints for all other replicas.

Each hint has a GC epoch, the last round of tombstone collection in which its coordinator had voted (`tombstone_gc.py`).
An owner drops records whose GC epoch is too old, because they could undo a delete. So hints that are merged or sent
together get the smallest of their GC epochs.
"""

from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Final, NamedTuple

import msgspec

from kvstore.clocks.causality import merged
from kvstore.clocks.encoding import decode, encode
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Instant, Millis, NodeId, Term
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.replication.events import PeerDown, PeerUp, Persisted, Received, TimePassed
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import Message, NotStored, Propose, Record, Store, Stored, Voted
from kvstore.replication.leaderless.settings import LeaderlessSettings, Throttle

HintStoreEvent = Received[Message] | Persisted | PeerUp | PeerDown | TimePassed
LOG_TERM = Term(1)
HINT_OVERHEAD_BYTES: Final = 200
"""Approximate memory for a hint, in addition to its key and record."""
SLACK_BYTES: Final = 1 << 20
"""Bytes of the log that may be useless, in addition to as many as are useful."""

_ENCODER = msgspec.msgpack.Encoder()


class HintRecord(msgspec.Struct, array_like=True, frozen=True):
    """Hints for one node in a log entry. For `gc_epoch` see `kvstore/replication/leaderless/tombstone_gc.py`."""

    owner: NodeId
    records: list[Record]
    gc_epoch: int = 0


_DECODER = msgspec.msgpack.Decoder(list[HintRecord])


class HintBudget:
    """Limits the hints of a node, over all its partitions, by number and bytes for each owner.

    `refused` and `returned` count hints since the start. `dropped` counts those that were refused for lack of capacity,
    and those that were deleted with their keyspace.
    """

    def __init__(self, records_max: int, bytes_max: int) -> None:
        self.records_max = records_max
        self.bytes_max = bytes_max
        self.records: Counter[NodeId] = Counter()
        self.bytes: Counter[NodeId] = Counter()
        self.accepted = self.returned = self.dropped = self.refused = 0
        self.disk_full = False

    def has_capacity(self, owner: NodeId, records: int, nbytes: int) -> bool:
        """Return whether this much more may be stored. Changes that add nothing are always allowed."""
        enough = self.records[owner] + records <= self.records_max and self.bytes[owner] + nbytes <= self.bytes_max
        return enough or (records <= 0 and nbytes <= 0)

    def add(self, owner: NodeId, records: int, nbytes: int) -> None:
        """Record that this much more is stored; less if negative."""
        self.records[owner] += records
        self.bytes[owner] += nbytes
        if not self.records[owner]:
            del self.records[owner], self.bytes[owner]


class Hint(NamedTuple):
    """A record for its owner, the log entry that contains it, and a lower bound of how new it is."""

    record: bytes
    entry: Index
    gc_epoch: int


class HintsInFlight(NamedTuple):
    """Hints that were sent to their owner and are not acknowledged yet."""

    number: int
    hints: dict[bytes, Hint]
    sent_at: Millis
    repeat_at: Millis


class HintStoreEffects(Effects):
    """The effects of a step. `compact`: the last log entry that is not needed any more; None: unchanged."""

    compact: Index | None = None


class HintStore:
    """The hints of a fallback node for one partition, as a function from events to effects."""

    def __init__(
        self,
        *,
        me: NodeId,
        replicas: tuple[NodeId, ...],
        up: set[NodeId],
        settings: LeaderlessSettings,
        budget: HintBudget,
        throttle: Throttle,
        log_start: Index,
        rng: Random,
    ) -> None:
        """`up`: the reachable replicas. `throttle` and `budget` are shared by all partitions of the node."""
        self.me = me
        self.replicas = replicas
        self.settings = settings
        self.heirs = replicas
        """The replicas to which hints are returned."""
        self.last = self.persisted = self.log_start = log_start
        self.wake_at: Millis | None = None
        self._up = up & set(replicas)
        self._budget = budget
        self._throttle = throttle
        self._number = rng.getrandbits(60)
        self._hints: dict[NodeId, dict[bytes, Hint]] = {}
        """By owner and key, in the order of the log."""
        self._unacknowledged: dict[NodeId, HintsInFlight] = {}
        self._entry_bytes: dict[Index, int] = {}
        """Sizes of the entries in the log, in order."""
        self._log_bytes = self._hint_bytes = 0

    # ── status ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def count(self, owner: NodeId) -> int:
        """Return the number of hints for a replica."""
        return len(self._hints.get(owner, ()))

    def owners_of(self, key: bytes) -> tuple[NodeId, ...]:
        """Return the replicas for which there is a hint of this key."""
        return tuple(owner for owner, hints in self._hints.items() if key in hints)

    @property
    def is_done(self) -> bool:
        """Whether there are no hints and the log is on disk, so that this store can be closed."""
        return not self._hints and self.persisted == self.last

    # ── changes of the replicas ───────────────────────────────────────────────────────────────────────────────────────

    def set_replicas(self, replicas: tuple[NodeId, ...], heirs: tuple[NodeId, ...], up: set[NodeId]) -> None:
        """Accept hints for `replicas` from now on. Hints for other nodes than `heirs` are passed on to all heirs."""
        self.replicas = replicas
        self.heirs = heirs
        self._up = up & set(heirs)

    def _pass_on_orphans(self, out: HintStoreEffects) -> None:
        """Turn the hints for nodes that will not take them into hints for all heirs."""
        for owner in [owner for owner in self._hints if owner not in self.heirs] if self.heirs else ():
            by_gc_epoch: dict[int, list[Record]] = {}
            for key, hint in list(self._hints[owner].items()):
                by_gc_epoch.setdefault(hint.gc_epoch, []).append((key, hint.record))
                self._remove(owner, key)
            self._unacknowledged.pop(owner, None)
            for heir in self.heirs:
                for gc_epoch, records in by_gc_epoch.items():
                    self._store(heir, self._merge(heir, records), gc_epoch, out)

    # ── log ───────────────────────────────────────────────────────────────────────────────────────────────────────────

    def replay(self, entry: Entry) -> None:
        """Restore the hints of the next log entry at a start. Raise Corruption if the entry is invalid."""
        try:
            hint_records = _DECODER.decode(entry.payload)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise Corruption(f"invalid entry in the log of a hint store: {error}") from error
        self.last = self.persisted = entry.index
        self._record_entry_size(entry)
        for hints in hint_records:
            for key, record in hints.records:
                self._put(hints.owner, key, Hint(record, entry.index, hints.gc_epoch))

    def _record_entry_size(self, entry: Entry) -> None:
        self._entry_bytes[entry.index] = len(entry.payload)
        self._log_bytes += len(entry.payload)

    def _append(self, owner: NodeId, records: list[Record], gc_epoch: int, out: HintStoreEffects) -> None:
        """Store these hints and append them to the log."""
        self.last = Index(self.last + 1)
        entry = Entry(LOG_TERM, self.last, _ENCODER.encode([HintRecord(owner, records, gc_epoch)]))
        out.append.append(entry)
        self._record_entry_size(entry)
        for key, record in records:
            self._put(owner, key, Hint(record, self.last, gc_epoch))

    def _put(self, owner: NodeId, key: bytes, hint: Hint) -> None:
        hints = self._hints.setdefault(owner, {})
        before = hints.pop(key, None)  # so that the new hint comes last
        hints[key] = hint
        added = _size(key, hint.record) - (_size(key, before.record) if before is not None else 0)
        self._hint_bytes += added
        self._budget.add(owner, int(before is None), added)

    def _remove(self, owner: NodeId, key: bytes) -> None:
        hints = self._hints[owner]
        size = _size(key, hints.pop(key).record)
        self._hint_bytes -= size
        self._budget.add(owner, -1, -size)
        if not hints:
            del self._hints[owner]

    def drop(self) -> None:
        """Delete all hints because the partition was removed."""
        for owner, hints in list(self._hints.items()):
            self._budget.dropped += len(hints)
            for key in list(hints):
                self._remove(owner, key)
        self._unacknowledged.clear()

    # ── events ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def step(self, now: Instant, event: HintStoreEvent) -> HintStoreEffects:
        """Handle one event and return the effects to carry out."""
        out = HintStoreEffects()
        match event:
            case Received(sender=sender, message=Store() as message):
                self._on_store(sender, message, out)
            case Received(sender=sender, message=Stored() as message):
                self._on_stored(sender, message)
            case Received(sender=sender, message=Propose() as message):
                # A hint may be older than a tombstone, so any hint is an objection to the round (`tombstone_gc.py`).
                why = "keeps hints for " + ", ".join(sorted(self._hints)) if self._hints else ""
                out.send_after_fsync.append((sender, Voted(message.id, message.round, [], why)))
            case Received():
                pass  # meant for a replica
            case Persisted(end=end):
                self.persisted = max(self.persisted, end.index)
            case PeerUp(peer=peer):
                self._up |= {peer} & set(self.heirs)
            case PeerDown(peer=peer):
                self._up.discard(peer)
                self._unacknowledged.pop(peer, None)
            case TimePassed():
                pass

        self._pass_on_orphans(out)
        self._return_hints(now, out)
        self._move_oldest_hints(out)
        self._compact(out)
        out.wake_at = self.wake_at
        return out

    # ── accepting hints ───────────────────────────────────────────────────────────────────────────────────────────────

    def _on_store(self, sender: NodeId, message: Store, out: HintStoreEffects) -> None:
        owner = message.owner
        if owner not in self.replicas:
            if self.replicas:
                replicas = ", ".join(self.replicas)
                why = f"{owner or self.me} is not a replica of these keys: their replicas are {replicas}"
            else:
                why = f"{self.me} is becoming a replica"
            self._refuse(sender, message, why, out)
            return

        # The merge comes first, because the budget applies to the merged records.
        try:
            changed = self._merge(owner, message.records)
        except Corruption as error:
            self._refuse(sender, message, f"the hints are damaged: {error}", out)
            return
        if not self._has_capacity(owner, changed):
            self._budget.dropped += len(message.records)
            why = "its disk is full" if self._budget.disk_full else f"it has {self._budget.records[owner]} already"
            self._refuse(sender, message, f"{self.me} cannot store more hints for {owner}: {why}", out)
            return

        self._budget.accepted += len(changed)
        self._store(owner, changed, message.gc_epoch, out)
        out.send_after_fsync.append((sender, Stored(message.id)))

    def _store(self, owner: NodeId, changed: dict[bytes, bytes], gc_epoch: int, out: HintStoreEffects) -> None:
        """Store records that were merged with the hints for their owner."""
        if changed:
            kept = self._hints.get(owner, {})
            gc_epoch = min([gc_epoch, *(kept[key].gc_epoch for key in changed if key in kept)])
            self._append(owner, list(changed.items()), gc_epoch, out)

    def _refuse(self, sender: NodeId, message: Store, why: str, out: HintStoreEffects) -> None:
        self._budget.refused += len(message.records)
        out.send.append((sender, NotStored(message.id, why)))

    def _merge(self, owner: NodeId, records: list[Record]) -> dict[bytes, bytes]:
        """Merge records with the stored hints and return those that changed. The owner decides which sibling wins.
        Raise Corruption.
        """
        hints = self._hints.get(owner, {})
        changed = dict[bytes, bytes]()
        for key, record in records:
            versions = decode(record)
            kept = changed.get(key) or (hints[key].record if key in hints else b"")
            if kept and kept != record:
                record = encode(merged(decode(kept), versions))
            if record != kept:
                changed[key] = record
        return changed

    def _has_capacity(self, owner: NodeId, changed: dict[bytes, bytes]) -> bool:
        if not changed:
            return True
        hints = self._hints.get(owner, {})
        known = [key for key in changed if key in hints]
        added = sum(_size(*each) for each in changed.items()) - sum(_size(key, hints[key].record) for key in known)
        return not self._budget.disk_full and self._budget.has_capacity(owner, len(changed) - len(known), added)

    # ── returning hints ───────────────────────────────────────────────────────────────────────────────────────────────

    def _on_stored(self, owner: NodeId, reply: Stored) -> None:
        """Delete hints that their owner has on disk."""
        in_flight = self._unacknowledged.get(owner)
        if in_flight is None or in_flight.number != reply.id:
            return
        del self._unacknowledged[owner]
        self._budget.returned += len(in_flight.hints)
        for key, hint in in_flight.hints.items():
            if self._hints.get(owner, {}).get(key) is hint:  # unless the hint was updated in the meantime
                self._remove(owner, key)

    def _return_hints(self, now: Instant, out: HintStoreEffects) -> None:
        """Send the next hints to every owner that is up: one message at a time for each, as the throttle allows."""
        due: list[Millis] = []
        for owner in self._hints:
            if owner not in self._up:
                continue
            in_flight = self._unacknowledged.get(owner)
            if in_flight is not None and now.monotonic < in_flight.repeat_at:
                due.append(in_flight.repeat_at)
                continue
            is_under_way = in_flight and self.settings.transit.is_under_way(owner, in_flight.sent_at, now.monotonic)
            if is_under_way or self._throttle.is_paused:
                due.append(Millis(now.monotonic + self.settings.retry_ms))
                continue
            if now.monotonic < self._throttle.free_at:
                due.append(self._throttle.free_at)
                continue
            self._send_batch(now, owner, out)
            due.append(self._unacknowledged[owner].repeat_at)
        self.wake_at = min(due, default=None)

    def _send_batch(self, now: Instant, owner: NodeId, out: HintStoreEffects) -> None:
        batch: dict[bytes, Hint] = {}
        size = 0
        for key, hint in self._hints[owner].items():
            if len(batch) >= self.settings.batch_records_max or size >= self.settings.batch_bytes_max:
                break
            batch[key] = hint
            size += len(key) + len(hint.record)
        earlier = self._unacknowledged.get(owner)
        if earlier is not None and earlier.hints == batch:  # it keeps its id, so that a late acknowledgement counts
            number = earlier.number
        else:
            number = self._number = self._number + 1
        repeat_at = Millis(now.monotonic + self.settings.store_timeout_ms)
        self._unacknowledged[owner] = HintsInFlight(number, batch, now.monotonic, repeat_at)
        self._throttle.charge(now.monotonic, len(batch), size)
        gc_epoch = min(hint.gc_epoch for hint in batch.values())
        out.send.append((owner, Store(number, [(key, hint.record) for key, hint in batch.items()], gc_epoch=gc_epoch)))

    # ── truncating the log ────────────────────────────────────────────────────────────────────────────────────────────

    def _oldest_hints(self) -> Iterator[tuple[NodeId, bytes, Hint]]:
        """Yield the oldest hint of every owner."""
        for owner, hints in self._hints.items():
            key = next(iter(hints))
            yield owner, key, hints[key]

    def _move_oldest_hints(self, out: HintStoreEffects) -> None:
        """Move some of the oldest hints to the end of the log if too much of the log is useless."""
        is_small = self._log_bytes <= 2 * self._hint_bytes + SLACK_BYTES
        if is_small or not self._hints or self.persisted != self.last:
            return
        owner, _, _ = min(self._oldest_hints(), key=lambda oldest: oldest[2].entry)
        batch: list[Record] = []
        size = 0
        gc_epoch = self._hints[owner][next(iter(self._hints[owner]))].gc_epoch
        for key, hint in self._hints[owner].items():
            if size >= self.settings.batch_bytes_max or hint.gc_epoch != gc_epoch:
                break
            batch.append((key, hint.record))
            size += _size(key, hint.record)
        self._append(owner, batch, gc_epoch, out)

    def _compact(self, out: HintStoreEffects) -> None:
        """Truncate the log before the first entry that is needed, or that is not on disk yet."""
        needed_from = min((hint.entry for _, _, hint in self._oldest_hints()), default=Index(self.last + 1))
        upto = Index(min(needed_from - 1, self.persisted))
        if upto <= self.log_start:
            return
        for index in range(self.log_start + 1, upto + 1):
            self._log_bytes -= self._entry_bytes.pop(Index(index))
        self.log_start = out.compact = upto

    @property
    def log_end(self) -> LogPosition:
        """The last entry."""
        return LogPosition(LOG_TERM, self.last)


def _size(key: bytes, record: bytes) -> int:
    return len(key) + len(record) + HINT_OVERHEAD_BYTES
