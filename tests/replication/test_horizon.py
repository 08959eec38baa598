"""While a replica is away, the others forget no operation id, so that its attempt of a write undoes no delete."""

import asyncio

import pytest

from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.errors import StorageFull
from kvstore.faults import ClientWeather, FullDisk, NetworkFaults
from kvstore.node.causal import causal_partition, operations
from kvstore.node.storage import client_table
from kvstore.replication.leaderless.anti_entropy import horizon
from kvstore.replication.leaderless.earlier_updates import EarlierUpdates
from kvstore.testing import SimCluster

BOTH_MODES = pytest.mark.parametrize("mode", ["multileader", "leaderless"])
WINDOW_S = 4
SETTINGS = {"storage": {"flush_interval_ms": 500}, "leaderless": {"exchange_interval_ms": 1_000}}


@pytest.fixture(autouse=True)
def short_window(monkeypatch):
    for module in (operations, client_table):
        monkeypatch.setattr(module, "WINDOW_TIMESTAMPS", WINDOW_S * 1_000 << COUNTER_BITS)
    monkeypatch.setattr(client_table, "SWEEP_TIMESTAMPS", 0)
    monkeypatch.setattr(horizon, "INTERVAL_MS", 1_000)


def cluster_of(mode, **options):
    return SimCluster(mode=mode, partitions=1, settings=SETTINGS, **options)


def keep_writing(cluster, db, seconds, keys=100):
    for _ in range(seconds):
        db.put_many({f"other-{cluster.now}-{nth}": b"" for nth in range(keys)})
        cluster.sleep(1)


def retry_beside_n1(cluster, write, reached=(), fillers=300):
    """Let n1 store a write, send it only to the `reached` nodes, and fail with them. The client retries elsewhere."""

    async def main():
        db = cluster.async_client(near="n1")
        await write(db, "ada")
        await asyncio.sleep(2)
        cluster.partition(["n1", *reached])
        attempt = asyncio.ensure_future(write(db, "carl"))
        await asyncio.sleep(0.02)
        cluster.kill("n1", *reached)
        cluster.heal()
        await attempt

        # The last row of a client's ids stays for a week, so this one needs further rows.
        await asyncio.gather(*(write(db, f"filler-{nth}") for nth in range(fillers)))

    cluster.run(main())
    cluster.sleep(1)


@pytest.mark.detects("replicas-keep-ids-for-absent-replicas")
@pytest.mark.detects("sweeps-stop-at-the-horizon", "restarts-forget-no-ids")
@BOTH_MODES
def test_a_deleted_value_stays_away_however_long_its_first_attempt_was_away(mode):
    with cluster_of(mode) as cluster:
        retry_beside_n1(cluster, lambda db, name: db.put(name, b"admin"))
        db = cluster.client(near="n2")
        db.delete("carl")
        keep_writing(cluster, db, 2 * WINDOW_S)
        for node in ("n2", "n3"):
            cluster.kill(node)
            cluster.start(node)
        keep_writing(cluster, db, WINDOW_S)

        cluster.start("n1")
        cluster.settle()

        assert [cluster.client(near=node).get("carl") for node in cluster.nodes] == [None] * 3


@pytest.mark.detects("leaders-keep-ids-for-rebuilt-replicas", "replicas-keep-ids-for-rebuilt-replicas")
@BOTH_MODES
def test_it_also_stays_away_if_that_replica_was_rebuilt_elsewhere_meanwhile(mode):
    with SimCluster(mode=mode, partitions=1, settings=SETTINGS | {"replacement": {"after_s": 1}}) as cluster:
        retry_beside_n1(cluster, lambda db, name: db.put(name, b"admin"))
        db = cluster.client(near="n2")
        db.delete("carl")
        keep_writing(cluster, db, 2 * WINDOW_S, keys=5)
        cluster.add_node(zone=cluster.zone_of("n1"))
        cluster.slow("n4", 150)  # so that each step of the move lasts long enough for a round of the horizon
        keep_writing(cluster, db, 4 * WINDOW_S, keys=5)
        assert {node.id for node in db.where("carl").replicas} == {"n2", "n3", "n4"}

        cluster.heal()
        cluster.start("n1")
        cluster.sleep(10)
        cluster.settle()

        assert db.get("carl") is None


