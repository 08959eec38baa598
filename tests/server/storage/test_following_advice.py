"""An operator who does only what the messages say gets a healthy cluster, with every key that some disk had intact."""

import re
from contextlib import suppress
from itertools import product

import pytest

from kvstore.client.backup.refill import Refill
from kvstore.client.values.results import settings_of
from kvstore.errors import DeadlineExceeded, Unavailable
from kvstore.local.process import wait_until
from kvstore.server.monitoring.event_log import ClusterEventLog
from kvstore.sim.machine import Machine
from kvstore.testing import LocalCluster, SimCluster
from tests.support.keyspace_settings import EXAMPLES, create_examples
from tests.support.server.operator import RealOperator, SimulatedOperator

MODES = ["leader", "leaderless", "multileader"]
KEYSPACES = {f"{mode}-{n}": (mode, n) for mode in MODES for n in (1, 3)}
CARTS = [f"carts-{mode}" for mode in MODES]
KEYS = [b"key:%02d" % number for number in range(24)]
ALL_STATES = [" ".join(each) for each in product(["intact", "down", "damaged", "empty"], repeat=3)]
QUICK_STATES = ["intact damaged intact", "damaged empty down", "damaged damaged empty", "down empty empty"]


def fill(cluster):
    """Return the nodes of each key. Some keys are in rows, and some only in logs."""
    with cluster.client(timeout=60) as db:
        for name, (mode, replicas) in KEYSPACES.items():
            db.create_keyspace(name, mode=mode, replicas=replicas, partitions=4)
        for keys, pause_s in (KEYS[:12], 7), (KEYS[12:], 0.5):
            for name in KEYSPACES:
                db.keyspace(name).put_many({key: key for key in keys})
            cluster.sleep(pause_s)
        return {(name, key): db.keyspace(name).where(key).replicas for name in KEYSPACES for key in KEYS}


def check_recovery(operator, states, read_logs):
    cluster = operator.cluster
    holders = fill(cluster)
    state_of = dict(zip(cluster.nodes, states.split(), strict=True))
    misses_a_write = states.count("down") == 1
    if misses_a_write:
        cluster.kill(*(node for node, state in state_of.items() if state == "down"))
        with cluster.client(timeout=60) as db:
            for name in (name for name, (_, replicas) in KEYSPACES.items() if replicas == 3):
                db.keyspace(name).put(b"late", b"late")
                holders[name, b"late"] = [node for node in holders[name, KEYS[0]] if state_of[node.id] != "down"]
        cluster.sleep(0.5)

    for node, state in state_of.items():
        if state != "intact" and cluster.state(node) == "up":
            cluster.kill(node)
        if state == "damaged":
            operator.damage(node)
        if state == "empty":
            cluster.wipe(node)

    lost_disks = {node for node, state in state_of.items() if state in ("damaged", "empty")}
    operator.follow_advice()

    # Before the restore, the application deletes and changes keys that had an intact replica.
    served = [each for each, nodes in holders.items() if {node.id for node in nodes} - lost_disks]
    changed = dict.fromkeys(served[::3]) | dict.fromkeys(served[1::3], b"newer")
    with cluster.client(timeout=60) as db:
        for (name, key), value in changed.items():
            if value is None:
                db.keyspace(name).delete(key)
            else:
                db.keyspace(name).put(key, value, replace=True)
    cluster.sleep(1)
    if operator.moved:
        restored = operator.restore_salvaged()
        for name in KEYSPACES if misses_a_write else ():
            assert "under another name (--as), and compare" in restored.err
            assert operator.kvstore(f"cluster restore {operator.salvaged} {name} --as {name}-compared").code == 0
    cluster.sleep(3)  # new keyspaces elect their leaders

    kept = {key for key, nodes in holders.items() if any(state_of[node.id] != "empty" for node in nodes)}
    with cluster.client(timeout=60) as db:
        assert db.status().healthy
        found = {
            (each.name, key): value for each in db.list_keyspaces() for key, value in db.keyspace(each.name).scan()
        }
    for name, key in holders:
        value = found.get((name, key))
        if key == b"late" and (name, key) not in changed:
            value = value or found.get((f"{name}-compared", key))
        assert value == changed.get((name, key), key if (name, key) in kept else None), (name, key)

    lost = {name for name, _ in holders.keys() - kept}
    reports = "".join(re.findall(r"the lost disk .*had the only .*", read_logs())) + operator.reports
    if set(state_of.values()) != {"empty"}:  # otherwise nothing is left that could know
        assert {name for name in lost if name not in reports} == set()


