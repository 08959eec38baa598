"""A few leaders in one list: the test drives messages and disks, in any order.

A disk holds log entries up to its last sync, and rows as of the last flush. `check` verifies causality after each step:
a leader that shows a write shows everything that its writer saw.
"""

from collections import deque
from collections.abc import Callable, Mapping
from random import Random

from chaos.simulation.checks.multileader_invariants import merge_changes
from kvstore.clocks.causality import EMPTY_VERSIONS, Dot, Versions, covers
from kvstore.clocks.encoding import decode, encode_context
from kvstore.clocks.hybrid_clock import HybridClock, Timestamp
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Instant, Millis, NodeId
from kvstore.crdt.updates import Update
from kvstore.crdt.updates import encode as encode_update
from kvstore.data_model.commands import Command, Kind, PutBatch, Result, TimestampRun
from kvstore.data_model.log_entries import LogPosition
from kvstore.replication.events import PeerDown, PeerUp, Persisted, Received, TimePassed
from kvstore.replication.multileader.change_sets import Change, decode_change_set
from kvstore.replication.multileader.effects import (
    Answer,
    Effects,
    Event,
    PageRequested,
    ReadDone,
    ReadRequested,
    WriteDone,
    WriteRequested,
    WritesRequested,
)
from kvstore.replication.multileader.log import EMPTY_STEP, Log, LoggedStep, Numbered, decode_step, replay
from kvstore.replication.multileader.log_retention import log_needed_from
from kvstore.replication.multileader.membership import Membership
from kvstore.replication.multileader.messages import Message
from kvstore.replication.multileader.offline_leaders import OfflineRelation
from kvstore.replication.multileader.replica import MultileaderReplica
from kvstore.replication.multileader.settings import MultileaderSettings
from kvstore.replication.multileader.step_log import LOG_TERM
from tests.support.leaderless.cluster import DictTable

WALL = 1_700_000_000_000
TAIL_BYTES = 300
"""Logs read what is older from their disks."""


class LeaderDisk:
    """The state that survives a crash."""

    def __init__(self) -> None:
        self.entries: dict[int, bytes] = {}
        self.begins = self.last = self.synced = self.flushed = self.readable = 0
        """Entries after `readable` are in a journal, which is read at a start alone."""
        self.rows: dict[bytes, bytes] = {}
        self.operations: dict[tuple[int, int], tuple[int, int]] = {}
        self.is_recovering = False

    def read(self, after: Index, count: int) -> list[Numbered]:
        upto = min(self.readable, after + count)
        if after + 1 < self.begins:
            raise Corruption(f"log entry {after + 1} is missing")
        return [(Index(index), decode_step(self.entries[index])) for index in range(after + 1, upto + 1)]


class ModelWrite:
    """A write in the model: its position among all, and the writes that its leader had applied."""

    def __init__(self, number: int, change: Change, causes: int) -> None:
        self.bit, self.change, self.causes = 1 << number, change, causes
        self.key, self.dot = change.key, change.sibling.dot


