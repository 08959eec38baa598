"""Offline leaders on the simulated devices of a SimCluster."""

import asyncio

import pytest

import kvstore
from kvstore import errors
from kvstore.embedded.database import AsyncDatabase, Database
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import SimCluster
from tests.support.user_project import run_pytest


def notes_of(cluster, **settings):
    cluster.client().create_keyspace("notes", mode="multileader", partitions=2, **settings)
    return cluster.client(keyspace="notes")


def values_of(record):
    return {sibling.value for sibling in record.siblings}


@pytest.fixture
def cluster():
    with SimCluster() as cluster:
        yield cluster


@pytest.fixture
def office(cluster):
    return notes_of(cluster)


@pytest.fixture
def tablet(cluster, office):
    return cluster.device("tablet", keyspace="notes")


def test_offline_writes_wait_until_sync(cluster, office, tablet):
    assert isinstance(tablet, Database)
    tablet.sync()
    assert tablet.sync_status().connected

    with tablet.offline():
        tablet.put("lunch", b"pizza")
        cluster.sleep(1)
        assert office.get("lunch") is None
        office.put("lunch", b"sushi")

        status = tablet.sync_status()
        assert (status.name, status.connected, status.waiting_writes) == ("tablet", False, 1)
        with pytest.raises(errors.NotConnected, match="set offline"):
            tablet.sync()

    tablet.sync()
    assert values_of(tablet.read("lunch")) == values_of(office.read("lunch")) == {b"pizza", b"sushi"}
    assert tablet.sync_status().waiting_writes == 0


def test_a_device_stays_offline_until_the_outer_block_ends(cluster, office, tablet):
    with tablet.offline():
        with tablet.offline():
            tablet.put("lunch", b"pizza")
        cluster.sleep(3)
        assert office.get("lunch") is None

    tablet.sync()
    assert office.get("lunch") == b"pizza"


def test_a_closed_device_is_opened_and_not_started(cluster, office, tablet):
    with tablet.offline():
        tablet.put("lunch", b"pizza")
        tablet.close()

    with pytest.raises(errors.InvalidRequest, match="open it again with device"):
        cluster.start("tablet")
    cluster.sleep(3)
    assert office.get("lunch") is None

    cluster.device("tablet", keyspace="notes").sync()
    assert office.get("lunch") == b"pizza"


def test_an_asynchronous_database_has_the_same_calls(cluster, office):
    async def use():
        first, second = await asyncio.gather(*(cluster.async_device("tablet", keyspace="notes") for _ in range(2)))
        assert isinstance(first, AsyncDatabase)
        async with first, second:
            async with first.offline():
                await first.put("lunch", b"pizza")
                assert (await second.sync_status()).waiting_writes == 1
            await first.sync()

    cluster.run(use())
    assert office.get("lunch") == b"pizza"


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_power_cut_keeps_confirmed_writes(cluster, conflicts):
    office = notes_of(cluster, conflicts=conflicts)
    tablet = cluster.device("tablet", keyspace="notes")
    with tablet.offline():
        tablet.put("lunch", b"pizza")
        cluster.kill("tablet")

    assert cluster.state("tablet") == "killed"
    with pytest.raises(errors.Unavailable):
        tablet.get("lunch")
    with pytest.raises(errors.NotConnected, match="no power"):
        tablet.sync(timeout=1)
    assert office.get("lunch") is None

    cluster.start("tablet")
    assert tablet.get("lunch") == b"pizza"
    tablet.sync()
    assert office.get("lunch") == b"pizza"


def test_a_power_cut_ends_a_waiting_sync(cluster, tablet):
    cluster.partition("tablet")

    def cut_power():
        cluster.sleep(1)
        cluster.kill("tablet")

    with pytest.raises(errors.NotConnected, match="lost power"):
        cluster.concurrently(tablet.sync, cut_power)


def test_a_partition_cuts_off_only_a_device_that_it_names(cluster, office, tablet):
    cluster.partition("n1")
    tablet.put("first", b"")
    tablet.sync()

    cluster.partition("tablet")
    tablet.put("second", b"")
    with pytest.raises(errors.DeadlineExceeded, match="1 waiting"):
        tablet.sync(timeout=2)
    cluster.settle()
    assert dict(office.scan()) == {b"first": b""}


def test_mend_and_settle_include_devices(cluster, tablet):
    phone = cluster.device("phone", keyspace="notes")
    cluster.partition("phone")
    phone.put("lunch", b"pizza")
    cluster.kill("phone", "tablet")

    cluster.mend()
    cluster.settle()
    assert tablet.get("lunch") == b"pizza"


def test_a_closed_device_rests_until_it_is_opened_again(cluster, office, tablet):
    with tablet.offline():
        tablet.put("lunch", b"pizza")
        tablet.close()
    with pytest.raises(errors.ClientClosed):
        tablet.sync()
    cluster.mend()
    cluster.settle()
    assert (cluster.state("tablet"), office.get("lunch")) == ("stopped", None)

    cluster.device("tablet", keyspace="notes").sync()
    assert office.get("lunch") == b"pizza"