@pytest.mark.parametrize(
    "states", [pytest.param(each, marks=() if each in QUICK_STATES else pytest.mark.heavy) for each in ALL_STATES]
)
def test_simulated_nodes(states, tmp_path, monkeypatch, caplog):
    event_logs = {}
    publish_ring = Machine.publish_ring

    def log_as_a_server_does(machine):
        publish_ring(machine)
        event_logs.setdefault(machine.node, ClusterEventLog()).log_recovery(machine.node)

    monkeypatch.setattr(Machine, "publish_ring", log_as_a_server_does)

    def read_logs():
        for node, event_log in event_logs.items():
            event_log.log_recovery(node)  # a server also does that periodically
        return caplog.text

    with SimCluster(seed=ALL_STATES.index(states)) as cluster:
        check_recovery(SimulatedOperator(cluster, tmp_path), states, read_logs)


@pytest.mark.detects("refills-spare-intact-partitions", "refills-spare-covered-writes")
@pytest.mark.parametrize("mode", MODES)
def test_only_the_partitions_without_an_intact_replica_come_back(tmp_path, mode):
    with SimCluster(5, seed=1) as cluster:
        operator = SimulatedOperator(cluster, tmp_path)
        with cluster.client(timeout=60) as db:
            db.create_keyspace("photos", mode=mode, replicas=2, partitions=8, ttl="1h")
            db.keyspace("photos").put_many({key: key for key in KEYS})
            db.keyspace("photos").persist(KEYS[0])
            holders = {key: {node.id for node in db.keyspace("photos").where(key).replicas} for key in KEYS}
        lost = [key for key in KEYS if holders[key] == holders[KEYS[0]]]
        assert 1 < len(lost) < len(KEYS)

        cluster.sleep(7)
        for node in sorted(holders[KEYS[0]]):
            cluster.kill(node)
            operator.damage(node)
        operator.follow_advice()

        with cluster.client(timeout=60) as db:
            photos = db.keyspace("photos")
            for key in set(KEYS) - set(lost):
                photos.delete(key)
            photos.put(lost[1], b"newer")

            assert f"and keep them: {lost[1].decode()!r}" in operator.restore_salvaged().err
            assert dict(photos.scan()) == {key: key for key in lost} | {lost[1]: b"newer"}
            assert [key for key in lost if photos.read(key).expires is None] == [KEYS[0]]


@pytest.mark.parametrize("mode", MODES)
def test_an_interrupted_restore_of_lost_partitions_can_be_repeated(tmp_path, mode, monkeypatch):
    async def fail_after_a_key(self, route, rows):
        if written:
            raise Unavailable("interrupted")
        written.extend(rows[:1])
        return rows[:1]

    with SimCluster(3, seed=1) as cluster:
        operator = SimulatedOperator(cluster, tmp_path)
        with cluster.client(timeout=60) as db:
            db.create_keyspace("photos", mode=mode, replicas=1, partitions=8)
            db.keyspace("photos").put_many({key: key for key in KEYS})
            node = db.keyspace("photos").where(KEYS[0]).replicas[0].id
        cluster.sleep(1)
        cluster.kill(node)
        operator.damage(node)
        operator.follow_advice()
        operator.salvage()

        written = []
        with monkeypatch.context() as patch:
            patch.setattr(Refill, "_without_present", fail_after_a_key)
            assert "run it again" in operator.kvstore(f"cluster restore {operator.salvaged}").err
        assert "only some partitions" in operator.kvstore(f"cluster restore {operator.salvaged} --replace").err
        assert operator.kvstore(f"cluster restore {operator.salvaged}").code == 0
        assert written and dict(cluster.client().keyspace("photos").scan()) == {key: key for key in KEYS}


