"""Leaders arrive and leave, while each node learns the steps at its own time, and messages and processes are lost."""

from random import Random

import pytest
from msgspec.structs import replace

from kvstore.clocks.causality import covers
from kvstore.node.multileader import replica_change
from kvstore.partitioning.keyspaces import TOPOLOGIES
from kvstore.partitioning.replica_change import Kind, ReplicaChange, ReplicaSet
from kvstore.replication.events import TimePassed
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS, SIBLINGS
from kvstore.replication.multileader.effects import Refused, WriteDone
from kvstore.replication.multileader.membership import ALL_LEADERS, Membership
from kvstore.replication.multileader.messages import Commits
from tests.support.multileader.cluster import LeaderDisk, MultileaderCluster

OLD, NEW = ("n1", "n2", "n3"), ("n1", "n2", "n4")


class Changing(MultileaderCluster):
    """Five nodes and the metadata of one partition. `known` is what each node has applied of that."""

    def __init__(self, before=OLD, **options):
        self.present = ReplicaSet(before)
        super().__init__(5, **options)
        self.known, self.confirmed = {}, set()
        for name in self.members:
            self.crash(name)
        for name in before:
            self.known[name], self.memberships[name] = self.present, Membership(before)
            self.start(name)
        self.run(300)

    def begin(self, after):
        change = ReplicaChange(1, 1, Kind.MULTILEADER, self.present.replicas, after)
        self.present = replace(self.present, change=change)

    def cancel(self):
        change = self.present.change
        if change is not None and change.present_step.can_cancel:
            self.present = replace(self.present, change=replace(change, step=change.cancelled_step))
            self.confirmed = set()

    def learn(self, name):
        """Let a node apply the present metadata: it opens, updates or deletes its replica."""
        if name in self.present.dead or self.known.get(name) == self.present:
            return
        if name not in self.present.nodes:
            if self.known.pop(name, None) and name in self.replicas:
                self.crash(name)
            return
        self.memberships[name] = Membership.of(self.present)
        if name not in self.known:
            self.disks[name] = LeaderDisk()
            self.disks[name].is_recovering = True
            self.start(name)
        elif name in self.replicas:
            self.handle_event(name, self.memberships[name])
        self.known[name] = self.present

    def waits_for(self, name):
        change, replica = self.present.change, self.replicas[name]
        match change.present_step.name:
            case "copying" if name in change.arriving:
                return replica_change.copying_waits_for(replica)
            case "joint":
                return replica_change.joint_waits_for(replica)
            case "closing" if name in change.leaving:
                return replica_change.closing_waits_for(replica)
        return ""

    def advance(self):
        """Collect the confirmations, and begin the next step if they are complete."""
        change = self.present.change
        if change is None:
            return
        confirmers = set(change.confirmers) - self.present.dead
        informed = [name for name in confirmers if name in self.replicas and self.known[name] == self.present]
        self.confirmed |= {name for name in informed if not self.waits_for(name)}
        if confirmers <= self.confirmed:
            following = None if change.is_last_step else replace(change, step=change.step + 1)
            replicas = change.after if following and following.present_step.is_switched else self.present.replicas
            present = ReplicaSet(replicas, following)
            self.present, self.confirmed = replace(present, dead=self.present.dead & {*present.nodes}), set()

    @property
    def step(self):
        return self.present.change and self.present.change.present_step.name

    def run_to(self, step):
        """Run until all nodes know that the change is in this step; None: that it has ended."""
        for _ in range(100):
            for name in self.members:
                self.learn(name)
            if self.step == step:
                return
            self.run(100)
            self.advance()
        raise AssertionError(f"{self.step}: {[self.waits_for(name) for name in self.replicas if name in self.known]}")

    def values(self, name, key=b"k"):
        return sorted(self.tables[name].known(key).values)