@pytest.mark.detects("new-replicas-keep-ids-for-absent-replicas", "copied-ids-are-copied-again", "transfers-copy-ids")
@pytest.mark.parametrize(("mode", "losses"), [("multileader", 3), ("leaderless", 5)])
def test_it_also_stays_away_if_the_other_replicas_were_rebuilt_elsewhere_too(mode, losses):
    """After five losses, each replica has its ids from a copy of a copy, with no write in between."""
    with SimCluster(mode=mode, partitions=1, settings=SETTINGS | {"replacement": {"after_s": 1}}) as cluster:
        retry_beside_n1(cluster, lambda db, name: db.put(name, b"admin"))
        db = cluster.client()
        db.delete("carl")
        keep_writing(cluster, db, 2 * WINDOW_S, keys=5)
        for lost in (f"n{nth + 1}" for nth in range(losses)):
            cluster.add_node(zone=cluster.zone_of(lost))
            if cluster.state(lost) == "up":
                cluster.sleep(3)
                cluster.kill(lost)
            cluster.sleep(12)
        assert {node.id for node in db.where("carl").replicas} == {f"n{losses + nth}" for nth in (1, 2, 3)}

        cluster.start("n1")
        cluster.sleep(12)

        assert db.get("carl") is None


@pytest.mark.detects("transfers-copy-ids", "copied-ids-are-logged", "rebuilds-copy-ids", "unflushed-ids-are-copied")
@BOTH_MODES
def test_it_also_stays_away_if_the_other_replicas_have_lost_their_disks_in_turn(mode):
    # Without a flush, only its log and its memory have what a replica has copied.
    settings = {"storage": {"flush_interval_ms": 60_000}, "replacement": {"after_s": 1}}
    with SimCluster(mode=mode, partitions=1, settings=settings) as cluster:
        retry_beside_n1(cluster, lambda db, name: db.put(name, b"admin"))
        db = cluster.client(near="n2")
        db.delete("carl")
        cluster.add_node(zone=cluster.zone_of("n1"))  # an empty voter of the metadata needs all other voters
        keep_writing(cluster, db, 3 * WINDOW_S, keys=5)
        for node in ("n2", "n3", "n4"):
            cluster.kill(node)
            cluster.wipe(node)
            cluster.start(node)
            cluster.sleep(2)
            cluster.kill(node)
            cluster.start(node)

        cluster.start("n1")
        cluster.sleep(12)
        cluster.settle()

        assert db.get("carl") is None


@pytest.mark.detects("leaders-keep-ids-for-absent-replicas")
@BOTH_MODES
def test_so_does_a_removed_element(mode):
    with cluster_of(mode, conflicts="crdt") as cluster:
        retry_beside_n1(cluster, lambda db, name: db.set("admins" if name == "carl" else name).add(name))
        db = cluster.client(near="n2")
        db.set("admins").remove("carl")
        for _ in range(2 * WINDOW_S):
            db.counter("visits").add(1)
            cluster.sleep(1)

        cluster.start("n1")
        cluster.settle()

        assert not db.set("admins").value()


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_leader_serves_after_a_transfer_although_its_source_cannot_flush_the_ids(conflicts):
    settings = SETTINGS | {"multileader": {"log_bytes_max": 1_024}}
    with SimCluster(mode="multileader", conflicts=conflicts, partitions=1, settings=settings) as cluster:
        db = cluster.client(near="n2")
        cluster.kill("n3")
        keep_writing(cluster, db, 3)
        cluster.kill("n1")
        db.put_many({f"large-{nth}": bytes(10_000) for nth in range(50)})
        cluster.inject(FullDisk("n2"))

        cluster.start("n3", wait=False)
        cluster.sleep(8)

        db = cluster.client(near="n3")
        db.put("name", b"ada", timeout=1)
        assert db.get("large-0") == bytes(10_000)


