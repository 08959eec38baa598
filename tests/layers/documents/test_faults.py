"""Concurrent writers and a backfill under faults: afterwards the indexes agree with the documents."""

import asyncio
from collections import Counter
from random import Random

import pytest

from kvstore.core.errors import PermissionDenied
from kvstore.testing import LocalCluster, SimCluster
from tests.support.client.document_workload import User, check_indexes, create_index_until_done, write_until
from tests.support.seeds import heavy_after


async def write_and_backfill(clients, seed, faults):
    users, done, outcomes = clients[0].documents("u/", User), asyncio.Event(), Counter()
    await users.create_index("name", unique=True)
    async with asyncio.TaskGroup() as tasks:
        for number, db in enumerate(clients):
            tasks.create_task(write_until(done, db, "u/", Random(f"{seed} {number}"), outcomes))
        await asyncio.sleep(0.5)
        await asyncio.gather(faults(), create_index_until_done(users, "city"))
        done.set()
    assert outcomes["written"] > 10, outcomes


@pytest.mark.parametrize("seed", heavy_after(1, range(20)))
def test_indexes_agree_with_documents_after_crashes_and_partitions(seed):
    with SimCluster(seed=seed, partitions=4) as cluster:
        random = Random(seed)

        async def faults():
            await asyncio.sleep(random.random() / 50)
            cluster.kill(victim := random.choice(cluster.nodes))
            await asyncio.sleep(1.5)
            cluster.start(victim)
            await asyncio.sleep(0.5)
            cluster.partition([random.choice(cluster.nodes)])
            await asyncio.sleep(1.5)
            cluster.heal()

        cluster.run(write_and_backfill([cluster.async_client(near=node) for node in cluster.nodes], seed, faults))
        cluster.sleep(3)
        assert cluster.run(check_indexes(cluster.async_client(), "u/"))


@pytest.fixture(scope="module")
def processes():
    with LocalCluster(3) as cluster:
        yield cluster


@pytest.mark.cluster
def test_indexes_agree_with_documents_after_a_process_was_killed(processes):
    async def faults():
        await asyncio.to_thread(processes.kill, "n1")
        await asyncio.sleep(4)
        await asyncio.to_thread(processes.start, "n1")

    processes.run(write_and_backfill([processes.async_client() for _ in range(3)], 0, faults))
    assert processes.run(check_indexes(processes.async_client(timeout=30), "u/"))


@pytest.mark.cluster
def test_an_index_shows_nothing_without_the_right_to_read_the_document(processes):
    login = {"password": "a-long-secret", "timeout": 30}
    db = processes.client(timeout=30)
    db.create_keyspace("people", transactions="pessimistic")
    grants = {
        "writer": [(["read", "write"], "u/")],
        "reader": [("read", "u/")],
        "neighbour": [(["read", "write"], "v/")],
        "partial": [("read", "u/doc/1"), ("read", "u/index")],
        "blind": [(["read", "write"], "u/doc/"), ("read", "u/index")],
    }
    for name, rights in grants.items():
        db.access.add_role(name)
        for right, prefix in rights:
            db.access.grant(name, right, "people", prefix)
        db.access.add_user(name, login["password"], roles=[name])
    db.access.add_user("root", login["password"], roles=["root"])
    db.access.enable()
    users = {name: processes.client(user=name, **login).keyspace("people").documents("u/", User) for name in grants}
    try:
        users["writer"].put("1", User("Ada"))
        users["writer"].create_index("name", unique=True)
        users["writer"].put("2", User("Eve"))
        assert users["partial"].find(name="Ada") == {b"1": User("Ada")}
        for name in ("neighbour", "partial"):
            with pytest.raises(PermissionDenied):
                users[name].find(name="Eve")
        for name in ("reader", "blind"):
            with pytest.raises(PermissionDenied):
                users[name].put("2", User("Bob"))
        assert users["reader"].find(name="Eve") == {b"2": User("Eve")}
    finally:
        processes.client(user="root", **login).access.disable()
