"""A random run of multileader replicas, and its checks."""

from collections import Counter
from random import Random

from kvstore.core.ids import NodeId
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.partitioning.keyspaces import TOPOLOGIES
from kvstore.replication.events import TimePassed
from kvstore.replication.multileader.conflict_policies import CRDT
from kvstore.replication.multileader.log import decode_step
from tests.support.multileader.cluster import MultileaderCluster

KEYS = (b"a", b"b", b"c")
UPDATES = (
    Update(Type.SET, Verb.ADD, ("milk", "tea"), ("tags",)),
    Update(Type.SET, Verb.ADD, ("tea",), ("tags",)),
    Update(Type.SET, Verb.REMOVE, ("tea",), ("tags",)),
    Update(Type.COUNTER, Verb.ADD, (1,), ("count",)),
    Update(Type.COUNTER, Verb.ADD, (1,)),  # another type, at the same time perhaps
    Update(Type.FLAG, Verb.ASSIGN, (), ("on",)),
    Update(Type.FLAG, Verb.REMOVE, (), ("on",)),
    Update(Type.REGISTER, Verb.ASSIGN, ("old",), ("name",)),
    Update(Type.MULTI_REGISTER, Verb.ASSIGN, ("new",), ("names",)),
    Update(Type.MAXIMUM, Verb.ASSIGN, (7,), ("best",)),
    Update(Type.MAP, Verb.REMOVE, ("tags", "count")),
)


class RandomRun:
    """One seed."""

    def __init__(self, seed: int, *, wipes: bool = False, **settings: object) -> None:
        self.rng = Random(seed)
        self.cluster = MultileaderCluster(3, seed, topology=TOPOLOGIES[seed % 3], **settings)
        self.contexts: dict[bytes, dict[int, int]] = {}
        """What the last reader of a key saw."""
        self.wipes = wipes
        self.values = 0

    def go(self, steps: int) -> None:
        often = (self.write, self.write, self.read, self.deliver, self.deliver, self.deliver, self.deliver, self.sync)
        rare = (
            self.lose,
            self.double,
            self.crash,
            self.restart,
            self.restart,
            self.wait,
            self.cut,
            self.heal,
            self.flush,
        )
        for _ in range(steps):
            self.rng.choice(often if self.rng.random() < 0.8 else rare)()
        self.end()

    def end(self) -> None:
        self.cluster.heal()
        for name in self.cluster.names:
            if name not in self.cluster.replicas:
                self.cluster.start(name)
        self.cluster.run(6_000)

    def alive(self) -> NodeId | None:
        names = sorted(self.cluster.replicas)
        return self.rng.choice(names) if names else None

    def write(self) -> None:
        at = self.alive()
        if at is None:
            return
        self.values += 1
        key = self.rng.choice([key for key in KEYS if self.cluster.concerns(at, key)])
        context = self.contexts.get(key) if self.rng.random() < 0.6 else None
        is_merging = self.cluster.settings.policy is CRDT
        if is_merging and self.rng.random() < 0.9:
            self.cluster.update(at, key, self.rng.choice(UPDATES), context)
            return
        value = None if is_merging or self.rng.random() < 0.1 else b"%d" % self.values
        self.cluster.write(
            at,
            key,
            value,
            context,
            needed=1 if at in self.cluster.offline_leaders else self.rng.choice((1, 1, 1, 2, 3)),
        )

    def read(self) -> None:
        at = self.alive()
        if at is not None:
            key = self.rng.choice(KEYS)
            cluster = self.cluster
            request_id = cluster.read(at, key)
            cluster.sync(at)
            if request_id in cluster.answers and not cluster.replicas[at].state.is_recovering:
                self.contexts[key] = cluster.found(request_id).context

    def deliver(self) -> None:
        if self.cluster.in_flight:
            self.cluster.deliver(self.rng.randrange(len(self.cluster.in_flight)))

    def lose(self) -> None:
        if self.cluster.in_flight:
            del self.cluster.in_flight[self.rng.randrange(len(self.cluster.in_flight))]

    def double(self) -> None:
        if self.cluster.in_flight:
            self.cluster.in_flight.append(self.rng.choice(self.cluster.in_flight))

    def sync(self) -> None:
        at = self.alive()
        if at is not None:
            self.cluster.sync(at)

    def flush(self) -> None:
        at = self.alive()
        if at is not None:
            self.cluster.flush(at)

    def crash(self) -> None:
        at = self.alive()
        if at is None:
            return
        others = [name for name in self.cluster.names if name != at]
        if (
            self.wipes
            and at in self.cluster.members
            and len(self.cluster.replicas) == len(self.cluster.names)
            and not any(self.cluster.disks[name].is_recovering for name in others)
        ):
            self.cluster.heal()
            self.cluster.run(6_000)  # no other leader lacks what is lost with the disk
            self.cluster.wipe(at)
        else:
            self.cluster.crash(at)

    def restart(self) -> None:
        gone = [name for name in self.cluster.names if name not in self.cluster.replicas]
        if gone:
            self.cluster.start(self.rng.choice(gone))

    def wait(self) -> None:
        self.cluster.now += self.rng.choice((50, 200, 1_500))
        for name in list(self.cluster.replicas):
            self.cluster.handle_event(name, TimePassed())

    def cut(self) -> None:
        one, other = self.rng.sample(self.cluster.names, 2)
        if self.rng.random() < 0.5:
            self.cluster.cut_off(one)
        else:
            self.cluster.cut_off_pair(one, other)  # the third one is connected to both

    def heal(self) -> None:
        self.cluster.heal()


def check_end(cluster: MultileaderCluster) -> None:
    """All leaders are equal; `MultileaderCluster.check` has verified that they have all unreplaced writes."""
    assert not any(replica.state.is_recovering or replica.wake_at for replica in cluster.replicas.values()), (
        "they do not come to rest"
    )
    assert all(cluster.seen(name) == sum(write.bit for write in cluster.writes.values()) for name in cluster.names), (
        "writes are lost"
    )
    rows = cluster.tables[cluster.names[0]].rows
    for name, table in cluster.tables.items():
        assert table.rows == {key: record for key, record in rows.items() if cluster.concerns(name, key)}


def check_once(cluster: MultileaderCluster) -> None:
    """Each log has each change set once."""
    for disk in cluster.disks.values():
        change_sets = Counter(
            (c.origin, c.last) for payload in disk.entries.values() for c in decode_step(payload).change_sets
        )
        assert all(count == 1 for count in change_sets.values())