@pytest.mark.detects("states-name-earlier-updates")
@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_removed_element_stays_away_if_the_returning_node_updates_its_set(is_cut_off):
    with cluster_of("leaderless", conflicts="crdt") as cluster:
        retry_beside_n1(cluster, lambda db, name: db.set("admins" if name in ("ada", "carl") else name).add(name))
        db = cluster.client(near="n2")
        db.set("admins").remove("carl")

        if is_cut_off:
            start_cut_off(cluster, "n1")
        else:
            cluster.start("n1")
        for name in ("eve", "fay"):
            cluster.client(near="n1", write=1 if is_cut_off else 2).set("admins").add(name)
        cluster.heal()
        cluster.settle()

        assert db.set("admins").value() == {"ada", "eve", "fay"}


@pytest.mark.detects("updates-of-others-are-named")
def test_a_removed_element_stays_away_if_another_replica_of_the_minority_updates_its_set():
    with cluster_of("leaderless", nodes=5, replicas=5, conflicts="crdt") as cluster:
        retry_beside_n1(cluster, lambda db, name: db.set("admins").add(name), reached=["n2"], fillers=0)
        cluster.client(near="n3").set("admins").remove("carl")

        start_cut_off(cluster, "n2")
        cluster.client(near="n2", write=1).set("admins").add("eve")
        cluster.heal()
        cluster.sleep(5)

        assert cluster.client(near="n3").set("admins").value() == {"ada", "eve"}


@pytest.mark.detects("states-name-earlier-updates")
def test_removed_elements_stay_away_if_the_failed_node_had_stored_several_updates_of_their_set():
    async def write(db, name):
        elements = ["bob", "carl", "dan"] if name == "carl" else [name]
        await asyncio.gather(*map(db.set("admins" if name in ("ada", "carl") else name).add, elements))

    with cluster_of("leaderless", conflicts="crdt") as cluster:
        retry_beside_n1(cluster, write)
        db = cluster.client(near="n2")
        for name in ("bob", "carl"):
            db.set("admins").remove(name)

        cluster.start("n1")
        cluster.settle()

        assert db.set("admins").value() == {"ada", "dan"}


async def remove_slowly(cluster, removal, meanwhile):
    """Let n2 serve the read of a removal, and its write three seconds later. The network heals in between."""
    db = cluster.async_client(near="n2", timeout=60)
    await db.get("other")

    cluster.inject(ClientWeather(NetworkFaults(delay_us_min=10_000, delay_us_max=10_000)))
    call = asyncio.ensure_future(removal(db))
    await asyncio.sleep(0.018)  # the answer to the read is on its way
    cluster.inject(ClientWeather(NetworkFaults(delay_us_min=3_000_000, delay_us_max=3_000_000)))
    await asyncio.sleep(0.01)  # and now the write

    cluster.heal()
    await meanwhile()
    assert await call


def start_cut_off(cluster, node):
    cluster.partition([node])
    cluster.start(node, wait=False)
    cluster.sleep(3)


@pytest.mark.detects("removals-cover-late-twins")
@BOTH_MODES
@pytest.mark.parametrize(
    ("removal", "left"),
    [
        (lambda db: db.map("team")["admins"].remove("carl"), {"admins": {"ada", "ada's dog", "carl's dog", "eve"}}),
        (lambda db: db.map("team").remove("admins"), {"admins": {"eve"}}),
        (lambda db: db.delete("team"), {"admins": {"eve"}}),
    ],
    ids=["element", "field", "key"],
)
def test_a_removal_covers_an_attempt_that_arrives_between_its_read_and_its_write(mode, removal, left):
    async def add_at_n1():
        await asyncio.sleep(0.5)
        await cluster.async_client(near="n1").map("team")["admins"].add("eve")

    with cluster_of(mode, conflicts="crdt") as cluster:
        retry_beside_n1(cluster, lambda db, name: db.map("team")["admins"].add(name, f"{name}'s dog"), fillers=0)
        start_cut_off(cluster, "n1")

        cluster.run(remove_slowly(cluster, removal, add_at_n1))
        cluster.settle()

        assert [cluster.client(near=node).map("team").value() for node in cluster.nodes] == [left] * 3


