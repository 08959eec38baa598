"""Replicas that only run anti-entropy: maps with trees, and a network that loses, repeats and reorders messages."""

from collections.abc import Collection, Iterable
from random import Random

from kvstore.clocks.causality import Sibling, Versions, merged
from kvstore.clocks.encoding import decode, encode
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import DigestPage, ExchangeResult
from kvstore.replication.leaderless.anti_entropy.scheduler import Exchanged, ExchangeScheduler
from kvstore.replication.leaderless.messages import Exchange, Record
from kvstore.replication.leaderless.settings import ExchangeSettings, Throttle
from kvstore.replication.merkle import BITS_MIN, Tree

START = 1_000_000
"""The initial wall time; records with smaller timestamps are old."""
DELAY_MS = 1
N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def versions_of(actor: int, counter: int, value: bytes | None = b"v", timestamp_ms: int = 0) -> Versions:
    """Return the versions of a key after one write."""
    sibling = Sibling(actor, counter, timestamp_at(Millis(timestamp_ms)), value)
    return Versions({actor: counter}, (sibling,))


def leaf_of(tree, hashed):
    """Return the number of the leaf that covers a key of this hash."""
    return hashed % (1 << tree.bits)


class Map:
    """A `ReplicaView` over a dict."""

    def __init__(self, bits: int = BITS_MIN) -> None:
        self.tree = Tree(bits)
        self.recovering = False
        self.is_complete = True
        self.records: dict[bytes, bytes] = {}
        self.gc_epoch = self.collected = 0

    def accepts(self, gc_epoch: int) -> bool:
        return gc_epoch >= self.collected

    def is_page_loaded(self, reader: object, start: bytes, limit: int) -> bool:
        return True

    def page(self, leaves: Collection[int] | None, start: bytes, limit: int) -> DigestPage:
        keys = sorted(key for key in self.records if key >= start)
        looked, upto = keys[:limit], keys[limit] if len(keys) > limit else b""
        hashed = [(key, key_hash(key)) for key in looked]
        found = [
            (k, record_digest(h, self.records[k]))
            for k, h in hashed
            if leaves is None or leaf_of(self.tree, h) in leaves
        ]
        return DigestPage(found, upto, len(looked))

    def record(self, key: bytes) -> bytes:
        return self.records.get(key, b"")

    def on_peer_lacks(self, record: Record) -> None:
        """Do nothing: there is no change feed."""

    def merge(self, records: list[Record]) -> None:
        for key, record in records:
            ours = self.records.get(key)
            self.put(key, decode(record) if ours is None else merged(decode(ours), decode(record)))

    def put(self, key: bytes, versions: Versions) -> None:
        hashed, record = key_hash(key), encode(versions)
        self.tree.change(hashed, record_digest(hashed, self.record(key)), record_digest(hashed, record))
        self.records[key] = record


class ExchangeCluster:
    """Replicas n1, n2 …; `loss`, `doubling` and `lateness` are chances of each message."""

    def __init__(
        self, count: int = 2, seed: int = 0, *, loss: float = 0, doubling: float = 0, lateness: float = 0,
        bits: int = BITS_MIN, **settings: object,
    ) -> None:  # fmt: skip
        self.settings = ExchangeSettings(**settings)  # type: ignore[arg-type]
        self.names = [NodeId(f"n{i + 1}") for i in range(count)]
        self.rng, self.now = Random(seed), 0
        self.loss, self.doubling, self.lateness = loss, doubling, lateness
        self.maps = {name: Map(bits) for name in self.names}
        self.exchangers = {name: self._made(name) for name in self.names}
        self.in_flight: list[tuple[int, int, NodeId, NodeId, Exchange]] = []
        self.sent = 0
        self.message_counts: list[Exchange] = []
        self.outcomes: list[tuple[NodeId, ExchangeResult]] = []

    def _made(self, name: NodeId) -> ExchangeScheduler:
        peers = [peer for peer in self.names if peer != name]
        throttle, rng = Throttle(self.settings), Random(f"{name}{self.rng.random()}")
        return ExchangeScheduler(name, peers, self.maps[name], self.settings, throttle, rng, self.instant)

    @property
    def instant(self) -> Instant:
        return Instant(Millis(self.now), Millis(START + self.now))

    def execute_effects(self, name: NodeId, out: Exchanged) -> None:
        self.outcomes += [(name, outcome) for outcome in out.finished]
        for peer, message in out.send:
            self.sent += 1
            self.message_counts.append(message)
            for _ in range(1 + (self.rng.random() < self.doubling)):
                if self.rng.random() >= self.loss:
                    late = self.rng.randrange(4_000) if self.rng.random() < self.lateness else 0
                    self.in_flight.append((self.now + DELAY_MS + late, self.sent, name, peer, message))

    def request_exchanges(self, name: NodeId = N1, *, check: bool = False) -> list[ExchangeResult]:
        """Request exchanges, and run until every peer has an outcome."""
        ticket, before = self.sent + 1, len(self.outcomes)
        self.execute_effects(name, self.exchangers[name].request_exchanges(self.instant, ticket, check=check))
        while sum(o.ticket == ticket for _, o in self.outcomes[before:]) < len(self.names) - 1:
            self.one()
        return [outcome for _, outcome in self.outcomes[before:] if outcome.ticket == ticket]

    def one(self) -> None:
        """Run the next event: a message arrives or a timer fires."""
        alarms = [(at, name) for name, each in self.exchangers.items() if (at := each.wake_at) is not None]
        arrival = min(self.in_flight, default=None, key=lambda each: each[:2])
        if arrival is not None and (not alarms or arrival[0] <= min(alarms)[0]):
            self.in_flight.remove(arrival)
            at, _, sender, to, message = arrival
            self.now = max(self.now, at)
            self.execute_effects(to, self.exchangers[to].on_message(self.instant, sender, message))
            return
        assert alarms, "nothing would ever happen"
        at, name = min(alarms)
        self.now = max(self.now, at)
        self.execute_effects(name, self.exchangers[name].on_time_passed(self.instant))

    def run(self, ms: int) -> None:
        until = self.now + ms
        while self.now < until:
            self.one()

    def fill(self, names: Iterable[NodeId] | None, records: dict[bytes, Versions]) -> None:
        for name in names or self.names:
            for key, versions in records.items():
                self.maps[name].put(key, versions)

    @property
    def is_converged(self) -> bool:
        return all(each.records == self.maps[self.names[0]].records for each in self.maps.values())


def key(number: int) -> bytes:
    return f"key:{number:06}".encode()


def filled(keys: int, **options: object) -> ExchangeCluster:
    """Return replicas that all have this number of keys."""
    cluster = ExchangeCluster(**options)  # type: ignore[arg-type]
    cluster.fill(None, {key(i): versions_of(1, i + 1) for i in range(keys)})
    return cluster


def union(cluster: ExchangeCluster) -> dict[bytes, bytes]:
    """Return the union of the records of all replicas."""
    known = Map()
    for each in cluster.maps.values():
        known.merge(list(each.records.items()))
    return known.records