@pytest.mark.parametrize("settings", [{"mode": "leaderless", "transactions": True}, {"mode": "multileader"}])
def test_lost_partitions_come_back_after_a_split(tmp_path, settings):
    with SimCluster(3, seed=1) as cluster:
        operator = SimulatedOperator(cluster, tmp_path)
        with cluster.client(timeout=60) as db:
            db.create_keyspace("photos", replicas=1, partitions=1, **settings)
            with db.keyspace("photos").transaction(
                **({"level": "causal"} if "multileader" in settings.values() else {})
            ) as tx:
                for key in KEYS:
                    tx.put(key, key)
            node = db.keyspace("photos").where(KEYS[0]).replicas[0].id
        cluster.sleep(1)
        cluster.kill(node)
        operator.damage(node)
        operator.follow_advice()
        cluster.client(timeout=60).alter_keyspace("photos", partitions=4)

        assert "restored 24 keys in photos" in operator.restore_salvaged().text
        assert dict(cluster.client().keyspace("photos").scan()) == {key: key for key in KEYS}
        assert "restored no keys" in operator.kvstore(f"cluster restore {operator.salvaged}").text


@pytest.mark.parametrize("mode", ["leader", "leaderless"])
def test_a_disk_from_before_a_split_is_not_left_out_beside_a_later_one(tmp_path, mode):
    with SimCluster(1, seed=1, mode=mode, partitions=2) as cluster:
        operator = SimulatedOperator(cluster, tmp_path)
        db = cluster.client(timeout=60)
        db.put_many({key: key for key in KEYS})
        operator.moved.append(operator.read_disk("n1"))
        db.alter_keyspace("default", partitions=4)
        cluster.sleep(10)
        operator.moved.append(operator.read_disk("n1"))

        assert re.search("24 keys .*\n.*import .*_default-before-split.jsonl", operator.salvage())


def test_a_leaderless_partition_is_filled_once_it_has_its_replicas_back(tmp_path):
    with SimCluster(7, seed=1, mode="leaderless", partitions=8) as cluster:
        operator = SimulatedOperator(cluster, tmp_path)
        with cluster.client(timeout=60) as db:
            db.put_many({key: key for key in KEYS}, write="all")
            nodes = [node.id for node in db.where(KEYS[0]).replicas]
        cluster.kill(*nodes)
        for node in nodes:
            operator.damage(node)
            operator.start(node)
        cluster.sleep(10)
        with cluster.client(timeout=60) as db:
            db.cluster.pause()
            assert operator.kvstore("cluster recover").code == 0

        operator.salvage()
        restore = f"cluster restore {operator.salvaged} --timeout 5s"
        assert "has not got its replicas back" in operator.kvstore(restore).err
        cluster.client().cluster.resume()
        operator.follow_advice()
        assert operator.kvstore(restore).code == 0
        for node in cluster.nodes:
            assert dict(cluster.client(near=node, read=1).scan()) == {key: key for key in KEYS}


