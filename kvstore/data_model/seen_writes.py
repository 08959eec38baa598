"""Tells which leaderless writes a reader of several replicas has seen, because each replica reports most of them.

The context of a record cannot tell that. A replica that was down gets only the last state of a key, whose context
covers writes that are not in its feed. So the dots of the siblings are recorded, which are the writes that it shows.
"""

from collections.abc import Callable
from itertools import islice
from typing import Final

from kvstore.clocks.causality import Context, Versions, includes
from kvstore.clocks.vector_clocks import TRANSACTION_ACTOR
from kvstore.core.ids import PartitionId

BLOCK_WRITES: Final = 2_048
RECENT_BLOCKS_MAX: Final = 10_000
RECENT_KEYS_MAX: Final = 10_000
RECENT_VALUE_BYTES_MAX: Final = 16 << 20


class SeenWrites:
    """A set of writes. An actor numbers its writes consecutively, so each takes one bit in a block."""

    def __init__(self) -> None:
        self.blocks: dict[tuple[int, int, bytes], tuple[int, bytes]] = {}
        """The bits of each block and one of its keys, least recently used first. The owner limits their number."""

    def add(self, key: bytes, state: Versions) -> bool:
        """Add the writes that a state of a key shows. Return whether any was not in the set."""
        is_new = False
        for write in state.siblings:
            number, bit = divmod(write.counter, BLOCK_WRITES)
            block = write.actor, number, key if write.actor == TRANSACTION_ACTOR else b""  # its keys share one dot
            bits, _ = self.blocks.pop(block, (0, key))
            self.blocks[block] = bits | 1 << bit, key
            is_new |= not bits >> bit & 1
        return is_new


class RecentWrites:
    """The states that a watch has delivered lately. What it has forgotten is delivered again, and never skipped."""

    def __init__(self) -> None:
        self._writes = SeenWrites()
        self._contexts: dict[bytes, Context] = {}
        """The context of the last delivered state of each recent key."""
        self._states: dict[bytes, tuple[Versions, PartitionId]] = {}
        """The most recent of these states."""
        self._value_bytes = 0
        self.forgotten: dict[PartitionId, int] = {}
        """The largest timestamp in the states that were dropped."""

    def has_state(self, key: bytes) -> bool:
        return key in self._states

    def to_deliver(self, partition_id: PartitionId, key: bytes, state: Versions, *, is_crdt: bool) -> list[Versions]:
        """Return the events for a state that a replica reports.

        Two replicas may each have a write that the other lacks: both states are delivered, and then the merged one.
        """
        has_new_write = self._writes.add(key, state)
        while len(self._writes.blocks) > RECENT_BLOCKS_MAX:
            del self._writes.blocks[next(iter(self._writes.blocks))]

        last = self._contexts.get(key)
        if last is not None and includes(last, state.context):
            if not has_new_write or is_crdt or last == state.context:  # a later CRDT contains the earlier updates
                self._contexts[key] = self._contexts.pop(key)
                return []

            # A replica that has missed this write was read first. The key must still end with the later state.
            # If that is not remembered, `merged_feeds.py` reads it.
            if key in self._states:
                return [state, self._states[key][0]]

        self._forget_key(key)
        self._contexts[key] = state.context
        self._states[key] = state, partition_id
        self._value_bytes += _value_bytes(state)
        return [state]

    def trim(self) -> None:
        """Drop the oldest keys and states beyond the limits. Within a page, `has_state` must stay true."""
        for key in list(islice(self._contexts, max(0, len(self._contexts) - RECENT_KEYS_MAX))):
            del self._contexts[key]
            if key in self._states:
                self._drop_state(key)
        while self._value_bytes > RECENT_VALUE_BYTES_MAX:
            self._drop_state(next(iter(self._states)))

    def _drop_state(self, key: bytes) -> None:
        state, partition_id = self._states.pop(key)
        self._value_bytes -= _value_bytes(state)
        self.forgotten[partition_id] = max(newest_timestamp(state), self.forgotten.get(partition_id, 0))

    def _forget_key(self, key: bytes) -> None:
        self._contexts.pop(key, None)
        if key in self._states:
            self._value_bytes -= _value_bytes(self._states.pop(key)[0])

    def forget(self, is_affected: Callable[[bytes], bool]) -> None:
        """Let the writes of some partitions count as new again, because their events may have been discarded."""
        for key in list(filter(is_affected, self._contexts)):
            self._forget_key(key)
        blocks = self._writes.blocks
        self._writes.blocks = {block: (bits, key) for block, (bits, key) in blocks.items() if not is_affected(key)}


def _value_bytes(state: Versions) -> int:
    return sum([len(each.value or b"") for each in state.siblings])


def newest_timestamp(state: Versions) -> int:
    return max([each.timestamp for each in state.siblings], default=0)
