"""Atomic batches do not mix where the last writer wins, and wrong contexts harm no later write."""

import asyncio

import pytest

from kvstore.clocks.encoding import encode_context
from kvstore.core.errors import InvalidRequest
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.attempts import Attempt
from kvstore.replication.leaderless.effects import WriteRequested
from kvstore.testing import SimCluster
from tests.support.leaderless.cluster import LeaderlessCluster


async def write(db, values):
    async with db.batch(atomic=True) as batch:
        for key, value in values.items():
            if value is None:
                batch.delete(key)
            else:
                batch.put(key, value)
    assert [batch.versions[key] is None for key in values] == [value is None for value in values.values()]


@pytest.mark.detects("batches-have-one-stamp")
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_one_of_two_concurrent_batches_wins_at_both_keys(mode):
    async def race(one, two):
        for number in range(20):
            deletes = number % 2
            first = {f"a{number}": b"one", f"b{number}": None if deletes else b"one"}
            second = {f"b{number}": b"two", f"a{number}": None if deletes else b"two"}
            await asyncio.gather(write(one, first), write(two, second))
            await asyncio.sleep(0.1)
            assert {key: (await one.read(key)).value for key in first} in (first, second)

    with SimCluster(seed=1, mode=mode, conflicts="lww", partitions=1) as cluster:
        cluster.run(race(cluster.async_client(near="n1"), cluster.async_client(near="n2")))


def send_batch(cluster, at, client, *, first_sent_at=None, context=b""):
    value = str(client).encode()
    commands = [Command(1, int(Kind.PUT), b"a", value, context=context), Command(2, int(Kind.PUT), b"b", value)]
    cluster.last_request_id += 1
    attempt = Attempt(first_sent_at=first_sent_at)
    request = WriteRequested(
        cluster.last_request_id, client, commands, 2, cluster.now + 5_000, atomic=True, attempt=attempt
    )
    cluster.handle_event(at, request)


def pair(cluster):
    cluster.run(3_000)
    return [cluster.settled_read("n1", key).values for key in (b"a", b"b")]


def test_a_retry_that_must_replace_one_value_wins_at_both_keys():
    cluster = LeaderlessCluster(lww=True)
    send_batch(cluster, "n1", 8)
    cluster.run(100)
    seen = encode_context(cluster.tables["n2"].known(b"a").context)
    send_batch(cluster, "n2", 9, first_sent_at=cluster.now - 500, context=seen)
    assert pair(cluster) == [[b"9"], [b"9"]]


@pytest.mark.parametrize("delay_ms, winner", [(0, b"9"), (1, b"8")])
def test_a_retry_at_a_replica_with_half_of_the_batch_does_not_mix(delay_ms, winner):
    cluster = LeaderlessCluster(lww=True)
    send_batch(cluster, "n1", 9)
    cluster.now += delay_ms
    send_batch(cluster, "n2", 8)
    cluster.replicas["n3"].state.merge([(b"a", cluster.tables["n1"].rows[b"a"])])
    cluster.now += 50
    send_batch(cluster, "n3", 9, first_sent_at=cluster.now - 10)
    assert pair(cluster) == [[winner], [winner]]


@pytest.mark.detects("covered-dots-end-the-actor")
@pytest.mark.parametrize("counter", [1, 1_000, (1 << 63) - 1])
@pytest.mark.parametrize(
    "value, has_read, left", [(b"new", True, {b"new"}), (b"new", False, {b"old", b"new"}), (None, True, set())]
)
def test_a_replica_still_writes_after_a_context_has_covered_its_next_dots(counter, value, has_read, left):
    cluster = LeaderlessCluster()
    cluster.write("n1", b"k", b"old", {cluster.replicas["n2"].state.actor: counter})
    cluster.settle()
    cluster.misses = "n3"  # it merges the record later, which drops a write whose dot is covered
    request_id = cluster.write("n2", b"k", value, cluster.settled_read("n2", b"k").context if has_read else None)
    cluster.settle()
    assert cluster.wrote(request_id).on_disk == 2
    assert set(cluster.settled_read("n3", b"k").values) == left


def test_the_delete_of_a_crdt_with_an_impossible_counter_is_refused():
    cluster = LeaderlessCluster(merges=True)
    request_id = cluster.write("n1", b"k", None, {5: 1 << 63})
    assert isinstance(cluster.answers[request_id].error, InvalidRequest)
    assert not cluster.tables["n1"].rows