def test_local_calls_cross_no_network(cluster, tablet):
    cluster.inject(ClientWeather(NetworkFaults(loss_per_mille=1000)))
    tablet.put("lunch", b"pizza", timeout=0.1)


def test_a_device_may_have_only_a_prefix(cluster, office):
    office.put_many({"ada/1": b"", "bob/1": b""})
    tablet = cluster.device("tablet", keyspace="notes", prefix="ada/")
    tablet.sync()
    assert dict(tablet.scan(prefix="ada/")) == {b"ada/1": b""}
    with pytest.raises(errors.OutsidePrefix):
        tablet.put("bob/2", b"")


def test_a_device_has_the_merge_functions_of_the_cluster():
    most = kvstore.merge_function("most", form="json", samples=[1, 2])(lambda first, second: max(first, second))
    with SimCluster(merge_functions=[most]) as cluster:
        office = notes_of(cluster, conflicts="merge:most@1")
        tablet = cluster.device("tablet", keyspace="notes")
        with tablet.offline():
            tablet.put("score", b"3")
            office.put("score", b"2")
        tablet.sync()
        assert tablet.get("score") == b"3"


def test_a_forgotten_device_is_refused(cluster, office, tablet):
    office.forget_leader("tablet")
    with pytest.raises(errors.ForgottenLeader):
        tablet.sync()
    cluster.settle()
    cluster.device("phone", keyspace="notes").sync()


def test_a_device_that_cannot_reach_the_cluster_joins_at_the_next_attempt(cluster, office):
    cluster.kill(1, 2)
    with pytest.raises(errors.NotConnected, match="has not reached the cluster"):
        cluster.device("tablet", keyspace="notes")
    cluster.mend()
    cluster.device("tablet", keyspace="notes").sync()


def test_wrong_arguments_are_refused(cluster, office, tablet):
    office.create_keyspace("accounts")
    for error, name, options in [
        (errors.UnknownKeyspace, "phone", {"keyspace": "absent"}),
        (errors.WrongMode, "phone", {"keyspace": "accounts"}),
        (errors.KeyspaceExists, "phone", {"keyspace": "default"}),
        (errors.InvalidRequest, "n1", {"keyspace": "notes"}),
        (errors.InvalidRequest, "my phone", {"keyspace": "notes"}),
        (errors.InvalidRequest, "tablet", {"keyspace": "accounts"}),
        (errors.InvalidRequest, "tablet", {"keyspace": "notes", "prefix": "ada/"}),
    ]:
        with pytest.raises(error):
            cluster.device(name, **options)

    with pytest.raises(errors.InvalidRequest, match="is a device"):
        cluster.wipe("tablet")
    with pytest.raises(errors.InvalidRequest, match="has not joined"):
        tablet.sync("default")


def test_the_seed_decides_a_run_with_a_device():
    def digest_of(seed):
        with SimCluster(seed=seed) as cluster:
            notes_of(cluster)
            tablet = cluster.device("tablet", keyspace="notes")
            tablet.put("lunch", b"pizza")
            cluster.kill("tablet")
            cluster.mend()
            tablet.sync()
            return cluster.digest

    assert digest_of(1) == digest_of(1) != digest_of(2)


PROJECT = """
import time
import kvstore, pytest

power_cuts = []

@pytest.fixture
def tablet(kv_sim):
    kv_sim.client().create_keyspace("notes", mode="multileader", partitions=2)
    return kv_sim.device("tablet", keyspace="notes")

@pytest.mark.kvstore(nemesis="kill,partition,weather,clients", seeds=8)
def test_no_confirmed_write_is_lost(kv_sim, tablet):
    places = {"tablet": tablet} | {node: kv_sim.client(near=node, keyspace="notes") for node in ("n1", "n2")}
    confirmed = set()

    def write(name):
        for number in range(15):
            try:
                places[name].put(f"{name}/{number}", b"")
                confirmed.add(f"{name}/{number}".encode())
            except kvstore.errors.KvError:
                pass
            time.sleep(0.1)
            if kv_sim.state("tablet") == "killed":
                power_cuts.append(name)

    with kv_sim.chaos():
        kv_sim.concurrently(*(lambda name=name: write(name) for name in places))
    first, *others = (set(dict(db.scan())) for db in places.values())
    assert confirmed <= first and others == [first, first]

def test_the_device_has_lost_power():
    assert power_cuts

@pytest.mark.kvstore(nemesis="kill", seeds=8)
def test_that_expects_no_power_cut(kv_sim, tablet):
    with kv_sim.chaos():
        for number in range(10):
            tablet.put(f"note/{number}", b"", timeout=0.5)
"""


def test_chaos_strikes_devices_and_loses_no_confirmed_write(tmp_path):
    (tmp_path / "test_notes.py").write_text(PROJECT)
    output = run_pytest(tmp_path)
    assert "1 failed, 2 passed" in output and "FAILED test_notes.py::test_that_expects_no_power_cut" in output, output
    assert "tablet is killed" in output and "test near tablet" in output and "NOT REPEATABLE" not in output, output
