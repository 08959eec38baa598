"""Random runs with lost and repeated messages and crashes: acknowledged writes stay until they are replaced.

The model: every value is unique; a write replaces the values that its client had read, and nothing else.
"""

from random import Random

import pytest

from kvstore.clocks.causality import EMPTY_VERSIONS, Versions, merged
from kvstore.core.ids import NodeId
from kvstore.replication import spare_replicas
from kvstore.replication.events import TimePassed
from kvstore.replication.leaderless.effects import Answer, ReadDone, WriteDone
from tests.support.leaderless.cluster import LeaderlessCluster
from tests.support.seeds import heavy_after

KEY = b"k"


class RandomRun:
    """One seed."""

    def __init__(self, seed: int, *, fallback_nodes: int = 0, defer_ms: int = 0) -> None:
        """With fallback nodes some writes count hints."""
        self.rng = Random(seed)
        self.cluster = LeaderlessCluster(3, seed, fallback_nodes=fallback_nodes, defer_ms=defer_ms)
        self.replaces: dict[bytes, list[bytes]] = {}
        """What a write's client had read."""
        self.writes: dict[int, bytes] = {}
        self.reads: dict[int, int] = {}
        """Handle of a read, and how many answers there were when it began."""
        self.last_read = EMPTY_VERSIONS
        self.values = 0

    def go(self, steps: int) -> None:
        choices = (self.write, self.read, self.deliver, self.deliver, self.deliver, self.sync, self.sync)
        rare = (self.lose, self.double, self.crash, self.restart, self.restart, self.wait)
        for _ in range(steps):
            self.rng.choice(choices if self.rng.random() < 0.85 else rare)()
        for name in self.cluster.names + self.cluster.others:
            if name not in self.cluster.alive:
                self.cluster.start(name)
        self.cluster.run(12_000)

    def alive(self) -> NodeId | None:
        names = sorted(self.cluster.replicas)
        return self.rng.choice(names) if names else None

    def any_node(self) -> NodeId | None:
        """Includes fallback nodes."""
        names = sorted(self.cluster.alive)
        return self.rng.choice(names) if names else None

    def write(self) -> None:
        at = self.alive()
        if at is None:
            return
        self.values += 1
        value = b"%d" % self.values
        context, seen = None, []
        if self.rng.random() < 0.6:
            context, seen = self.last_read.context, self.last_read.values
        self.replaces[value] = seen
        sloppy = bool(self.cluster.others) and self.rng.random() < 0.8
        self.writes[self.cluster.write(at, KEY, value, context, sloppy=sloppy)] = value

    def read(self) -> None:
        at = self.alive()
        if at is not None:
            self.reads[self.cluster.read(at, KEY)] = len(self.cluster.answers)
        for request_id in list(self.reads):
            if isinstance(self.cluster.answers.get(request_id), ReadDone):
                self.last_read = self.cluster.found(request_id)

    def deliver(self) -> None:
        if self.cluster.in_flight:
            self.cluster.deliver(self.rng.randrange(len(self.cluster.in_flight)))

    def sync(self) -> None:
        at = self.any_node()
        if at is not None:
            self.cluster.sync(at)

    def lose(self) -> None:
        if self.cluster.in_flight:
            self.cluster.in_flight.pop(self.rng.randrange(len(self.cluster.in_flight)))

    def double(self) -> None:
        if self.cluster.in_flight:
            self.cluster.in_flight.append(self.rng.choice(self.cluster.in_flight))

    def crash(self) -> None:
        at = self.any_node()
        if at is not None:
            self.cluster.crash(at)

    def restart(self) -> None:
        for name in self.cluster.names + self.cluster.others:
            if name not in self.cluster.alive:
                self.cluster.start(name)
                return

    def wait(self) -> None:
        self.cluster.now += 300
        for name in self.cluster.alive:
            self.cluster.handle_event(name, TimePassed())

    @property
    def acknowledged(self) -> set[bytes]:
        return {
            value
            for request_id, value in self.writes.items()
            if isinstance(self.cluster.answers.get(request_id), WriteDone)
        }

    @property
    def known(self) -> Versions:
        everything = EMPTY_VERSIONS
        for table in self.cluster.tables.values():
            everything = merged(everything, table.known(KEY))
        return everything


