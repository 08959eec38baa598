"""Merges the feeds of leaderless replicas for a watch, so that no key ends with a state older than a delivered one.

A replica that lags repeats old states, and may lose its disk before it reports the later ones. `RecentWrites` knows the
later state of recent keys. The others are *forgotten*: they were delivered before the cursor from which the watch has
resumed, or too long ago. Of those only the largest timestamp is known, for each partition. A state above it is new.

Any other state is *checked*: the watch reads its key from a majority. If that finds a later state which it may have
delivered, it delivers that again. A later state above the timestamp needs nothing, because the feeds still have it.

The consumer may stop between the two states, and the read may fail. The watch never waits for that to end. Instead the
cursor says that the source *owes* a later state. The loss of such a source is a gap (`change_feed.Sources`).
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kvstore.clocks.causality import Versions, includes
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import DELIVERED_KEY, OWES_KEY, PROPAGATION_S, Positions, Source
from kvstore.data_model.seen_writes import RecentWrites, newest_timestamp

UNCHECKED_KEYS_MAX: Final = 2_000
"""For each source. Beyond it, and after a restart of the watch, only the repair of the source ends its debt."""

# A source owes until it is read to its end, but at least until the wall time in its position, in milliseconds.
_UNTIL_END: Final = 1
_UNTIL_CONTACT: Final = 2**62
"""The time is not known yet, because the repair can begin only when a majority answers."""

Rows = list[tuple[bytes, Versions]]
Batches = list[tuple[bytes, Rows]]
"""Keys with their states, grouped by the position after them."""


class ReplicaPage(NamedTuple):
    """A response of one replica."""

    batches: Batches
    position: bytes
    timestamp: int
    """That of the replica's last write."""
    is_at_end: bool
    present: Mapping[bytes, Versions | None]
    """The results of the checks; None: the read has failed."""

    @property
    def has_more(self) -> bool:
        """Whether the replica has further writes for the watch, which come before a present state."""
        return bool(self.batches) and not self.is_at_end


@dataclass(slots=True)
class _Partition:
    delivered: int | None = None
    """The largest timestamp that the consumer may have got. None: its cursor does not say, so it may be any."""
    resumed: int = 0
    """The same before this watch began."""
    heard: dict[Source, int] = field(default_factory=dict)
    """The sources that have answered since the last failed check, with the timestamps of their last writes."""
    unchecked: dict[Source, dict[bytes, Versions]] = field(default_factory=dict)
    """The delivered states whose check has failed, of the sources for which all of these are known."""


