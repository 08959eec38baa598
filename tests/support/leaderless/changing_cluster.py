"""Leaderless replicas whose set changes. The test decides when each of them learns of a step."""

from random import Random

from kvstore.core.ids import NodeId
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.partitioning.replica_change import STEPS, Confirmers, Kind
from kvstore.replication.leaderless.anti_entropy.driver import AntiEntropyDriver
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import DigestPage
from kvstore.replication.leaderless.configuration import Configuration, ReplicaChangeStep
from kvstore.replication.leaderless.effects import Reconfigured
from kvstore.replication.leaderless.settings import ExchangeSettings, Throttle
from tests.support.leaderless.cluster import LeaderlessCluster

EXCHANGES = ExchangeSettings(interval_ms=1 << 30, after_up_ms=1 << 30, settle_ms=100, timeout_ms=200, busy_ms=100)
"""No regular exchanges: they would hide what a catch-up misses."""


class DictTree:
    is_complete = True

    def __init__(self, table):
        self._table, self._built = table, (None, None)

    @property
    def tree(self):
        if self._built[0] != self._table.rows:
            self._built = dict(self._table.rows), self._table.build_tree()
        return self._built[1]

    def is_page_loaded(self, reader: object, start: bytes, limit: int) -> bool:
        return True

    def page(self, leaves, start, limit):
        records, upto = self._table.page(start, b"", limit, 1 << 20)
        return DigestPage([(key, record_digest(key_hash(key), record)) for key, record in records], upto, len(records))


def names(digits):
    return tuple(NodeId(f"n{digit}") for digit in digits)


class ChangingCluster(LeaderlessCluster):
    """A change from `before` to `after`, given as digits: "123" are n1, n2 and n3. It begins with `advance`."""

    def __init__(self, before, after, seed=0, **settings):
        self.before, self.after = names(before), names(after)
        self.logged = Configuration(self.before)
        """The latest configuration."""
        self.known = dict.fromkeys(self.before, self.logged)
        """What each node has on its disk."""
        self.lacking = set(self.after) - set(self.before)
        super().__init__(0, seed, write_quorum=0, store_timeout_ms=300, **settings)
        self.names = tuple(sorted({*self.before, *self.after}))
        for name in self.names:
            self.logs[name], self.synced[name], self.ledgers[name] = [], 0, []
        for name in self.before:
            self.start(name)

    def replica_options(self, name):
        driver = AntiEntropyDriver(DictTree(self.tables[name]), Random(self.starts), EXCHANGES, Throttle(EXCHANGES))
        return {"configuration": self.known[name], "anti_entropy": driver, "recovering": name in self.lacking}

    def handle_event(self, name, event):
        super().handle_event(name, event)
        if not self.replicas[name].state.is_recovering:
            self.lacking.discard(name)

    def wipe(self, name):
        super().wipe(name)
        self.lacking.add(name)

    def learn(self, *nodes):
        """Let these nodes, or all that are up, apply the latest configuration."""
        for name in nodes or [name for name in self.names if name in self.replicas or name not in self.known]:
            is_new, self.known[name] = name not in self.known, self.logged
            if is_new:
                self.start(name)
            elif name in self.logged.nodes:
                down = {other for other in self.names if other not in self.replicas}
                self.handle_event(name, Reconfigured(self.logged, (), down, 0))
            else:
                self.crash(name)

    def is_confirmed(self):
        step = self.logged.step
        if step == ReplicaChangeStep.NONE:
            return True
        sets = {Confirmers.BEFORE: self.before, Confirmers.AFTER: self.after, Confirmers.BOTH: self.names}
        return all(
            name in self.replicas
            and self.known[name][:3] == self.logged[:3]
            and not self.replicas[name].recovery.unfinished_work(self.replicas[name].state)
            for name in sets[STEPS[Kind.LEADERLESS][step].confirmers]
            if name not in self.logged.dead
        )

    def advance(self):
        """Log the next step, or the end."""
        assert self.is_confirmed(), {
            name: each.recovery.unfinished_work(each.state) for name, each in self.replicas.items()
        }
        logged = self.logged
        if logged.step >= ReplicaChangeStep.RETIRING:
            self.logged = Configuration(logged.replicas, dead=logged.dead & set(logged.replicas))
            return
        if logged.step == ReplicaChangeStep.PREPARING:
            rounds = [each.state.gc_epochs.collected for name, each in self.replicas.items() if name in self.before]
            logged = logged._replace(gc_floor=max(rounds, default=0))
        self.logged = logged._replace(after=self.after, step=ReplicaChangeStep(logged.step + 1))

    def cancel(self):
        self.logged = self.logged._replace(step=ReplicaChangeStep.CANCELLING)

    def declare_dead(self, name):
        self.logged = self.logged._replace(dead=self.logged.dead | {name})

    def reach(self, step):
        """Go on until all nodes that are up are in this step; NONE: to the end."""
        while True:
            for _ in range(100):
                if not self.is_confirmed():
                    self.run(100)
            self.advance()
            self.learn()
            if self.logged.step == step:
                return
