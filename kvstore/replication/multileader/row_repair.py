"""Repair of damaged rows, each with the record of another leader.

That leader must have applied every change that this one has applied to the key. The record may contain writes that this
leader has not applied yet; the key is served again when it has. Until then the key counts as damaged for copies, and it
is repaired again if no leader that is up has those writes. The source may lack the latest writes to other keys: under
load it always does.

A leader that copies the state of one with a damaged row may lack writes to that key, and treats its own row as damaged,
too. If that has happened at all leaders, those writes are gone. The leader with the smallest name then merges the rows
that are still readable, and the others repair theirs from it. Without any readable row the value is lost, and the key
is refused until a client deletes it.
"""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from functools import reduce
from itertools import islice
from typing import TYPE_CHECKING

from kvstore.clocks.causality import EMPTY_VERSIONS, Context, Versions, descends, joined
from kvstore.clocks.encoding import decode, decode_context
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.core.ranges import is_within
from kvstore.replication.multileader.conflict_policies import CRDT, applied_part, encode_record
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.messages import FetchState, StateFetched
from kvstore.replication.multileader.record_changes import observe_writes, replace_record

if TYPE_CHECKING:
    from kvstore.replication.multileader.state import ReplicaState

_REQUESTS_PER_TICK = 100
_OPEN_REQUESTS_MAX = 10 * _REQUESTS_PER_TICK
"""Number of open requests, the latest ones; older ones are dropped. Leaders may be far away, so responses take time."""