class MergedFeeds:
    """What a watch knows of the states that it has delivered. `positions` are always those of its cursor."""

    def __init__(self) -> None:
        self._recent = RecentWrites()
        self._partitions: dict[PartitionId, _Partition] = {}

    def forget(self, partition_ids: Collection[PartitionId], partition_id_of: Callable[[bytes], PartitionId]) -> None:
        """Let the writes of some partitions count as new again, because their events may have been discarded."""
        self._recent.forget(lambda key: partition_id_of(key) in partition_ids)
        for partition_id in partition_ids:
            self._partitions.pop(partition_id, None)
            self._recent.forgotten.pop(partition_id, None)

    def without_source(self, source: Source, positions: Positions) -> Positions:
        """Return the positions without that of a source. The others take over what it says was delivered."""
        partition = self._partition_of(source, positions)
        partition.unchecked.pop(source, None)
        return {
            each: marked(position, partition.delivered, _owed_until(position)) if each[0] == source[0] else position
            for each, position in positions.items()
            if each != source
        }

    def keys_to_check(self, source: Source, positions: Positions, page: ReplicaPage, majority: int) -> list[bytes]:
        """Return the keys whose present states `merge` needs, and that the page still lacks. Call it before `merge`."""
        partition = self._partition_of(source, positions)
        if majority == 1:  # a single replica has nothing to lag behind
            return []

        keys = [
            key
            for _, rows in page.batches
            for key, state in rows
            if self._may_be_forgotten(source, state) and not self._recent.has_state(key)
        ]
        if len(partition.heard) >= majority:
            keys += partition.unchecked.get(source, ())
        return [key for key in dict.fromkeys(keys) if key not in page.present]

    def merge(
        self, source: Source, start: bytes | None, page: ReplicaPage, majority: int, wall_ms: int, *, is_crdt: bool
    ) -> tuple[Batches, bytes]:
        """Return what the page after `start` adds to the delivered states, and its end. All positions are marked."""
        partition = self._partitions[source[0]]
        owed_until = _owed_until(start) if start else 0
        if not owed_until:
            partition.unchecked.pop(source, None)

        partition.heard[source] = page.timestamp
        if partition.delivered is None and len(partition.heard) >= majority:  # one of them has each acknowledged write
            partition.delivered = partition.resumed = max(partition.heard.values())

        # The states of earlier checks come first, as if the source had repeated them. `_recent` drops the repetitions.
        earlier = [each for each in partition.unchecked.get(source, {}).items() if each[0] in page.present]
        batches = [(start, earlier), *page.batches] if start and earlier else page.batches
        last_states = {key: state for _, rows in batches for key, state in rows} if page.present else {}

        outdated: set[bytes] = set()
        merged: Batches = []
        for position, rows in batches:
            new_rows: Rows = []
            for key, state in rows:
                states = self._recent.to_deliver(source[0], key, state, is_crdt=is_crdt)
                if key in page.present:
                    outdated.discard(key)
                    if (present := page.present[key]) is None:
                        self._on_failed_check(source, key, state, owed_until)
                        owed_until = _UNTIL_CONTACT
                    elif self._is_outdated(source, state, present):
                        if state is last_states[key] and present.context and not page.has_more:
                            states += self._recent.to_deliver(source[0], key, present, is_crdt=is_crdt)
                        else:  # the later state follows in the feed of this source
                            outdated.add(key)
                new_rows += [(key, each) for each in states]

            if new_rows:
                if partition.delivered is not None:
                    partition.delivered = max(partition.delivered, *[newest_timestamp(each) for _, each in new_rows])
                debt = max(owed_until, _UNTIL_END if outdated else 0)
                merged.append((marked(position, partition.delivered, debt), new_rows))
        self._recent.trim()

        debt = self._debt_after(source, page, max(owed_until, _UNTIL_END if outdated else 0), majority, wall_ms)
        end = marked(page.position, partition.delivered, debt)
        if merged:  # nothing is delivered after the last batch, so it has the same debt as the end
            position, rows = merged.pop()
            merged.append((marked(position, None, debt), rows))
        elif page.batches:  # even repeated writes show how far a source lags
            merged.append((end, []))
        return merged, end

    def _partition_of(self, source: Source, positions: Positions) -> _Partition:
        """Return the state of a source's partition. The cursor knows more than that at the start, and after a gap."""
        partition = self._partitions.setdefault(source[0], _Partition())
        contexts = [decode_context(position) for each, position in positions.items() if each[0] == source[0]]
        delivered = max((each[DELIVERED_KEY] for each in contexts if DELIVERED_KEY in each), default=None)
        if delivered is not None and (partition.delivered is None or delivered > partition.delivered):
            partition.delivered = partition.resumed = delivered
        return partition

    def _may_be_forgotten(self, source: Source, state: Versions) -> bool:
        """Return whether this state, or a later one of its key, may be among the forgotten ones."""
        partition = self._partitions[source[0]]
        forgotten = max(partition.resumed, self._recent.forgotten.get(source[0], 0))
        return partition.delivered is None or newest_timestamp(state) <= forgotten

    def _is_outdated(self, source: Source, state: Versions, present: Versions) -> bool:
        """Return whether the other feeds may never correct this state."""
        if not present.context:  # the tombstone may have been collected, which needs this source to have logged it
            return not state.is_deleted
        return not includes(state.context, present.context) and self._may_be_forgotten(source, present)

    def _on_failed_check(self, source: Source, key: bytes, state: Versions, owed_until: int) -> None:
        partition = self._partitions[source[0]]
        partition.heard.clear()
        if owed_until <= _UNTIL_END:
            partition.unchecked[source] = {}
        if (unchecked := partition.unchecked.get(source)) is not None:
            unchecked[key] = state
            if len(unchecked) > UNCHECKED_KEYS_MAX:
                del partition.unchecked[source]

    def _debt_after(self, source: Source, page: ReplicaPage, owed_until: int, majority: int, wall_ms: int) -> int:
        """Return until when a source owes after a page; 0: it does not."""
        partition = self._partitions[source[0]]
        if (unchecked := partition.unchecked.get(source)) is not None:
            if any(page.present.get(key) is None for key in unchecked):
                return _UNTIL_CONTACT
            del partition.unchecked[source]
            owed_until = _UNTIL_END

        is_cut_off = not (page.is_at_end or page.batches)
        if owed_until > _UNTIL_END and is_cut_off:
            partition.heard.clear()
            return _UNTIL_CONTACT
        if owed_until == _UNTIL_CONTACT and len(partition.heard) >= majority:
            return wall_ms + int(PROPAGATION_S * 1_000)
        return 0 if page.is_at_end and owed_until <= wall_ms else owed_until


def marked(position: bytes, delivered: int | None, owed_until: int = 0) -> bytes:
    """Return a position that says what was delivered of its partition, and until when its source owes."""
    at = decode_context(position)
    if delivered is not None:
        at[DELIVERED_KEY] = delivered
    if owed_until:
        at[OWES_KEY] = owed_until
    else:
        at.pop(OWES_KEY, None)
    return encode_context(at)


def owing(position: bytes) -> bytes:
    """Return a position for a consumer that has got a state from there, but not yet the later one that follows it."""
    return marked(position, None, max(_UNTIL_END, _owed_until(position)))


def _owed_until(position: bytes) -> int:
    return decode_context(position).get(OWES_KEY, 0)