class Shop:
    """An application with counters, deletes, jobs and a consumer group, in keyspaces with unusual settings."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.rounds = 0
        with cluster.client(timeout=60) as db:
            create_examples(db)
            for name in CARTS:
                db.create_keyspace(name, mode=name.removeprefix("carts-"))
            db.create_keyspace("jobs")
            db.create_keyspace("hits", mode="multileader", conflicts="crdt")
            db.create_keyspace("visits", mode="leaderless", conflicts="crdt")
            self.settings = self._settings(db)

            for name in *EXAMPLES, *CARTS:
                db.keyspace(name).put_many({key: key for key in KEYS}, ttl="1h")
            for key in KEYS[:6]:
                db.keyspace("jobs").queue("mails").put(key)
            self._new_events(db)

    def _settings(self, db):
        return {each.name: settings_of(each) for each in db.list_keyspaces() if each.name != "watch-groups"}

    def _new_events(self, db):
        keys = []
        with db.watch(group="mailer", timeout=2, skip_gaps=True) as events, suppress(DeadlineExceeded):
            keys += (event.key for event in events if event.key)
        return keys

    def work(self):
        """Do one round, in which the counters and the queue must continue where the last one has ended."""
        with self.cluster.client(timeout=60) as db:
            key = KEYS[self.rounds]
            self.rounds += 1
            assert db.increment("invoice") == self.rounds
            assert db.keyspace("hits").increment("page") == db.keyspace("visits").increment("page") == self.rounds
            for name in CARTS:
                db.keyspace(name).delete(key)
            with db.keyspace("jobs").queue("mails").take(timeout=5) as job:
                assert job.value == key
            db.put(b"order:" + key, b"tea")
            assert b"order:" + key in self._new_events(db)
        self.cluster.sleep(7)  # the rows reach the disks

    def check(self):
        with self.cluster.client(timeout=60) as db:
            assert self._settings(db) == self.settings
            for name in *EXAMPLES, *CARTS:
                left = KEYS[self.rounds :] if name in CARTS else KEYS
                assert dict(db.keyspace(name).scan()) == {key: key for key in left}, name
        self.work()


def fail_one_after_the_other(operator, rebuilds):
    """The newest directories have lost a key, beside which the oldest has keys that were deleted."""
    cluster = operator.cluster
    shop = Shop(cluster)
    shop.work()

    cluster.kill("n1")
    operator.damage("n1", KEYS[9])
    if rebuilds:
        operator.follow_advice()
    shop.work()
    shop.work()

    cluster.kill("n2", "n3")
    operator.damage("n2", KEYS[3])
    operator.damage("n3", KEYS[3])
    operator.follow_advice()
    if rebuilds:  # n1 has everything, and so no key may come back
        shop.work()
    operator.restore_salvaged()
    shop.check()


@pytest.mark.detects("salvage-prefers-the-newest")
@pytest.mark.parametrize("rebuilds", [False, True])
def test_an_application_continues_after_its_nodes_failed_one_after_the_other(tmp_path, rebuilds):
    with SimCluster(3, seed=1) as cluster:
        fail_one_after_the_other(SimulatedOperator(cluster, tmp_path), rebuilds)


def test_a_partition_that_was_emptied_before_its_next_node_failed_comes_from_the_older_directory(tmp_path):
    with SimCluster(3, seed=1) as cluster:
        operator = SimulatedOperator(cluster, tmp_path)
        with cluster.client(timeout=60) as db:
            db.create_keyspace("photos", replicas=1, partitions=1)
            db.keyspace("photos").put("first", b"1")
        for key in "second", "third":
            node = cluster.client().keyspace("photos").where("first").replicas[0].id
            cluster.sleep(1)
            cluster.kill(node)
            operator.damage(node)
            operator.follow_advice()
            cluster.client(timeout=60).keyspace("photos").put(key, b"1")

        operator.restore_salvaged()
        assert sorted(dict(cluster.client().keyspace("photos").scan())) == [b"first", b"second", b"third"]


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_writes_that_reached_only_one_disk_are_combined(tmp_path, mode):
    with SimCluster(3, seed=1, mode=mode, partitions=1) as cluster:
        operator = SimulatedOperator(cluster, tmp_path)
        cluster.client().put_many({"deleted": b"old", "changed": b"old"}, write="all")
        clients = {node: cluster.client(near=node, write=1, read=1) for node in cluster.nodes}
        for db in clients.values():
            db.get("changed")
        cluster.partition(["n1"], ["n2"], ["n3"])
        cluster.sleep(3)
        clients["n1"].put("changed", b"new", replace=True)
        for node, db in clients.items():
            db.put(node, b"new")
        clients["n3"].delete("deleted")
        cluster.sleep(1)

        cluster.kill(*cluster.nodes)
        cluster.heal()
        for node in cluster.nodes:
            operator.damage(node)
        operator.follow_advice()
        operator.restore_salvaged()
        assert dict(cluster.client().scan()) == dict.fromkeys([b"changed", b"n1", b"n2", b"n3"], b"new")


@pytest.mark.cluster
@pytest.mark.heavy
def test_an_application_continues_on_real_files(tmp_path):
    with LocalCluster(3, settings={"storage": {"flush_interval_ms": 100}}) as cluster:
        cluster.client().access.add_user("clerk", password="a long enough password")
        fail_one_after_the_other(RealOperator(cluster, tmp_path), rebuilds=False)
        assert "clerk" in repr(cluster.client().access.describe())


@pytest.mark.cluster
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "states",
    [
        "damaged empty intact",
        pytest.param("intact damaged down", marks=pytest.mark.heavy),
        pytest.param("damaged damaged damaged", marks=pytest.mark.heavy),
    ],
)
def test_real_files(states, tmp_path):
    with LocalCluster(3) as cluster:
        cluster.client(timeout=60).put("victim", b"", acks="all")
        operator = RealOperator(cluster, tmp_path)
        assert wait_until(lambda: all(operator.has_on_disk(node, b"victim") for node in cluster.nodes), 60)

        def read_logs():
            return "".join(cluster.processes.logs(node, 0) for node in cluster.nodes)

        check_recovery(operator, states, read_logs)