class RowRepair:
    """The damaged rows of one leader."""

    def __init__(self) -> None:
        self.unserved: dict[bytes, Context | None] = {}
        """What must be applied before the key is served; None: its row is still damaged."""
        self._required_vectors: dict[bytes, Context] = {}
        """For each damaged row: a leader that has applied this has every change that was applied to the key here."""
        self._also_damaged_at: dict[bytes, dict[NodeId, tuple[bytes, Context]]] = {}
        """By key and leader: its record if that is readable, and its vector."""
        self.missing_keys: set[bytes] = set()
        """Keys that were damaged at the source of a state transfer, or whose new record is ahead of the vector. No row
        shows that, so the caller stores them.
        """
        self._stuck_since: dict[bytes, Millis] = {}
        self._requests: dict[int, bytes] = {}
        self._attempts: Counter[bytes] = Counter()
        self._next_at = Millis(0)
        self.found = 0
        """Number of damaged rows since the start."""

    def __len__(self) -> int:
        return len(self.unserved)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The keys that cannot be served."""
        return tuple(sorted(self.unserved))

    def add(self, key: bytes, vector: Context) -> bool:
        """Record a damaged row, and what is applied now. Return False if it is recorded already."""
        if key in self.unserved:
            return False
        self.unserved[key], self._required_vectors[key] = None, vector
        self.found += 1
        return True

    def on_changed(self, keys: Iterable[bytes], vector: Context) -> None:
        """Record that changes of these keys were applied, and what is applied now."""
        for key in keys:
            if key in self._required_vectors:
                self._required_vectors[key] = vector
                self._also_damaged_at.pop(key, None)

    def on_jump(self, vector: Context) -> None:
        """Record that the state of another leader was merged, which may have changed all keys."""
        self._required_vectors = dict.fromkeys(self._required_vectors, vector)
        self._also_damaged_at.clear()

    def check(self, state: "ReplicaState", key: bytes) -> None:
        """Raise Corruption if the key cannot be served."""
        if self.unserved and key in self.unserved:
            if self.is_lost(state, key):
                raise Corruption.of_lost_key(key)
            raise Corruption("the row of this key is damaged, and is being repaired from another leader", key=key)

    def check_range(self, state: "ReplicaState", start: bytes, end: bytes) -> None:
        """Raise Corruption if a key from `start` to before `end` (b"": no end) cannot be served."""
        for key in self.unserved:
            if is_within(key, start, end):
                self.check(state, key)

    def is_lost(self, state: "ReplicaState", key: bytes) -> bool:
        """Return whether no leader has a readable row of a damaged key."""
        return self._is_damaged_everywhere(state, key) and not self._readable_records(state, key)

    def _is_damaged_everywhere(self, state: "ReplicaState", key: bytes) -> bool:
        return key in self._required_vectors and _sources(state).issubset(self._also_damaged_at.get(key, ()))

    def _readable_records(self, state: "ReplicaState", key: bytes) -> list[Versions]:
        """Return the rows of all leaders, without the writes that no leader has applied.

        No vector could show that such writes were replaced.
        """
        records = [record for record, _ in self._also_damaged_at.get(key, {}).values()]
        with suppress(Corruption):
            records.append(state.table.record(key))
        applied = self._applied_anywhere(state, key)
        parts = (applied_part(state.settings.policy, decode(record), applied) for record in records if record)
        return [versions for versions in parts if versions.siblings]

    def _applied_anywhere(self, state: "ReplicaState", key: bytes) -> Context:
        vectors = (vector for _, vector in self._also_damaged_at.get(key, {}).values())
        return reduce(joined, vectors, state.vector)

    def _merge_readable(self, state: "ReplicaState", key: bytes) -> None:
        """Restore a key from what is left of it, if that is the job of this leader.

        The vectors of the leaders also cover the writes that these rows lack, so they cannot show which values were
        replaced. All are kept, except in a CRDT, where an older part of a counter would count twice.
        """
        is_first = not state.is_offline_leader and all(state.me < peer for peer in _sources(state))
        records = self._readable_records(state, key) if is_first and self._is_damaged_everywhere(state, key) else []
        if not records:
            return
        policy, merged = state.settings.policy, EMPTY_VERSIONS
        for versions in records:
            ours, theirs = (merged.context, versions.context) if policy is CRDT else ({}, {})
            merged = policy.merged(merged, ours, versions, theirs)
        self.restore(state, key, encode_record(merged), self._applied_anywhere(state, key))

    def damaged_keys(self, start: bytes, end: bytes) -> list[bytes]:
        """Return the keys from `start` to before `end` (b"": no end) that must not be copied.

        Their rows are damaged, or their new records are ahead of the vector.
        """
        return [key for key in self.unserved if is_within(key, start, end)]

    def tick(self, state: "ReplicaState", now: Instant, out: Effects) -> None:
        """Request the rows that are still damaged, from another leader each time."""
        if now.monotonic < self._next_at:
            return
        self._next_at = Millis(now.monotonic + state.settings.retry_ms)
        peers = [peer for peer in state.sources if not state.links[peer].catching_up]
        self._repeat_stuck_repairs(state, now.monotonic, peers)
        keys = list(islice(self._required_vectors, _REQUESTS_PER_TICK))
        for key in keys:
            self._required_vectors[key] = self._required_vectors.pop(key)  # lost keys must not block the others
            self._merge_readable(state, key)
            if peers and key in self._required_vectors:
                number = state.next_number()
                self._requests[number] = key
                self._attempts[key] += 1
                # The request is for a page of one record that begins at the key.
                out.send.append((peers[self._attempts[key] % len(peers)], FetchState(number, key, 1, 1)))
        for number in list(self._requests)[:-_OPEN_REQUESTS_MAX]:
            del self._requests[number]

    def _repeat_stuck_repairs(self, state: "ReplicaState", now: Millis, peers: list[NodeId]) -> None:
        """Repair keys again whose new records depend on writes that none of these leaders has had for `stuck_ms`."""
        available = reduce(joined, (state.links[peer].vector for peer in peers), state.vector)
        stuck = [key for key, goal in self.unserved.items() if goal is not None and not descends(available, goal)]
        self._stuck_since = {key: self._stuck_since.get(key, now) for key in stuck}
        for key in stuck:
            if now - self._stuck_since[key] >= state.settings.stuck_ms:
                del self._stuck_since[key]
                self.unserved[key], self._required_vectors[key] = None, state.vector

    def on_fetched(self, state: "ReplicaState", sender: NodeId, page: StateFetched, *, is_transferring: bool) -> bool:
        """Restore a damaged row from a response. Return False if the response belongs to no such request."""
        key = self._requests.pop(page.id, None)
        if key is None:
            return False
        vector, needs = decode_context(page.vector), self._required_vectors.get(key)
        if needs is None or page.catching_up or is_transferring:
            return True
        record = dict(page.records).get(key, b"")
        if not descends(vector, needs):
            self._also_damaged_at.get(key, {}).pop(sender, None)
        elif key in page.damaged:
            self._also_damaged_at.setdefault(key, {})[sender] = record, vector
        else:
            self.restore(state, key, record, vector)
        return True

    def restore(self, state: "ReplicaState", key: bytes, record: bytes, vector: Context) -> None:
        """Replace a damaged row. The key is served again when `vector` is applied."""
        replace_record(state, key, record)
        if record:
            versions = decode(record)
            observe_writes(state, versions.siblings)
            state.garbage.record(key, versions)
        self.unserved[key] = vector
        self.missing_keys.add(key)
        del self._required_vectors[key], self._attempts[key]
        self._also_damaged_at.pop(key, None)
        self.on_applied(state)

    def on_applied(self, state: "ReplicaState") -> None:
        """Serve repaired keys again if everything in their records is applied now."""
        for key in [key for key, goal in self.unserved.items() if goal is not None and descends(state.vector, goal)]:
            del self.unserved[key]
            self.missing_keys.discard(key)
            state.step_log.delay_reads(key)


def _sources(state: "ReplicaState") -> set[NodeId]:
    return {peer for peer, link in state.links.items() if link.is_source}
