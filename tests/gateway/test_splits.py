"""Callers of every port of real nodes see no error while their keyspace is split."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import grpc
import pytest

import kvstore
from kvstore.core.errors import InvalidRequest
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import kv_pb2 as pb
from tests.support.gateway.api_client import api_of
from tests.support.gateway.redis_nodes import RedisNodes, wait_until
from tests.support.server.locked_cluster import add_user, lock, may
from tests.support.server.real_nodes import TIMEOUT_S, refused, running_cluster, until

MODES = ["leaderless", "multileader"]
KEYS = [f"key{number:02}" for number in range(20)]
_names = (f"keyspace{number}" for number in count())


@pytest.fixture(scope="module", params=[1, pytest.param(4, marks=pytest.mark.heavy)])
def nodes(tmp_path_factory, request):
    """With four nodes, one has no replica and forwards."""
    with RedisNodes(tmp_path_factory.mktemp("splits"), request.param) as nodes:
        nodes.client().cluster.set_balancing(False)  # a split is refused while replicas move
        yield nodes


def create(db, mode, **settings):
    return db.create_keyspace(next(_names), mode=mode, partitions=1, **settings).name


def run_during_splits(db, name, steps):
    """Repeat each step on a thread of its own, from before the first split until after the second."""
    has_ended = threading.Event()
    begun = set()

    def repeat(step):
        for number in count(1):
            is_last = has_ended.is_set()
            begun.add(step)
            step(number)
            if is_last:
                return

    with ThreadPoolExecutor(len(steps)) as threads:
        runs = [threads.submit(repeat, step) for step in steps]
        try:
            wait_until(lambda: len(begun) == len(steps))
            for partitions in (2, 4):
                db.alter_keyspace(name, partitions=partitions)
        finally:
            has_ended.set()
    for run in runs:
        run.result()


def python_step(space):
    def step(number):
        space.update("python", lambda old: b"%d" % (int(old or 0) + 1))
        assert int(space.get("python")) == number

    return step


def redis_step(nodes, node, name):
    redis = nodes.connect(node)
    assert redis("SELECT", name) == b"OK"

    def step(number):
        assert redis.pipeline([f"SET redis-{node} {number}", f"GET redis-{node}"]) == [b"OK", b"%d" % number]

    return step


async def connect(nodes, node):
    """A channel belongs to the event loop that creates it."""
    return nodes.kv(node)


def grpc_step(nodes, node, name):
    kv = nodes.run(connect(nodes, node))
    key = b"grpc-" + node.encode()

    async def step(number):
        record = (await kv.Get(pb.GetRequest(keyspace=name, key=key))).record
        assert int(record.value or 0) == number - 1
        await kv.Put(pb.PutRequest(keyspace=name, key=key, value=b"%d" % number, context=record.version))

    return lambda number: nodes.run(step(number))


@pytest.mark.parametrize("mode", MODES)
def test_callers_read_their_writes(nodes, mode):
    db = nodes.client()
    name = create(db, mode)
    steps = [make(nodes, member.id, name) for member in nodes.members for make in (redis_step, grpc_step)]
    run_during_splits(db, name, [python_step(nodes.client().keyspace(name)), *steps])


def test_callers_of_a_leader_keep_their_versions_and_commit_each_transaction_once(nodes):
    db = nodes.client()
    name = create(db, "leader")
    node = nodes.members[-1].id
    kv = nodes.run(connect(nodes, node))
    redis = nodes.connect(node)
    assert redis("SELECT", name) == b"OK"
    versions = {b"held": str(db.keyspace(name).put("held", b"0"))}

    async def grpc_calls(number):
        put = pb.PutRequest(keyspace=name, key=b"held", value=b"%d" % number, if_version=versions[b"held"])
        versions[b"held"] = (await kv.Put(put)).version
        assert (await kv.Increment(pb.IncrementRequest(keyspace=name, key=b"hits", amount=1))).sum == number

    async def grpc_transaction(number):
        puts = [pb.TransactPut(keyspace=name, key=key.encode(), value=b"%d" % number) for key in KEYS]
        assert (await kv.Transact(pb.TransactRequest(puts=puts))).committed

    def redis_calls(number):
        assert redis.pipeline(["MULTI", "INCR a", "INCR b", "INCR c", "EXEC"])[-1] == [number] * 3
        assert len(set(redis("MGET", *KEYS))) == 1

    grpc_steps = [lambda number, step=step: nodes.run(step(number)) for step in (grpc_calls, grpc_transaction)]
    run_during_splits(db, name, [python_step(nodes.client().keyspace(name)), redis_calls, *grpc_steps])
    assert str(db.keyspace(name).read("held").version) == versions[b"held"]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.detects("gateway-retries-keep-their-ids")
def test_an_increment_that_its_caller_repeats_counts_once(nodes, mode):
    db = nodes.client()
    name = create(db, mode, conflicts="crdt")
    request = pb.UpdateRequest(keyspace=name, key=b"k", type=pb.VALUE_TYPE_COUNTER, verb=pb.VERB_ADD, acks=pb.ACKS_ALL)
    request.arguments.add(whole=5)
    request.operation.client = request.operation.sequence = 7
    kv = nodes.run(connect(nodes, "n1"))

    async def add():
        await kv.Update(request)

    nodes.run(add())
    run_during_splits(db, name, [lambda number: nodes.run(add()) for _ in range(3)])
    assert db.keyspace(name).counter("k").value() == 5


def test_page_tokens_and_contexts_stay_valid(nodes):
    db = nodes.client()
    name = create(db, "leaderless")
    dropped = db.keyspace(name).put(KEYS[0], b"dropped")
    db.drop_keyspace(name)
    db.create_keyspace(name, mode="leaderless", partitions=1)
    versions = db.keyspace(name).put_many(dict.fromkeys(KEYS, b"old"))

    async def main():
        async with api_of(nodes) as api:
            first = (await api.get(f"{name}/keys?limit=5")).json
            await api.db.alter_keyspace(name, partitions=4, hash_tags=True)
            rest = (await api.get(f"{name}/keys?page={first['next']}")).json
            assert [record["key"] for record in first["records"] + rest["records"]] == KEYS
            for key in KEYS[:10]:
                await api.put(f"{name}/keys/{key}?context={versions[key]}", b"new")
            await api.db.create_keyspace("newer", mode="leaderless")
            of_newer_keyspace = await api.db.keyspace("newer").put(KEYS[0], b"v")
        request = pb.PutManyRequest(keyspace=name)
        for key in KEYS[10:]:
            request.pairs.add(key=key.encode(), value=b"new", context=str(versions[key]))
        await nodes.kv().PutMany(request)
        for foreign in (dropped, of_newer_keyspace):
            async with refused(InvalidRequest, grpc.StatusCode.INVALID_ARGUMENT):
                await nodes.kv().Put(pb.PutRequest(keyspace=name, key=KEYS[0].encode(), context=str(foreign)))

    nodes.run(main())
    assert db.keyspace(name).get_many(KEYS) == dict.fromkeys(KEYS, b"new")


@pytest.mark.parametrize("mode", ["leader", *MODES])
def test_scans_and_watches_over_http_continue_through_splits(nodes, mode):
    name = create(nodes.client(), mode)
    later = [f"later{number}" for number in range(8)]

    async def receive(next_event, expected):
        """Return the id of the last event. Without a leader, an event may come twice."""
        missing = set(expected)
        while missing:
            event = await next_event()
            assert event["event"] in ("put", "progress"), event
            if event["event"] == "put":
                assert event["data"]["key"] in (missing if mode == "leader" else later)
                missing.discard(event["data"]["key"])
        return event["id"]

    async def keys_of(api, query):
        return [record["key"] for record in (await api.get(f"{name}/keys?{query}")).json["records"]]

    async def main():
        async with api_of(nodes) as api:
            space = api.db.keyspace(name)
            await space.put_many(dict.fromkeys(KEYS, b"old"))
            page = (await api.get(f"{name}/keys?prefix=key&limit=5")).json["next"]

            async with api.watch(f"{name}/watch?prefix=later") as next_event:
                await space.put(later[0], b"new")
                first_id = await receive(next_event, later[:1])
                await api.db.alter_keyspace(name, partitions=2)
                await space.put_many(dict.fromkeys(later[1:], b"new"))
                await receive(next_event, later[1:])

            await api.db.alter_keyspace(name, partitions=4)
            assert await keys_of(api, f"prefix=key&page={page}") == KEYS[5:]
            assert await keys_of(api, f"prefix=key&after={KEYS[4]}") == KEYS[5:]
            async with api.watch(f"{name}/watch?prefix=later", headers={"Last-Event-ID": first_id}) as next_event:
                await receive(next_event, later[1:])

    nodes.run(main())


@pytest.mark.heavy
async def test_a_gateway_that_is_behind_the_switch_accepts_a_newer_context(tmp_path, monkeypatch):
    send = NodeRuntime.send
    delayed = []

    def has_switched(runtime):
        return len(runtime.node.ring.keyspace("carts").partitions) > 1

    def delay_switch(runtime, peer, messages):
        if peer == behind and has_switched(runtime):
            delayed.append((runtime, peer, messages))
        else:
            send(runtime, peer, messages)

    async with running_cluster(tmp_path, 3) as cluster:
        ahead = cluster.one.node.leader_of(0)
        behind = max(cluster.runtimes.keys() - {ahead})
        async with kvstore.AsyncClient(cluster.config(ahead).listen.client, timeout=TIMEOUT_S) as db:
            await db.create_keyspace("carts", mode="leaderless", partitions=1)
            await db.keyspace("carts").put("ann", b"first", write="all")
            monkeypatch.setattr(NodeRuntime, "send", delay_switch)
            await db.splits.start("carts", 4)
            await until(lambda: has_switched(cluster.runtimes[ahead]), "the split never switched")
            version = (await cluster.kv(ahead).Get(pb.GetRequest(keyspace="carts", key=b"ann"))).record.version
            put = cluster.kv(behind).Put(pb.PutRequest(keyspace="carts", key=b"ann", value=b"last", context=version))
            await asyncio.sleep(0.2)
            assert not has_switched(cluster.runtimes[behind])
            monkeypatch.undo()
            for arguments in delayed:
                send(*arguments)
            await put
            assert await db.keyspace("carts").get("ann") == b"last"


async def test_a_user_with_a_restricted_ring_follows(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster:
        root = await lock(cluster)
        await root.create_keyspace("carts", mode="leaderless", partitions=1)
        user = await add_user(cluster, *may("rw", "carts", b"mine:"))
        carts = (await user.client()).keyspace("carts")
        version = await carts.put("mine:1", b"first")
        split = asyncio.create_task(root.alter_keyspace("carts", partitions=4))
        while not split.done():
            version = await carts.put("mine:1", b"between", context=version)
        await split
        await carts.put("mine:1", b"last", context=version)
        assert await carts.get("mine:1") == b"last"


def test_an_embedded_database_follows(tmp_path):
    with kvstore.open(tmp_path / "db") as db:
        name = create(db, "multileader")
        run_during_splits(db, name, [python_step(db.keyspace(name))])