def random_event(cluster, rng, writes):
    name, what = rng.choice(cluster.members), rng.random()
    if what < 0.45 and cluster.in_flight:
        position = rng.randrange(min(3, len(cluster.in_flight)))
        cluster.in_flight.pop(position) if rng.random() < 0.05 else cluster.deliver(position)
    elif what < 0.55:
        cluster.learn(name)
        cluster.advance()
    elif name not in cluster.known:
        return
    elif name not in cluster.replicas:
        cluster.start(name)
    elif what < 0.75:
        cluster.sync(name)
    elif what < 0.83:
        needed, known = rng.choice((1, 2, ALL_LEADERS)), set(cluster.writes)
        request_id = cluster.write(
            name, b"%d" % rng.randrange(4), rng.choice((None, b"v%d" % len(writes))), needed=needed
        )
        writes += [(request_id, needed, dot) for dot in cluster.writes.keys() - known]
    elif what < 0.95:
        cluster.now += 40
        cluster.handle_event(name, TimePassed())
    elif what < 0.99:
        cluster.flush(name)
    else:
        cluster.crash(name)


@pytest.mark.parametrize("seed", range(24))
@pytest.mark.detects("lacked-is-sent", "only-named-leaders-serve")
def test_no_acknowledged_write_is_missing_on_a_leader_that_serves(seed):
    rng = Random(seed)
    names = [f"n{number}" for number in range(1, 6)]
    cluster = Changing(
        tuple(rng.sample(names, rng.randint(1, 3))),
        policy=rng.choice((SIBLINGS, LAST_WRITER_WINS)),
        topology=TOPOLOGIES[seed % 3],
        hub="n1",
        log_bytes_max=rng.choice((1, 1 << 20)),
        page_records=2,
        retry_ms=50,
        stuck_ms=200,
    )
    cluster.begin(tuple(rng.sample(names, rng.randint(1, 3))))
    writes, cancel_at = [], rng.randrange(2_500)
    for turn in range(1_500):
        random_event(cluster, rng, writes)
        if turn == cancel_at:
            cluster.cancel()
        acknowledged = [each for each in writes if isinstance(cluster.answers.get(each[0]), WriteDone)]
        everywhere = [dot for _, needed, dot in acknowledged if needed == ALL_LEADERS]
        for name, replica in cluster.replicas.items():
            if replica.state.is_serving and not replica.state.is_recovering:
                assert all(covers(replica.state.vector, dot) for dot in everywhere), (
                    f"{name} is stale in {cluster.step}"
                )
    for name in sorted(cluster.known.keys() - cluster.replicas.keys()):
        cluster.start(name)
    cluster.run_to(None)
    cluster.run(4_000)
    first, *others = cluster.present.replicas
    assert set(cluster.replicas) == {first, *others}
    assert all(covers(cluster.replicas[first].state.vector, dot) for _, _, dot in acknowledged)
    assert all(cluster.tables[name].rows == cluster.tables[first].rows for name in others)


def test_each_record_is_sent_once():
    cluster = Changing(page_records=10)
    for number in range(50):
        cluster.write(OLD[number % 3], b"%d" % number, bytes(100))
    cluster.run(300)
    cluster.begin(NEW)
    cluster.run_to(None)
    new, rows = cluster.replicas["n4"], cluster.tables["n1"].rows
    assert cluster.tables["n4"].rows == rows
    assert new.state.fetched_bytes == sum(len(key) + len(record) for key, record in rows.items())
    assert new.inbox.applied_change_sets == new.inbox.repeated_change_sets == len(new.inbox.causal_buffer) == 0
    assert not any(cluster.replicas[name].state.links["n4"].sent_change_sets for name in ("n1", "n2"))


@pytest.mark.detects("copy-after-admission")
def test_an_arriving_leader_fetches_nothing_before_all_have_admitted_it_and_serves_no_client():
    cluster = Changing()
    cluster.write("n1", b"k", b"v")
    cluster.begin(NEW)
    cluster.run_to("admitting")
    cluster.run(3_000)
    assert cluster.values("n4") == []
    cluster.run_to("joint")
    assert cluster.values("n4") == [b"v"]
    assert isinstance(cluster.answers[cluster.write("n4", b"k", b"early")], Refused)