class MultileaderCluster:
    """Leaders n1, n2 …, a network that holds every message until the test delivers it, and disks that hold entries."""

    def __init__(
        self, count: int = 3, seed: int = 0, offline_leaders: Mapping[str, bytes] | None = None, **settings: object
    ) -> None:
        """`offline_leaders`: further leaders that are no replicas, by their names, and the prefix of the keys they
        have.
        """
        self.members = tuple(NodeId(f"n{i}") for i in range(1, count + 1))
        self.offline_leaders = {NodeId(name): prefix for name, prefix in (offline_leaders or {}).items()}
        self.memberships = dict.fromkeys(self.members, Membership(self.members))
        self.names = (*self.members, *self.offline_leaders)
        self.settings = MultileaderSettings(**settings)  # type: ignore[arg-type]
        self.rng = Random(seed)
        self.now = 1_000
        self.replicas: dict[NodeId, MultileaderReplica] = {}
        self.tables: dict[NodeId, DictTable] = {}
        self.disks = {name: LeaderDisk() for name in self.names}
        self.awaiting_fsync: dict[NodeId, list[tuple[int, NodeId, Message]]] = {}
        self.in_flight: list[tuple[NodeId, NodeId, Message]] = []
        self.answers: dict[int, Answer] = {}
        self.last_request_id = self.sequence = self.starts = 0
        self.writes: dict[Dot, ModelWrite] = {}
        self.causes: list[Dot] = []
        """All writes there ever were, by their bits."""
        self.lost: set[Dot] = set()
        """Values that a leader has reported as dropped in a conflict."""
        self.cut: set[frozenset[NodeId]] = set()
        """Pairs that are disconnected."""
        for name in self.names:
            self.start(name)

    # ── processes ──

    def start(self, name: NodeId, *, is_copy: bool = False) -> None:
        self.starts += 1
        disk, table = self.disks[name], DictTable()
        table.rows, table.operations = dict(disk.rows), dict(disk.operations)
        for index in range(disk.flushed + 1, disk.synced + 1):
            replay(table, decode_step(disk.entries[index]), self.settings.policy)
        last = Index(disk.synced)
        disk.readable = disk.synced
        step = decode_step(disk.entries[last]) if last else EMPTY_STEP
        self.tables[name] = table
        clock = HybridClock()
        clock.observe(Timestamp(max((timestamp for _, timestamp in table.operations.values()), default=0)))
        log = Log(Index(disk.begins), last, step, disk.read, lambda: Index(disk.readable), TAIL_BYTES)
        self.replicas[name] = MultileaderReplica(
            me=name, membership=Membership((name,)) if name in self.offline_leaders else self.memberships[name],
            settings=self.settings, table=table,
            log=log, clock=clock, rng=Random(f"{name}{self.starts}"),
            recovering=disk.is_recovering, offline_relations=self.offline_relations_of(name), is_new_actor=is_copy,
        )  # fmt: skip
        self.awaiting_fsync[name] = []
        for other in self.names:
            if other != name and not self.is_connected(name, other):
                self.handle_event(name, PeerDown(other))
        for other in list(self.replicas):
            if other != name and self.is_connected(name, other):
                self.handle_event(other, PeerUp(name))
                if other in self.offline_relations_of(name):  # it is down until a message of it arrives
                    self.handle_event(name, PeerUp(other))
        self.handle_event(name, TimePassed())

    def offline_relations_of(self, name: NodeId) -> dict[NodeId, OfflineRelation]:
        if name in self.offline_leaders:
            return dict.fromkeys(self.members, OfflineRelation(self.offline_leaders[name], is_home=True))
        return {other: OfflineRelation(prefix) for other, prefix in self.offline_leaders.items()}

    def concerns(self, name: NodeId, key: bytes) -> bool:
        """Whether it is to have that key."""
        return key.startswith(self.offline_leaders.get(name, b""))

    def is_connected(self, one: NodeId, other: NodeId) -> bool:
        return other in self.replicas and frozenset((one, other)) not in self.cut

    def crash(self, name: NodeId) -> None:
        """Unsynced entries are lost; no other leader may have received them."""
        actor, disk = self.replicas.pop(name).state.actor, self.disks[name]
        kept = {}
        if disk.synced:  # an entry may store only what differs from the vector of its base
            step = decode_step(disk.entries[disk.synced])
            kept = (decode_step(disk.entries[step.base]).vector if step.base else {}) | step.vector
        for dot in [dot for dot in self.writes if dot.actor == actor and not covers(kept, dot)]:
            for other, replica in self.replicas.items():
                assert not covers(replica.state.vector, dot), f"{other} has {dot}, which {name} has lost"
            del self.writes[dot]
        for index in range(disk.synced + 1, disk.last + 1):
            del disk.entries[index]
        disk.last = disk.synced
        for other in list(self.replicas):
            if frozenset((name, other)) not in self.cut:
                self.handle_event(other, PeerDown(name))

    def wipe(self, name: NodeId) -> None:
        self.crash(name)
        self.disks[name] = LeaderDisk()
        self.disks[name].is_recovering = True

    def cut_off(self, *names: NodeId) -> None:
        """Disconnect these leaders from the others, in both directions."""
        for one in names:
            for other in self.names:
                if other not in names:
                    self.cut_off_pair(one, other)

    def cut_off_pair(self, one: NodeId, other: NodeId) -> None:
        """Disconnect these two leaders."""
        if frozenset((one, other)) not in self.cut:
            self.cut.add(frozenset((one, other)))
            for here, there in ((one, other), (other, one)):
                if here in self.replicas and there in self.replicas:
                    self.handle_event(here, PeerDown(there))

    def heal_between(self, one: NodeId, other: NodeId) -> None:
        self.cut.remove(frozenset((one, other)))
        self.handle_event(one, PeerUp(other))
        self.handle_event(other, PeerUp(one))

    def heal(self) -> None:
        cut, self.cut = self.cut, set()
        for one, other in sorted(map(sorted, cut)):
            for here, there in ((one, other), (other, one)):
                if here in self.replicas and there in self.replicas:
                    self.handle_event(here, PeerUp(there))

    # ── events ──

    def instant(self) -> Instant:
        return Instant(Millis(self.now), Millis(WALL + self.now))

    def handle_event(self, name: NodeId, event: Event) -> Effects:
        out = self.replicas[name].step(self.instant(), event)
        disk = self.disks[name]
        self.lost |= {lost.loser.dot for lost in out.lost}
        for entry in out.append:
            disk.last += 1
            assert entry.index == disk.last, "the log has holes"
            disk.entries[disk.last] = entry.payload
            self._note_writes(name, decode_step(entry.payload))
        if out.append:
            self.check(name)
        self.in_flight += [(name, peer, message) for peer, message in out.send]
        self.awaiting_fsync[name] += [(disk.last, peer, message) for peer, message in out.send_after_fsync]
        for request_id, answer in out.replies:
            assert request_id not in self.answers, "answered twice"
            if isinstance(answer, WriteDone) and isinstance(answer.results, TimestampRun):
                answer = answer._replace(results=[Result(*each) for each in answer.results])
            self.answers[request_id] = answer
        self._send_after_fsync(name)
        return out

    def _send_after_fsync(self, name: NodeId) -> None:
        synced = self.disks[name].synced
        kept = [waiting for waiting in self.awaiting_fsync[name] if waiting[0] <= synced]
        self.awaiting_fsync[name] = [waiting for waiting in self.awaiting_fsync[name] if waiting[0] > synced]
        self.in_flight += [(name, peer, message) for _, peer, message in kept]

    def sync(self, name: NodeId) -> None:
        """The disk has everything."""
        disk = self.disks[name]
        if name in self.replicas and disk.synced < disk.last:
            disk.synced = disk.last
            disk.is_recovering = self.replicas[name].state.is_recovering
            self.handle_event(name, Persisted(LogPosition(LOG_TERM, Index(disk.synced))))
            self._send_after_fsync(name)

    def flush(self, name: NodeId) -> None:
        """Write everything in the log to the rows, and compact the entries that no leader needs."""
        disk, replica = self.disks[name], self.replicas.get(name)
        if replica is None or disk.synced < disk.last:
            return
        disk.rows, disk.operations = dict(self.tables[name].rows), dict(self.tables[name].operations)
        disk.flushed = disk.readable = disk.last
        disk.is_recovering = replica.state.is_recovering
        disk.begins = replica.state.log.base_of(log_needed_from(replica.state, Index(disk.flushed)))
        replica.state.log.truncate(Index(disk.begins))
        for index in [index for index in disk.entries if index < disk.begins]:
            del disk.entries[index]

    def deliver(self, position: int = 0) -> None:
        sender, to, message = self.in_flight.pop(position)
        if to in self.replicas and frozenset((sender, to)) not in self.cut:
            self.handle_event(to, Received(sender, message))

    def settle(self) -> None:
        """Deliver all messages and sync all disks."""
        while self.in_flight or any(self.disks[name].synced < self.disks[name].last for name in self.replicas):
            for name in list(self.replicas):
                self.sync(name)
            while self.in_flight:
                self.deliver()

    def run(self, ms: int) -> None:
        for _ in range(ms // 100):
            self.settle()
            self.now += 100
            for name in list(self.replicas):
                self.handle_event(name, TimePassed())
        self.settle()

    def run_far_apart(self, ms: int, latency_ms: int, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Every message takes this long; an action runs every 10 ms, and leaders get the time every 100 ms."""
        on_way: deque[tuple[int, tuple[NodeId, NodeId, Message]]] = deque()
        for turn in range(ms // 10):
            meanwhile()
            if turn % 10 == 0:
                for name in list(self.replicas):
                    self.handle_event(name, TimePassed())
            while on_way and on_way[0][0] <= self.now:
                self.in_flight.append(on_way.popleft()[1])
                self.deliver(len(self.in_flight) - 1)
            for name in list(self.replicas):
                self.sync(name)
            on_way += [(self.now + latency_ms, each) for each in self.in_flight]
            self.in_flight = []
            self.now += 10
        self.in_flight = [each for _, each in on_way]

    # ── the model ──

    def seen(self, name: NodeId) -> int:
        """Return the writes that this leader reports as applied, as bits."""
        vector = self.replicas[name].state.vector
        return sum(write.bit for write in self.writes.values() if covers(vector, write.dot))

    def _note_writes(self, name: NodeId, step: LoggedStep) -> None:
        """What a leader writes was caused by what it shows."""
        changes = [
            change
            for change_set in step.change_sets
            if change_set.origin == self.replicas[name].state.actor
            for change in decode_change_set(change_set.data).changes
        ]
        causes = self.seen(name) if changes else 0
        for change in changes:
            write = ModelWrite(len(self.causes), change, causes)
            self.causes.append(write.dot)
            self.writes[write.dot] = write

    def check(self, name: NodeId) -> None:
        """Check that no write is applied without its causes, and that the records result from the applied writes.

        A row under repair is not served, and may be ahead of the vector. It is checked from the step that serves it.
        """
        replica, table = self.replicas[name], self.tables[name]
        if replica.state.is_recovering:
            return
        seen = self.seen(name)
        missed = ~seen & sum(write.bit for write in self.writes.values() if self.concerns(name, write.key))
        applied: dict[bytes, list[Change]] = {}
        for write in self.writes.values():
            if seen & write.bit and self.concerns(name, write.key):
                assert not write.causes & missed, f"{name} has applied {write.dot} on {write.key!r} without its causes"
                applied.setdefault(write.key, []).append(write.change)
        for key, changes in applied.items():
            if key in table.damaged or key in replica.state.row_repair.unserved:
                continue
            shown, expected = table.known(key), merge_changes(changes, self.settings.policy)
            left = tuple(each for each in expected.siblings if each in shown.siblings or each.value is not None)
            assert shown.siblings == left, f"{name} shows {shown} at {key!r}, not {expected}"

    # ── clients ──

    def write(
        self, at: NodeId, key: bytes, value: bytes | None, context: dict[int, int] | None = None, needed: int = 1,
        sequence: int = 0,
    ) -> int:  # fmt: skip
        self.last_request_id += 1
        self.sequence += 1
        sequence, seen = sequence or self.sequence, encode_context(context) if context else b""
        commands: list[Command] | PutBatch = [Command(sequence, Kind.DELETE.value, key, context=seen)]
        if value is not None:  # as a client sends them
            commands = PutBatch(7, 0, sequence, [key], [value], [seen] if seen else [])
        self.handle_event(
            at, WritesRequested([WriteRequested(self.last_request_id, 7, commands, needed, Millis(self.now + 5_000))])
        )
        return self.last_request_id

    def update(self, at: NodeId, key: bytes, update: Update, context: dict[int, int] | None = None) -> int:
        """Update a CRDT."""
        self.last_request_id += 1
        self.sequence += 1
        seen = encode_context(context) if context is not None else b""
        command = Command(self.sequence, Kind.UPDATE.value, key, encode_update(update), context=seen)
        self.handle_event(
            at, WritesRequested([WriteRequested(self.last_request_id, 7, [command], 1, Millis(self.now + 5_000))])
        )
        return self.last_request_id

    def read(self, at: NodeId, key: bytes) -> int:
        self.last_request_id += 1
        self.handle_event(at, ReadRequested(self.last_request_id, [key]))
        return self.last_request_id

    def page(self, at: NodeId, limit: int = 100) -> int:
        self.last_request_id += 1
        self.handle_event(at, PageRequested(self.last_request_id, b"", b"", limit, 1 << 20))
        return self.last_request_id

    def wrote(self, request_id: int) -> WriteDone:
        answer = self.answers[request_id]
        assert isinstance(answer, WriteDone), answer
        return answer

    def found(self, request_id: int) -> Versions:
        answer = self.answers[request_id]
        assert isinstance(answer, ReadDone), answer
        return decode(answer.records[0]) if answer.records[0] else EMPTY_VERSIONS
