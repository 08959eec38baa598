"""No call with one changed field ends a node, or leaves data that cannot be used, before or after a restart.

The calls are those of the real client. Each round sends all of them again in their order, with new operation ids and
most of them changed, so that correct calls also meet what changed ones have stored.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import count
from random import Random

import pytest
from msgspec.structs import astuple, replace

from kvstore.core.errors import WrongType
from kvstore.core.format_levels import CLIENT_LEVEL
from kvstore.data_model import edits
from kvstore.data_model.commands import CommandBatch, FingerprintedBatch, encode
from kvstore.data_model.vectors import Vector
from kvstore.testing import SimCluster
from kvstore.testing.sim_transport import SimSession
from kvstore.transactions.messages import (
    CommitBatch,
    CommitRequest,
    FingerprintedBranch,
    PrepareRequest,
    decode_any,
)
from kvstore.v1 import kv_pb2 as pb
from tests.support.node.changed_calls import change_call
from tests.support.node.raw_writes import restart_all

KEYSPACES = {
    "leader": {"history_versions": 3},
    "leader-alone-ttl": {"replicas": 1, "ttl": "1h"},
    **{
        f"{mode}-{conflicts}": {"mode": mode, "conflicts": conflicts}
        for mode in ("leaderless", "multileader")
        for conflicts in ("siblings", "lww", "crdt", "merge:lines@1")
    },
}
CALLS_AT_ONCE = 25


def use_plain_values(space, replacing):
    version = space.put("a", b"1")
    space.put("a", b"2", **{replacing: version})
    space.put("a", b"3", ttl="1h", **{replacing: space.read("a")})
    space.put_many(dict.fromkeys("bcde", b"4"))
    with space.batch(atomic=True) as batch:
        batch.put("{f}1", b"5")
        batch.delete("{f}2")
    space.outcome(space.write("g", b"6"))
    space.delete("b")
    session = space.session()
    session.put("h", b"7")
    session.put("h", b"8")
    session.get("h")


def use_crdts(space, exported):
    for key, value in exported.items():
        space.put(key, value)
    update_crdts(space)
    space.set("set").remove("x")
    space.map("map").flag("flag").disable()
    space.map("map").remove("low")
    space.delete("counter")
    space.counter("counter", ttl="1h" if space.info().ttl_ms else None).add(1)


def update_crdts(space):
    space.counter("counter").add(5)
    space.set("set").add("x", 7, b"y")
    fields = space.map("map")
    fields.register("register").assign(1.5)
    fields.map("inner").multi_register("many").assign("v")
    fields.flag("flag").enable()
    fields.maximum("high").assign(3)
    fields.minimum("low").assign(0.5)


def use_edits(space):
    space.increment("number", 2)
    space.increment("number", 0.5)
    space.append("number", b"1")
    space.expire("number", "1h")
    space.swap("number", b"3")
    space.pop("number")
    space.hash("hash").update({"name": "1"})
    space.hash("hash").increment("name")
    space.members("members").add("x", "y")
    space.members("members").remove("x")
    space.put("vector", encode(Vector("float32", bytes(8), [1])))
    space.edit("vector", edits.AddVector("float32", 2, bytes(4), b"\1\0", push=2))


def use_transactions(cluster, space):
    if space.info().ttl_ms:  # the transactions could not create it
        space.counter("t2", ttl="1h").add(1)
    for options in ({"strategy": "optimistic"}, {"strategy": "pessimistic"}, {"level": "snapshot"}):
        for keyspace in ("tested", "other"):
            with space.transaction(**options) as transaction:
                transaction.get("t1")
                list(transaction.scan("t"))
                transaction.put("t1", b"1", ttl="1h")
                transaction.counter("t2").add(1)
                transaction.keyspace(keyspace).delete("t3")
    with space.transaction(strategy="pessimistic") as transaction:
        transaction.get_for_update("t4")
        transaction.rollback()

    async def commit(client, key):
        async with client.transaction() as transaction:
            await transaction.get_for_update(key)
            await transaction.put(key, b"1")

    async def commit_together():
        client = cluster.async_client().keyspace("tested")
        await asyncio.gather(*(commit(client, key) for key in "uvw"))

    cluster.run(commit_together())


def use_keyspace(cluster, space, kind, exported):
    has_leader = "mode" not in KEYSPACES[kind]
    with space.watch(prefix="") as watch:
        if not kind.endswith("crdt"):
            use_plain_values(space, "if_version" if has_leader else "context")
        if has_leader or kind.endswith("crdt"):
            use_crdts(space, exported)
        if kind.endswith("crdt"):
            space.increment("hits", ttl=600)
            space.expire("hits", 900)
        next(watch)
    if has_leader:
        use_edits(space)
        use_transactions(cluster, space)
        space.history("a")
        space.get("a", as_of=space.read("a").version)
        space.get("a", consistency="follower")
    space.read_many(["a", "c", "map"])
    list(space.scan_records())


def record_calls(cluster, db, kind):
    """Return the calls of a client that uses all features of the keyspace, each with its node."""
    other = db.keyspace("other")
    update_crdts(other)
    exported = {key: other.read_stored(key).value for key in ("counter", "set", "map")}
    calls = []
    on_request = SimSession.on_request

    def record(session, request):
        calls.extend((session._machine.name, call) for call in request.calls if call.WhichOneof("body"))
        on_request(session, request)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SimSession, "on_request", record)
        use_keyspace(cluster, cluster.client().keyspace("tested"), kind, exported)
    return list(calls)


def with_fingerprint(batch):
    """Return the batch as the gateway for gRPC would send it."""
    match batch:
        case CommandBatch(commands=[_]):
            return FingerprintedBatch(*astuple(batch), 5)
        case PrepareRequest():
            return FingerprintedBranch(*astuple(batch), 5)
        case CommitRequest(branches=branches):
            return replace(batch, branches=[(n, encode(with_fingerprint(decode_any(each)))) for n, each in branches])
    return batch


def renewed(recorded, number):
    """Return a copy of a call that is no retry and has not expired."""
    call = pb.Call()
    call.CopyFrom(recorded)
    call.id = number
    call.deadline_ms = 500
    if call.HasField("write"):
        batch = decode_any(call.write.commands)
        if isinstance(batch, CommitBatch):
            batch = CommitBatch([{n: replace(s, client=number) for n, s in t.items()} for t in batch.transactions])
        else:
            batch = replace(batch, client=number)
        call.write.commands = encode(batch if number % 7 else with_fingerprint(batch))
        call.write.expires_at = 0
    return call


def send_changed(cluster, calls, changes, rng):
    """Send calls until this many were changed. Return the failure of each reply, which is empty after a success."""
    messages = []
    simulator = cluster._cluster
    sessions = {name: SimSession(simulator, each, messages.append, "test") for name, each in simulator.machines.items()}
    for session in sessions.values():
        session.on_request(pb.SessionRequest(hello=pb.SessionHello(client=1, level=CLIENT_LEVEL)))
    numbers = count()
    while changes:
        number = next(numbers)
        node, recorded = calls[number % len(calls)]
        call = renewed(recorded, 1_000 + number)
        if rng.random() < (0.8 if call.HasField("write") else 0.5):
            change_call(call, rng)
            changes -= 1
        sessions[node if rng.random() < 0.8 else rng.choice(cluster.nodes)].on_request(pb.SessionRequest(calls=[call]))
        if number % CALLS_AT_ONCE == 0:
            cluster.sleep(0.02)
    cluster.sleep(2)
    for session in sessions.values():
        session.quit()
    return [reply.failure for message in messages for reply in message.replies]


def check_every_key_is_usable(space, kind):
    assert list(space.scan_records())
    if kind.endswith("crdt"):
        with suppress(WrongType):  # a changed call may have given a key another type
            update_crdts(space)
    for record in space.scan_records():
        space.delete(record.key)
    assert not list(space.scan_records())


def run(kind, seed, changes):
    with SimCluster(3, seed=seed, partitions=1) as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("tested", partitions=2, hash_tags=True, **KEYSPACES[kind])
        db.create_keyspace("other", partitions=1, replicas=2)  # in another Raft group, for two-phase commits
        failures = send_changed(cluster, record_calls(cluster, db, kind), changes, Random(f"{kind} {seed}"))
        assert not {each.message for each in failures if each.code in ("RequestFailed", "Corruption", "VersionSkew")}
        codes = Counter(each.code for each in failures)
        assert codes[""] > changes / 4, codes
        assert codes["MalformedFrame"], codes
        restart_all(cluster)
        check_every_key_is_usable(db.keyspace("tested").with_options(read=3 if "leaderless" in kind else None), kind)
        for machine in cluster._cluster.machines.values():
            assert not machine.node.damage


@pytest.mark.parametrize("kind", KEYSPACES)
def test_changed_calls_harm_no_node(kind):
    run(kind, "quick", 200)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("kind", KEYSPACES)
def test_fifty_thousand_changed_calls_harm_no_node(kind, seed):
    run(kind, seed, 1_000)
