"""A few leaderless replicas in one list: the test drives messages and disks, in any order.

`fallback_nodes` adds that number of nodes that hold no replica, and keep hints.
"""

from collections.abc import Sequence
from random import Random

import msgspec

from kvstore.clocks.causality import EMPTY_VERSIONS, Versions, merged, newest_only
from kvstore.clocks.encoding import decode, encode, encode_context
from kvstore.clocks.hybrid_clock import HybridClock
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Instant, Millis, NodeId
from kvstore.data_model.commands import Command, Kind, PutBatch, Result, TimestampRun, batch_of
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.node.causal.deleted_runs import DeletedRuns
from kvstore.partitioning.hashing import digests_of_change, key_hash, record_digest
from kvstore.replication.copied_operations import Operation, OperationRun
from kvstore.replication.dropped_values import DroppedValue
from kvstore.replication.events import PeerDown, PeerUp, Persisted, Received, TimePassed
from kvstore.replication.leaderless.configuration import Configuration
from kvstore.replication.leaderless.effects import (
    Answer,
    Effects,
    Event,
    PageRequested,
    ReadDone,
    ReadRequested,
    WriteDone,
    WriteRequested,
)
from kvstore.replication.leaderless.hint_store import HintBudget, HintStore
from kvstore.replication.leaderless.messages import Message, Record, Store
from kvstore.replication.leaderless.record_store import LOG_TERM
from kvstore.replication.leaderless.replica import LeaderlessReplica
from kvstore.replication.leaderless.settings import ExchangeSettings, LeaderlessSettings, Throttle
from kvstore.replication.merkle import Tree
from kvstore.replication.multileader.state_transfer import TREE_BITS

WALL = 1_700_000_000_000
LogStep = tuple[list[Record], list[Operation], list[bytes], tuple[int, int] | None]


class DictTable:
    """A table in a dict. Damaged keys raise until they are put again."""

    is_cold = False

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.operations: dict[tuple[int, int], tuple[int, int]] = {}
        self.damaged: set[bytes] = set()
        self.timestamp = 0
        self.gc_rounds = (0, 0)

    def remove(self, key: bytes) -> None:
        self.put(key, b"")

    def known(self, key: bytes) -> Versions:
        record = self.record(key)
        return decode(record) if record else EMPTY_VERSIONS

    def record(self, key: bytes) -> bytes:
        if key in self.damaged:
            raise Corruption(f"{key!r} is damaged", key=key)
        return self.rows.get(key, b"")

    def records(self, keys: Sequence[bytes]) -> list[bytes]:
        return [self.record(key) for key in keys]

    def put(self, key: bytes, record: bytes) -> None:
        self.damaged.discard(key)
        if record:
            self.rows[key] = record
        else:
            self.rows.pop(key, None)

    def put_all(
        self, keys: Sequence[bytes], records: Sequence[bytes], hashes: list[int], old: list[int], new: list[int]
    ) -> None:
        assert (hashes, old, new) == digests_of_change(keys, self.records(keys), records)
        for key, record in zip(keys, records, strict=True):
            self.put(key, record)

    def build_tree(self) -> Tree:
        tree = Tree(TREE_BITS)
        for key, record in self.rows.items():
            hashed = key_hash(key)
            tree.change(hashed, 0, record_digest(hashed, record))
        return tree

    def is_page_loaded(self, reader, start, limit, bytes_max):
        return True

    def are_loaded(self, reader, keys):
        return True

    def uncounted_keys(self) -> set[bytes]:
        return set()

    def digest(self, key: bytes) -> bytes:
        return self.record(key)[::-1]

    def page(self, start: bytes, end: bytes, limit: int, bytes_max: int) -> tuple[list[Record], bytes]:
        keys = sorted(key for key in self.rows if key >= start and (not end or key < end))
        taken = keys[:limit]
        return [(key, self.record(key)) for key in taken], keys[limit] if len(keys) > limit else b""

    def deleted_run(self, start, end, rows_max=1_000):
        return DeletedRuns().find(self, start, end, rows_max)

    def remember(self, client: int, sequence: int, timestamp: int) -> None:
        self.operations[client, sequence] = (0, timestamp)
        self.timestamp = max(self.timestamp, timestamp)

    def remember_once(self, client: int, sequence: int, timestamp: int) -> None:
        self.operations.setdefault((client, sequence), (0, timestamp))
        self.timestamp = max(self.timestamp, timestamp)

    def keep_copied(self, timestamp: int) -> None:
        """This table forgets no operation."""

    def draw_bound(self) -> int:
        self.timestamp += bool(self.timestamp)
        return self.timestamp

    def remember_all(self, client: int, sequence: int, count: int, timestamp: int) -> None:
        assert self.is_new(client, sequence)
        for offset in range(count):
            self.remember(client, sequence + offset, timestamp + offset)

    def is_new(self, client: int, sequence: int) -> bool:
        return all(known != client or number < sequence for known, number in self.operations)

    def outcome(self, client: int, sequence: int) -> Sequence[int] | None:
        return self.operations.get((client, sequence))

    def operation_runs(self, start: bytes, bound: int, limit: int) -> tuple[list[OperationRun], bytes]:
        return [
            (*operation, 1, timestamp) for operation, (_, timestamp) in self.operations.items() if timestamp < bound
        ], b""

    def forget(self, client: int, sequence: int) -> None:
        self.operations.pop((client, sequence), None)

    def log_payload(
        self, records: list[Record], operations: list[Operation], removed: Sequence[bytes] = (),
        rounds: tuple[int, int] | None = None,
    ) -> bytes:  # fmt: skip
        return msgspec.msgpack.encode((records, operations, removed, rounds))


