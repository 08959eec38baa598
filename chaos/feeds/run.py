"""One seed of `kvstore chaos feeds`: episodes of faults and writes in a simulated cluster, while a group pauses.

The keyspace and the group begin with default settings. Only the logs of the nodes are short, so that a few writes
exceed what they keep without a group.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final

from chaos.feeds.deliveries import Change, Deliveries
from kvstore.client.arguments.options import ReplicationMode
from kvstore.client.values.results import Event, EventKind
from kvstore.clocks.held_jump import HOLD_MS
from kvstore.core.errors import DeadlineExceeded, FeedCompacted, KvError
from kvstore.core.ids import NodeId
from kvstore.faults import FullDisk, RoomyDisk
from kvstore.node.config import KIB
from kvstore.node.feeds.group_holds import PASS_INTERVAL_MS
from kvstore.testing import SimCluster

KEYSPACE: Final = "default"
GROUP: Final = "billing"
SHORT_LOGS: Final = {
    "raft": {"log_entries_max": 16},
    "storage": {"archive_bytes_max": 16 * KIB},
    "leaderless": {"log_bytes_max": 4 * KIB},
    "multileader": {"log_bytes_max": 4 * KIB},
}
EPISODES: Final = 5
VALUE_BYTES: Final = 4 * KIB
HOT_KEYS: Final = 3
"""Keys that are overwritten, so that only the feed has their earlier values."""
PARTITIONS_MAX: Final = 4
RETENTIONS_S: Final = (0, 3_600, 7 * 86_400)
TIME_SKIPS_S: Final = (7_200, 8 * 86_400)
"""Each is longer than a retention, which must not end a feed that the group has not read."""
HEALTH_TIMEOUT_S: Final = 180.0
CATCH_UP_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedReport:
    """The result of one seed."""

    seed: int
    mode: str
    seconds: float
    episodes: list[str]
    delivered: int
    gaps: int
    violations: list[str]

    @property
    def faults(self) -> Counter[str]:
        return Counter(self.episodes)

    def __str__(self) -> str:
        verdict = "INVALID" if self.violations else "valid"
        figures = f"{self.delivered} events, {self.gaps} reported gaps"
        head = f"seed {self.seed}, {self.mode}: {verdict}; {figures}; {', '.join(self.episodes)}"
        return "\n    ".join([head, *self.violations[:3]])


class _Unhealthy(Exception):
    """The cluster has not recovered from an episode."""


class _Run:
    def __init__(self, cluster: SimCluster, rng: Random, on_line: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._rng = rng
        self._on_line = on_line
        self._db = cluster.client()
        self._writes = 0
        self._deletable: list[bytes] = []
        self.deliveries = Deliveries()
        self.episodes: list[str] = []

    def play(self, names: list[str]) -> None:
        with self._db.watch(group=GROUP):
            pass

        for name in names:
            self.episodes.append(name)
            self._on_line(f"=== {self._cluster.now:.3f} s: {name}")
            self._write(self._rng.choice((5, 20)))
            EPISODE_KINDS[name](self)
            self._await_health()
            if self._rng.random() < 0.25:
                self._consume(events_max=self._rng.choice((1, 10, 1_000)))
            if self.deliveries.violations:
                return

        # With a write after the last episode, even a group that has skipped a gap must show that it works.
        self._write(3)
        self._consume()
        if not self.deliveries.violations:
            self.deliveries.check_complete()

    # --- clients ------------------------------------------------------------------------------------------------------

    def _write(self, count: int) -> None:
        """Add, overwrite and delete keys. Stop at the first error, because each further one would take its timeout."""
        with suppress(KvError):
            for _ in range(count):
                change = self._draw_change()
                self.deliveries.attempt(change)
                if change.value is not None:
                    self._db.put(change.key, change.value)
                elif not self._db.delete(change.key):
                    continue
                self.deliveries.acknowledge(change, f"episode {len(self.episodes)}")
                if change.value is not None and change.key.startswith(b"order"):
                    self._deletable.append(change.key)

    def _draw_change(self) -> Change:
        rng = self._rng
        self._writes += 1
        value = b"%d " % self._writes + rng.randbytes(VALUE_BYTES)
        kind = rng.choice(("add", "add", "overwrite", "delete"))
        if kind == "delete" and self._deletable:
            return Change(self._deletable.pop(rng.randrange(len(self._deletable))), None)
        return Change(b"hot:%d" % rng.randrange(HOT_KEYS) if kind == "overwrite" else b"order:%d" % self._writes, value)

    def _consume(self, events_max: int | None = None) -> None:
        """Let a new consumer handle events, until it has this many or the group has caught up.

        After FeedCompacted it skips the gap, as a user would.
        """
        deliveries = self.deliveries
        gives_up_at = self._cluster.now + CATCH_UP_TIMEOUT_S
        handled = 0
        skips_gaps = False
        self._on_line(f"=== {self._cluster.now:.3f} s: the group reads")

        with self._cluster.client() as db, suppress(DeadlineExceeded):
            while not deliveries.is_complete and not deliveries.violations and self._cluster.now < gives_up_at:
                try:
                    left_s = gives_up_at - self._cluster.now
                    with db.watch(group=GROUP, skip_gaps=skips_gaps, timeout=left_s) as events:
                        for event in events:
                            for change in _changes_of(event):
                                deliveries.receive(change)
                            handled += 1
                            if deliveries.is_complete or handled == events_max:
                                events.confirm()
                                return
                except FeedCompacted as error:
                    deliveries.report_gap(str(error))
                    skips_gaps = True

    def _await_health(self) -> None:
        gives_up_at = self._cluster.now + HEALTH_TIMEOUT_S
        while not (status := self._db.status()).healthy:
            if self._cluster.now > gives_up_at:
                problems = [problem for node in status.nodes for problem in node.get("problems", ())]
                raise _Unhealthy(f"the cluster is not healthy after {HEALTH_TIMEOUT_S:g} s: {'; '.join(problems)}")
            self._cluster.sleep(POLL_INTERVAL_S)

    # --- episodes that leave one replica the whole feed ---------------------------------------------------------------

    def fill_disks(self) -> None:
        """One disk is full for some seconds, or all but one."""
        self._fill(self._rng.sample(self._cluster.nodes, self._rng.choice((1, 1, 2))))

    def _fill(self, nodes: list[str]) -> None:
        for node in nodes:
            self._cluster.inject(FullDisk(NodeId(node)))
        self._write(self._rng.choice((0, 10)))
        self._cluster.sleep(self._rng.uniform(2, 6))
        for node in nodes:
            self._cluster.inject(RoomyDisk(NodeId(node)))

    def replace_disks(self) -> None:
        """One disk is replaced, or all in turn, each as soon as the cluster is healthy."""
        for node in self._rng.sample(self._cluster.nodes, self._rng.choice((1, len(self._cluster.nodes)))):
            self._await_health()
            self._replace(node)

    def _replace(self, node: str) -> None:
        self._db.settle()  # a write that was acknowledged with one copy has no event to lose on other replicas
        self._cluster.kill(node)
        self._cluster.wipe(node)
        self._write(self._rng.choice((0, 5)))
        self._cluster.start(node, wait=False)

    def replace_disk_after_full_one(self) -> None:
        """A new replica has two sources, of which one has just dropped its feed."""
        full, replaced = self._rng.sample(self._cluster.nodes, 2)
        self._fill([full])
        self._replace(replaced)

    def change_retention(self) -> None:
        """The retention changes, perhaps while a node is down, and then hours or days pass."""
        cluster = self._cluster
        absent = self._rng.sample(cluster.nodes, self._rng.choice((0, 1)))
        cluster.kill(*absent)
        self._db.alter_keyspace(KEYSPACE, feed_retention=self._rng.choice(RETENTIONS_S), timeout=30)
        self._write(5)

        self._skip_time()
        for node in absent:
            cluster.start(node, wait=False)
        cluster.sleep(3)

    def _skip_time(self) -> None:
        skip_s = self._rng.choice(TIME_SKIPS_S)
        for node in self._cluster.nodes:
            self._cluster.shift_clock(node, skip_s)
        self._cluster.sleep(HOLD_MS / 1000 + 3)  # an earlier write would dispute the jump

    def fall_behind(self) -> None:
        """The group reads a part of the events of several hours, and the cluster gets the time to release that part."""
        self._skip_time()
        self._write(10)
        self._consume(events_max=self._rng.choice((3, 10, 30)))
        self._skip_time()
        self._write(10)
        self._cluster.sleep(2 * PASS_INTERVAL_MS / 1000 + 5)

    def split(self) -> None:
        """The keyspace is split beside writes, unless it has enough partitions."""
        partitions = 2 * self._db.describe_keyspace(KEYSPACE).partitions
        if partitions <= PARTITIONS_MAX:
            progress = self._db.splits.start(KEYSPACE, partitions, timeout=60)
            self._write(10)
            for _ in self._db.splits.follow(progress, timeout=HEALTH_TIMEOUT_S):
                pass

    def cut_power(self) -> None:
        """All nodes start again, and know of the group only from their disks."""
        self._cluster.kill(*self._cluster.nodes)
        for node in self._cluster.nodes:
            self._cluster.start(node, wait=False)

    # --- episodes that take the feed from all replicas ----------------------------------------------------------------

    def fill_all_disks(self) -> None:
        self._fill(self._cluster.nodes)
        self._await_health()
        self.deliveries.lose_feed("all disks were full")

    def restore(self) -> None:
        """A restore undoes writes, which the group may have handled."""
        with TemporaryDirectory(prefix="kvstore-feeds-") as folder:
            self._db.backup(folder, keyspaces=[KEYSPACE], timeout=60)
            self._write(5)
            if self._rng.random() < 0.5:
                self._consume()
            self._db.restore(folder, keyspaces=[KEYSPACE], replace=True, timeout=60)
        self._deletable.clear()
        self.deliveries.lose_feed("a restore", undoes_writes=True)


EPISODE_KINDS: Final[dict[str, Callable[[_Run], None]]] = {
    "full-disk": _Run.fill_disks,
    "replaced-disk": _Run.replace_disks,
    "full-and-replaced-disk": _Run.replace_disk_after_full_one,
    "retention": _Run.change_retention,
    "slow-group": _Run.fall_behind,
    "split": _Run.split,
    "power-cut": _Run.cut_power,
    "all-disks-full": _Run.fill_all_disks,
    "restore": _Run.restore,
}
LOSING_EPISODES: Final = ("all-disks-full", "restore")


def _changes_of(event: Event[bytes]) -> list[Change]:
    if event.kind is EventKind.DELETE:
        return [Change(event.key, None)]
    if event.kind is EventKind.CONFLICT:
        return [Change(event.key, sibling.value) for sibling in event.siblings]
    return [Change(event.key, event.value)] if event.kind is EventKind.PUT else []


def draw_episodes(rng: Random) -> list[str]:
    """Draw the episodes of a seed. Half of the seeds lose the feed once; in the others no gap is allowed at all."""
    names = rng.choices([name for name in EPISODE_KINDS if name not in (*LOSING_EPISODES, "slow-group")], k=EPISODES)
    if rng.random() < 0.25:  # its minutes take as much CPU time as all the other episodes
        names[rng.randrange(EPISODES)] = "slow-group"
    if rng.random() < 0.5:
        names[rng.randrange(EPISODES)] = rng.choice((*LOSING_EPISODES, "restore"))
    return names


def run_feed_seed(
    seed: int, mode: ReplicationMode, *, episodes: tuple[str, ...] = (), on_line: Callable[[str], None] | None = None
) -> FeedReport:
    """Run a seed, with these episodes in place of the drawn ones. `on_line` receives the trace."""
    rng = Random(f"feeds {mode} {seed}")
    drawn = draw_episodes(rng)
    keyspace: dict[str, Any] = {"partitions": rng.choice((1, 1, 2))}
    if mode != "leader" and rng.random() < 0.3:
        keyspace["conflicts"] = "lww"

    with SimCluster(seed=f"feeds {seed}", mode=mode, settings=SHORT_LOGS, on_line=on_line, **keyspace) as cluster:
        run = _Run(cluster, rng, on_line or (lambda line: None))
        try:
            run.play(list(episodes) or drawn)
        except Exception as error:  # a failed node or call is a result of the seed, which must not end a campaign
            run.deliveries.violations.append(f"{type(error).__name__}: {error}")
        return FeedReport(
            seed=seed,
            mode=mode,
            seconds=cluster.now,
            episodes=run.episodes,
            delivered=run.deliveries.delivered,
            gaps=run.deliveries.gaps,
            violations=run.deliveries.violations,
        )