@BOTH_MODES
def test_an_add_wins_if_both_attempts_arrive_between_the_read_and_the_write_of_a_removal(mode):
    async def add_twice():
        admins = cluster.async_client(near="n1").set("admins")
        await admins.value()
        cluster.partition(["n1"])
        attempt = asyncio.ensure_future(admins.add("carl"))
        await asyncio.sleep(0.02)
        cluster.kill("n1")
        cluster.heal()
        await attempt
        cluster.start("n1", wait=False)
        await asyncio.sleep(1)
        await cluster.async_client(near="n1").set("admins").add("eve")

    with cluster_of(mode, conflicts="crdt") as cluster:
        cluster.client().set("admins").add("carl")
        cluster.settle()

        cluster.run(remove_slowly(cluster, lambda db: db.set("admins").remove("carl"), add_twice))
        cluster.settle()

        assert cluster.client().set("admins").value() == {"carl", "eve"}


def test_a_restore_leaves_out_the_names_of_updates_because_the_format_level_may_be_lower(tmp_path):
    def named_by_replicas():
        nodes = [machine.node for machine in cluster._cluster.machines.values()]
        replicas = [each for node in nodes for each in node.replicas.leaderless_partitions()]
        return [len(each.earlier) for replica in replicas for each in replica.state.known(b"admins").siblings]

    with cluster_of("leaderless", conflicts="crdt") as cluster:
        cluster.partition(["n1"])
        cluster.sleep(2)
        for name in ("ada", "bob"):
            cluster.client(near="n1", write=1).set("admins").add(name)
        cluster.heal()
        cluster.settle()
        assert all(named_by_replicas())

        db = cluster.client()
        db.backup(tmp_path)
        db.restore(tmp_path, replace=True)
        cluster.settle()

        assert named_by_replicas() == [0, 0, 0]
        assert db.set("admins").value() == {"ada", "bob"}


@pytest.mark.detects("spread-updates-are-not-named")
def test_a_set_does_not_grow_by_the_ids_of_acknowledged_updates(monkeypatch):
    def note(self, *arguments):
        named.append(named_by_next(self, *arguments))
        return named[-1]

    named, named_by_next = [], EarlierUpdates.named_by_next
    monkeypatch.setattr(EarlierUpdates, "named_by_next", note)
    with cluster_of("leaderless", conflicts="crdt") as cluster:
        for restarted in cluster.nodes:
            cluster.kill(restarted)
            cluster.start(restarted)
            for nth in range(3):
                cluster.client(near="n1").set("admins").add(nth)

            assert named[-1] == b""

        async def add_at(node):
            admins = cluster.async_client(near=node).set("admins")
            for nth in range(20):
                await admins.add(nth)

        async def add_everywhere():
            await asyncio.gather(*map(add_at, cluster.nodes))

        cluster.run(add_everywhere())
        assert max(map(len, named)) <= 9 * 48, "each node has at most a few names"


@pytest.mark.detects("held-ids-have-a-bound")
@BOTH_MODES
def test_too_many_kept_ids_refuse_writes_until_the_named_replica_is_back(mode, monkeypatch):
    monkeypatch.setattr(causal_partition, "HELD_OUTCOME_BYTES_MAX", 100)
    with cluster_of(mode) as cluster:
        db = cluster.client(near="n2")
        keep_writing(cluster, db, 3 * WINDOW_S)
        cluster.kill("n1")

        with pytest.raises(StorageFull, match=r"nothing was written.*Bring n1 back"):
            keep_writing(cluster, db, 3 * WINDOW_S)
        db.delete("other")

        cluster.start("n1")
        cluster.settle()
        keep_writing(cluster, db, 2)


@BOTH_MODES
def test_ids_are_forgotten_when_all_replicas_have_been_heard(mode, monkeypatch):
    def note(self, *arguments):
        sweep(self, *arguments)
        kept_bytes[self] = self.kept_bytes

    kept_bytes, sweep = {}, client_table.ClientTable.sweep
    monkeypatch.setattr(client_table.ClientTable, "sweep", note)
    with cluster_of(mode) as cluster:
        db = cluster.client(near="n2")
        cluster.kill("n1")
        keep_writing(cluster, db, 8 * WINDOW_S, keys=256)
        while_away = max(kept_bytes.values())

        cluster.start("n1")
        keep_writing(cluster, db, 4 * WINDOW_S, keys=256)

        assert max(kept_bytes.values()) < while_away / 2