class LeaderlessCluster:
    """Replicas n1, n2 …, a network that holds every message until the test delivers it, and disks that hold entries."""

    def __init__(
        self, count: int = 3, seed: int = 0, fallback_nodes: int = 0, guest_hints_max: int = 1_000, **settings: object
    ) -> None:
        all_nodes = tuple(NodeId(f"n{i}") for i in range(1, count + fallback_nodes + 1))
        self.names, self.others = all_nodes[:count], all_nodes[count:]
        self.guest_hints_max = guest_hints_max
        self.fallback_nodes: dict[NodeId, HintStore] = {}
        self.log_starts: dict[NodeId, int] = dict.fromkeys(all_nodes, 0)
        self.settings = LeaderlessSettings(**{"write_quorum": count // 2 + 1, **settings})  # type: ignore[arg-type]
        self.rng = Random(seed)
        self.now = 1_000
        self.replicas: dict[NodeId, LeaderlessReplica] = {}
        self.tables: dict[NodeId, DictTable] = {}
        self.logs: dict[NodeId, list[bytes]] = {name: [] for name in all_nodes}
        self.synced: dict[NodeId, int] = dict.fromkeys(all_nodes, 0)
        self.ledgers: dict[NodeId, list[tuple[int, DroppedValue]]] = {name: [] for name in all_nodes}
        """Lost values, each with how long the log was with its note."""
        self.awaiting_fsync: dict[NodeId, list[tuple[int, NodeId, Message]]] = {}
        self.in_flight: list[tuple[NodeId, NodeId, Message]] = []
        self.misses: NodeId | None = None
        """Records do not reach this one for now."""
        self.answers: dict[int, Answer] = {}
        self.last_request_id = self.sequence = self.starts = 0
        for name in all_nodes:
            self.start(name)

    @property
    def alive(self) -> list[NodeId]:
        return [*self.replicas, *self.fallback_nodes]

    # ── processes ──

    def start(self, name: NodeId, *, recovering: bool = False) -> None:
        self.starts += 1
        if name in self.others:
            self._start_hint_store(name)
        else:
            self._start_replica(name, recovering)
        self.awaiting_fsync[name] = []
        for other in self.names + self.others:
            if other != name and other not in self.alive:
                self.handle_event(name, PeerDown(other))
        for other in self.alive:
            if other != name:
                self.handle_event(other, PeerUp(name))
        self.handle_event(name, TimePassed())

    def _start_hint_store(self, name: NodeId) -> None:
        start = self.log_starts[name]
        hint_store = self.fallback_nodes[name] = HintStore(
            me=name, replicas=self.names, up=set(self.replicas), settings=self.settings,
            budget=HintBudget(self.guest_hints_max, 1 << 20), throttle=Throttle(ExchangeSettings()),
            log_start=Index(start), rng=Random(f"{name}{self.starts}"),
        )  # fmt: skip
        for index, payload in enumerate(self.logs[name][start:], start + 1):
            hint_store.replay(Entry(LOG_TERM, Index(index), payload))

    def _start_replica(self, name: NodeId, recovering: bool) -> None:
        table = self.tables[name] = DictTable()
        for payload in self.logs[name]:
            records, operations, removed, rounds = msgspec.msgpack.decode(payload, type=LogStep)
            table.gc_rounds = rounds or table.gc_rounds
            for key in removed:
                table.remove(key)
            for key, record in records:
                self._replay(table, key, record)
            for client, sequence, timestamp in operations:
                table.remember(client, sequence, timestamp)
        options = {"configuration": Configuration(self.names), "recovering": recovering} | self.replica_options(name)
        self.replicas[name] = LeaderlessReplica(
            me=name, settings=self.settings, table=table, last=Index(len(self.logs[name])), clock=HybridClock(),
            actor=1000 + self.starts, rng=Random(f"{name}{self.starts}"), fallback_nodes=self.others, **options,
        )  # fmt: skip

    def replica_options(self, name: NodeId) -> dict[str, object]:
        return {}

    def _replay(self, table: DictTable, key: bytes, record: bytes) -> None:
        known = merged(table.known(key), decode(record)) if record else table.known(key)
        if self.settings.lww:
            known = newest_only(known)
        table.put(key, encode_of(known))
        for sibling in known.siblings:
            table.remember(sibling.client, sibling.sequence, sibling.timestamp)

    def crash(self, name: NodeId) -> None:
        """What was not synced is gone."""
        if name in self.others:
            del self.fallback_nodes[name]
        else:
            del self.replicas[name]
        del self.logs[name][self.synced[name] :]
        self.ledgers[name] = [each for each in self.ledgers[name] if each[0] <= self.synced[name]]
        for other in self.alive:
            self.handle_event(other, PeerDown(name))

    def wipe(self, name: NodeId) -> None:
        self.crash(name)
        self.logs[name], self.synced[name] = [], 0

    # ── events ──

    def instant(self) -> Instant:
        return Instant(Millis(self.now), Millis(WALL + self.now))

    def handle_event(self, name: NodeId, event: Event) -> None:
        if name in self.others:
            out = self.fallback_nodes[name].step(self.instant(), event)  # type: ignore[arg-type]  # none is meant for replicas
            if out.compact is not None:
                assert out.compact <= self.synced[name], "entries that are not on disk cannot be dropped from it"
                self.log_starts[name] = out.compact
            self._execute_effects(name, out)
        else:
            self._execute_effects(name, self.replicas[name].step(self.instant(), event))

    def _execute_effects(self, name: NodeId, out: Effects) -> None:
        self.logs[name] += [entry.payload for entry in out.append]
        self.ledgers[name] += [(len(self.logs[name]), lost) for lost in out.lost]
        self.in_flight += [(name, peer, message) for peer, message in out.send]
        self.awaiting_fsync[name] += [(len(self.logs[name]), peer, message) for peer, message in out.send_after_fsync]
        for request_id, answer in out.replies:
            assert request_id not in self.answers, "answered twice"
            if isinstance(answer, WriteDone) and isinstance(answer.results, TimestampRun):
                answer = answer._replace(results=[Result(*each) for each in answer.results])
            self.answers[request_id] = answer
        self._send_after_fsync(name)

    def _send_after_fsync(self, name: NodeId) -> None:
        kept = [waiting for waiting in self.awaiting_fsync[name] if waiting[0] <= self.synced[name]]
        self.awaiting_fsync[name] = [waiting for waiting in self.awaiting_fsync[name] if waiting[0] > self.synced[name]]
        self.in_flight += [(name, peer, message) for _, peer, message in kept]

    def sync(self, name: NodeId) -> None:
        """The disk has everything."""
        if name in self.alive and self.synced[name] < len(self.logs[name]):
            self.synced[name] = len(self.logs[name])
            self.handle_event(name, Persisted(LogPosition(LOG_TERM, Index(self.synced[name]))))
            self._send_after_fsync(name)

    def deliver(self, position: int = 0) -> None:
        sender, to, message = self.in_flight.pop(position)
        if to in self.alive and not (to == self.misses and isinstance(message, Store)):
            self.handle_event(to, Received(sender, message))

    def drop(self, sender: NodeId | None = None, to: NodeId | None = None) -> None:
        """Drop the messages in flight."""
        self.in_flight = [each for each in self.in_flight if (sender and each[0] != sender) or (to and each[1] != to)]

    def settle(self) -> None:
        """Deliver all messages and sync all disks."""
        while self.in_flight or any(self.synced[name] < len(self.logs[name]) for name in self.alive):
            for name in self.alive:
                self.sync(name)
            while self.in_flight:
                self.deliver()

    def run(self, ms: int) -> None:
        for _ in range(ms // 100):
            self.settle()
            self.now += 100
            for name in self.alive:
                self.handle_event(name, TimePassed())
        self.settle()

    # ── clients ──

    def write(
        self, at: NodeId, key: bytes, value: bytes | None, context: dict[int, int] | None = None, needed: int = 2,
        sequence: int = 0, *, sloppy: bool = False,
    ) -> int:  # fmt: skip
        self.last_request_id += 1
        self.sequence += 1
        kind = Kind.DELETE if value is None else Kind.PUT
        command = Command(
            sequence or self.sequence, kind.value, key, value or b"", 0, 0,
            encode_context(context) if context is not None else b"",
        )  # fmt: skip
        batch = batch_of(7, 0, [command])
        commands = batch if isinstance(batch, PutBatch) else batch.commands
        self.handle_event(
            at, WriteRequested(self.last_request_id, 7, commands, needed, Millis(self.now + 5_000), sloppy)
        )
        return self.last_request_id

    def read(self, at: NodeId, key: bytes, needed: int = 2) -> int:
        self.last_request_id += 1
        self.handle_event(at, ReadRequested(self.last_request_id, [key], needed, Millis(self.now + 5_000)))
        return self.last_request_id

    def settled_read(self, at: NodeId, key: bytes) -> Versions:
        """Return the result of a read after everything has settled."""
        request_id = self.read(at, key)
        self.settle()
        return self.found(request_id)

    def page(self, at: NodeId, needed: int = 2, limit: int = 100, omit: int = 0) -> int:
        self.last_request_id += 1
        self.handle_event(
            at,
            PageRequested(self.last_request_id, b"", b"", limit, 1 << 20, needed, Millis(self.now + 5_000), omit=omit),
        )
        return self.last_request_id

    def wrote(self, request_id: int) -> WriteDone:
        answer = self.answers[request_id]
        assert isinstance(answer, WriteDone), answer
        return answer

    def found(self, request_id: int) -> Versions:
        answer = self.answers[request_id]
        assert isinstance(answer, ReadDone), answer
        return decode(answer.records[0]) if answer.records[0] else EMPTY_VERSIONS


def encode_of(versions: Versions) -> bytes:

    return encode(versions) if versions.context else b""