@pytest.mark.parametrize("seed", heavy_after(50, range(150)))
def test_what_was_acknowledged_stays_until_it_is_replaced(seed: int) -> None:
    run = RandomRun(seed)
    run.go(150)
    found = set(run.known.values)
    replaced_by_anyone = {old for value in run.replaces for old in run.replaces[value]}
    lost = run.acknowledged - replaced_by_anyone - found
    assert not lost, f"acknowledged and gone: {lost}"
    replaced = {old for value in run.acknowledged for old in run.replaces[value]}
    assert not found & replaced, f"replaced and back: {found & replaced}"


@pytest.mark.parametrize("seed", heavy_after(33, range(200)))
def test_what_was_acknowledged_with_hints_stays_too(seed: int) -> None:
    """Only two of five nodes may have it, one of them a fallback node."""
    run = RandomRun(seed, fallback_nodes=2)
    run.go(200)
    found = set(run.known.values)
    replaced_by_anyone = {old for value in run.replaces for old in run.replaces[value]}
    lost = run.acknowledged - replaced_by_anyone - found
    assert not lost, f"acknowledged and gone: {lost}"
    replaced = {old for value in run.acknowledged for old in run.replaces[value]}
    assert not found & replaced, f"replaced and back: {found & replaced}"
    assert all(hint_store.is_done for hint_store in run.cluster.fallback_nodes.values()), "hints that were not returned"


@pytest.mark.parametrize("seed", range(30))
def test_what_was_acknowledged_stays_although_replicas_rest(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spare_replicas, "IDLE_MS", 0)
    run = RandomRun(seed, defer_ms=100)
    run.go(200)
    replaced = {old for value in run.replaces for old in run.replaces[value]}
    assert run.acknowledged - replaced <= set(run.known.values)
    assert not any(replica.write_replicator for replica in run.cluster.replicas.values())


def test_random_runs_do_count_hints() -> None:
    answers = [answer for seed in range(20) for answer in _answers(seed)]
    assert sum(isinstance(answer, WriteDone) and answer.sloppy for answer in answers) > 20


def _answers(seed: int) -> list[Answer]:
    run = RandomRun(seed, fallback_nodes=2)
    run.go(200)
    return list(run.cluster.answers.values())


@pytest.mark.parametrize("seed", range(60))
def test_quorum_reads_never_go_back(seed: int) -> None:
    """A read that begins after another one was answered has seen at least as much."""
    run = RandomRun(seed)
    run.go(150)
    answers = list(run.cluster.answers)  # in the order in which they came
    for request_id, begun in run.reads.items():
        if not isinstance(run.cluster.answers.get(request_id), ReadDone):
            continue
        later = run.cluster.found(request_id)
        for earlier in answers[:begun]:
            if earlier in run.reads and isinstance(run.cluster.answers[earlier], ReadDone):
                before = run.cluster.found(earlier)
                assert merged(later, before) == later, f"read {request_id} is behind read {earlier}"


@pytest.mark.parametrize("seed", range(60))
def test_quorum_reads_see_what_was_acknowledged_before(seed: int) -> None:
    run = RandomRun(seed)
    run.go(150)
    answers = list(run.cluster.answers)
    for request_id, begun in run.reads.items():
        if not isinstance(run.cluster.answers.get(request_id), ReadDone):
            continue
        found = set(run.cluster.found(request_id).values)
        done = {run.writes[each] for each in answers[:begun] if each in run.writes} & run.acknowledged
        replaced = {old for value in run.replaces for old in run.replaces[value]}
        assert done - replaced <= found, f"read {request_id} misses {done - replaced - found}"
