"""Searches for an order of all transactions that explains every read: the proof that a history is valid.

The known dependencies do not order all blind writes. So the transactions are run again, one point after the other, on a
single copy. A transaction that replaces a version waits until all its readers have begun; under snapshot isolation two
transactions that write the same key do not overlap. Before a write, the run looks ahead: if another writer of the key
has to come before the readers of this version, that writer goes first. If the run gets stuck, there may still be an
order: deciding that is NP-complete (Papadimitriou, 1979).
"""

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field

from chaos.checkers.isolation.graph import Points
from chaos.checkers.isolation.versions import UNKNOWN_WRITER, Chain, KeyVersion

_LOOK_AHEAD_MAX = 200  # points examined before a write


@dataclass(slots=True)
class _Key:
    """The current state of a key."""

    current: KeyVersion
    pending_readers: int  # transactions that still have to read the current version
    last_of_chain: KeyVersion  # the last version of the current chain; no other chain may begin before it
    locked: bool = False  # whether a transaction that will write the key has begun
    blocked_points: list[int] = field(default_factory=list)  # points to retry once this key changes


@dataclass(slots=True)
class _Run:
    """One run over all points. Points and nodes are those of `graph`."""

    points: Points
    snapshots: bool
    newest_first: bool  # which point is retried first of those that wait before they lock a key
    reads: dict[int, list[tuple[_Key, KeyVersion]]] = field(default_factory=dict)
    writes: dict[int, list[tuple[_Key, KeyVersion]]] = field(default_factory=dict)
    # first written version of a chain -> all its written versions
    chain_by_first_version: dict[KeyVersion, list[KeyVersion]] = field(default_factory=dict)
    predecessors: Points = field(default_factory=list)  # the predecessors of each point
    done: bytearray = field(default_factory=bytearray)
    ready: deque[int] = field(default_factory=deque)
    deferred: deque[int] = field(default_factory=deque)  # could begin, but would have to wait before their commit

    def __post_init__(self) -> None:
        self.done = bytearray(len(self.points))
        self.predecessors = [[] for _ in self.points]
        for point, successors in enumerate(self.points):
            for successor in successors:
                self.predecessors[successor].append(point)

    def run(self) -> bool:
        """Run all points as far as possible; return whether all were run."""
        missing = [len(before) for before in self.predecessors]
        self.ready.extend(point for point, count in enumerate(missing) if not count)
        left = len(self.points)
        while self.ready or self.deferred:
            can_defer = bool(self.ready)
            waiting = self.ready if can_defer else self.deferred
            point = waiting.pop() if self.newest_first and not can_defer else waiting.popleft()
            if self.done[point] or not self._try_to_run(point, can_defer):
                continue
            self.done[point] = True
            left -= 1
            for successor in self.points[point]:
                missing[successor] -= 1
                if not missing[successor]:
                    # A commit goes first: it releases what its transaction has locked.
                    (self.ready.appendleft if successor == point + 1 else self.ready.append)(successor)
        return not left

    def _try_to_run(self, point: int, can_defer: bool) -> bool:
        """Run a point if nothing blocks it. Otherwise it is retried when the blocking key changes."""
        # Under snapshot isolation a transaction begins at an even point, and commits at the next. Otherwise one point
        # does both.
        node, commits = divmod(point, 2) if self.snapshots else (point, 1)
        begins = not (self.snapshots and commits)

        # A write has to wait for the other readers of the version that it replaces.
        writes = self.writes.get(node, ())
        for key, version in writes:
            own = begins and any(read is key and seen is key.current for read, seen in self.reads.get(node, ()))
            is_free = not (begins and key.locked)
            if is_free and (commits or can_defer):
                is_free = key.pending_readers <= own and not self._must_wait(key, version)
                if not is_free and not commits:
                    self.deferred.append(point)
            if not is_free:
                key.blocked_points.append(point)
                return False

        if begins:
            self._begin(node)
        if commits:
            for key, version in writes:
                key.current = version
                key.pending_readers = len(version.readers)
                key.locked = False
                if version in self.chain_by_first_version:
                    key.last_of_chain = self.chain_by_first_version[version][-1]
                self._unblock(key)
        return True

    def _begin(self, node: int) -> None:
        for key, version in self.reads.get(node, ()):
            assert version is key.current, "edges and waiting preserve the version to be read"
            key.pending_readers -= 1
            if not key.pending_readers:
                self._unblock(key)
        if self.snapshots:
            for key, _ in self.writes.get(node, ()):
                key.locked = True

    def _unblock(self, key: _Key) -> None:
        self.ready.extend(key.blocked_points)
        key.blocked_points.clear()

    def _must_wait(self, key: _Key, version: KeyVersion) -> bool:
        """Return whether another writer of the key has to come before the readers of the chain that begins with this
        version.
        """
        chain = self.chain_by_first_version.get(version, ())
        members = {later.writer for later in chain}
        ahead = [self._begin_point(reader) for later in chain for reader in later.readers]
        seen = {*ahead, *map(self._begin_point, members), *map(self._commit_point, members)}
        most = len(seen) + _LOOK_AHEAD_MAX
        for point in ahead:
            if len(seen) > most:
                return False
            for before in (*self.predecessors[point], *self._required_before_commit(point)):
                if before in seen or self.done[before]:
                    continue
                seen.add(before)
                ahead.append(before)
                other = before // 2 if self.snapshots else before
                if before == self._commit_point(other) and any(
                    written is key for written, _ in self.writes.get(other, ())
                ):
                    return True
        return False

    def _required_before_commit(self, point: int) -> Iterator[int]:
        """Yield what must come before a commit in the current state: the end of the current chain of each key it
        writes, and its readers.
        """
        node = point >> self.snapshots
        if point == self._commit_point(node):
            for key, version in self.writes.get(node, ()):
                if version in self.chain_by_first_version:
                    if key.last_of_chain.writer != UNKNOWN_WRITER:
                        yield self._commit_point(key.last_of_chain.writer)
                    yield from (self._begin_point(reader) for reader in key.last_of_chain.readers if reader != node)

    def _begin_point(self, node: int) -> int:
        return 2 * node if self.snapshots else node

    def _commit_point(self, node: int) -> int:
        return 2 * node + 1 if self.snapshots else node


def has_order(points: Points, chains: Collection[list[Chain]], *, snapshots: bool) -> bool:
    """Return whether an order was found. The points must be free of cycles; False proves nothing."""
    # A transaction that locks a key too early may block those it waits for: then try the opposite order.
    return any(_run_all(points, chains, snapshots, late) for late in ((False, True) if snapshots else (False,)))


def _run_all(points: Points, chains: Iterable[list[Chain]], snapshots: bool, late_first: bool) -> bool:
    run = _Run(points, snapshots, late_first)
    for key_chains in chains:
        start = key_chains[0].versions[0]
        key = _Key(start, len(start.readers), key_chains[0].last_version)
        for chain in key_chains:
            written = chain.versions[chain.versions[0].writer == UNKNOWN_WRITER :]
            if written and chain is not key_chains[0]:
                run.chain_by_first_version[written[0]] = written
        for version in (version for chain in key_chains for version in chain.versions):
            if version.writer != UNKNOWN_WRITER:
                run.writes.setdefault(version.writer, []).append((key, version))
            # it is unknown when the other versions without a writer appeared
            if version.writer != UNKNOWN_WRITER or version is start:
                for reader in version.readers:
                    run.reads.setdefault(reader, []).append((key, version))
    return run.run()