@pytest.mark.detects("all-means-old-and-new", "new-leader-has-earlier-writes")
def test_an_old_leader_confirms_the_joint_step_when_the_new_one_has_its_earlier_writes():
    cluster = Changing(("n1",))
    cluster.begin(("n2",))
    cluster.run_to("copying")
    cluster.run(2_000)
    cluster.cut_off("n2")
    early = cluster.write("n1", b"k", b"v")
    cluster.run_to("joint")
    assert cluster.wrote(early) and cluster.waits_for("n1") == "its last writes are not on n2 yet"
    assert isinstance(cluster.answers[cluster.write("n1", b"k", b"w")], Refused)


@pytest.mark.detects("leaving-leader-drains")
def test_a_leaving_leader_stays_until_the_others_have_its_last_write():
    cluster = Changing()
    cluster.begin(NEW)
    cluster.run_to("joint")
    cluster.run(300)
    cluster.advance()
    cluster.cut_off("n3")
    cluster.write("n3", b"k", b"last")
    cluster.run_to("closing")
    cluster.run(2_000)
    assert cluster.waits_for("n3") == "its last writes are not on n1, n2, n4 yet"
    cluster.heal()
    cluster.run_to(None)
    assert [cluster.values(name) for name in NEW] == [[b"last"]] * 3


@pytest.mark.detects("closed-applies-nothing")
def test_a_closed_leader_acknowledges_no_write_of_an_offline_leader():
    cluster = Changing(offline_leaders={"laptop": b""})
    cluster.begin(NEW)
    cluster.run_to("removing")
    cluster.write("laptop", b"k", b"v")
    cluster.run(500)
    assert cluster.replicas["laptop"].state.links["n3"].vector == {} and cluster.values("n1") == [b"v"]


@pytest.mark.detects("tombstones-wait-for-changes", "new-vectors-after-changes")
def test_a_tombstone_outlasts_the_last_write_of_a_dead_leader():
    """Only n2 gets that write, which is older than the delete, and after n1 has n2's confirmation of the delete."""
    cluster = Changing(policy=LAST_WRITER_WINS)
    cluster.write("n3", b"k", b"late")
    cluster.sync("n3")
    late = [each for each in cluster.in_flight if each[1] == "n2" and isinstance(each[2], Commits)]
    cluster.in_flight = []
    cluster.crash("n3")
    cluster.now += 10
    cluster.write("n1", b"k", None)
    cluster.run(300)
    cluster.present = replace(cluster.present, dead=frozenset({"n3"}))
    cluster.learn("n1")
    cluster.run(3_000)
    cluster.cut_off("n1")
    cluster.in_flight = late
    cluster.settle()
    cluster.begin(("n1", "n2"))
    cluster.run_to(None)
    cluster.run(3_000)
    cluster.heal()
    cluster.run(5_000)
    assert (
        cluster.replicas["n1"].state.vector == cluster.replicas["n2"].state.vector
        and len(cluster.replicas["n1"].state.vector) == 2
    )
    assert cluster.tables["n1"].rows == cluster.tables["n2"].rows == {}


def test_a_copy_goes_on_from_another_leader_when_its_source_is_declared_dead():
    cluster = Changing(page_records=1, throttle=lambda now, size: now + 100)
    for number in range(10):
        cluster.write("n1", b"%d" % number, b"v")
    cluster.begin(("n4", "n2", "n3"))
    cluster.run_to("copying")
    while not cluster.tables["n4"].rows:
        cluster.run(100)
    assert cluster.waits_for("n4") == "it copies from n1"
    cluster.crash("n1")
    cluster.present = replace(cluster.present, dead=frozenset({"n1"}))
    cluster.run_to(None)
    assert len(cluster.tables["n4"].rows) == 10
