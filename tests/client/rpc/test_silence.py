"""A client leaves a node that is silent or cut off, whatever its timeout and whatever lies between. Time is virtual."""

import asyncio
from contextlib import suppress
from itertools import cycle, repeat

import pytest

from kvstore.client.arguments.config import parse_url
from kvstore.errors import KvError, NotConnected, Unavailable
from kvstore.faults import Partition
from kvstore.testing import SimCluster
from kvstore.testing.sim_clients import AsyncSimClient
from kvstore.testing.sim_transport import SimTransport
from tests.support.client.failover import prepare_applications, run_until

PROXY = "proxy:8080"
LIMITS_S = {"direct": 2, "tcp": 5, "grpc": 5}


def behind_proxy(sessions, dialled=None):
    """Return a transport that reaches only a proxy, which takes the node of each connection from `sessions`."""

    class Proxied(SimTransport):
        def __init__(self, *arguments):
            *others, self._address = arguments
            super().__init__(*others, next(sessions) if self._address == PROXY else self._address)

        def open(self, hello, listener):
            if dialled is not None:
                dialled.append(self)
            if self._address == PROXY:
                super().open(hello, listener)
            else:
                self._listener = listener
                self._loop.call_soon(self._fail, NotConnected(f"{self._address}: connection refused"))

    return Proxied


def client_of(cluster, address, transport=SimTransport, home=""):
    name, target = f"client {len(cluster._clients) + 1}", parse_url(f"kv://{address}")
    cluster._clients.append(AsyncSimClient(cluster._cluster, cluster._loop, name, home, target, transport))
    return cluster._clients[-1]


def cluster_in(mode, nodes=3):
    return SimCluster(nodes, seed=1, mode=mode, partitions=1, **({} if mode == "leader" else {"conflicts": "lww"}))


@pytest.mark.each_value_once
@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
@pytest.mark.parametrize("fault", ["frozen", "killed", "cut off"])
@pytest.mark.parametrize("route", LIMITS_S)
def test_no_call_fails_soon_after_the_fault_of_its_node(route, fault, mode):
    with cluster_in(mode) as cluster:
        cluster.run(check_failover(cluster, route, fault, mode))


@pytest.mark.each_value_once
@pytest.mark.detects("nodes-say-that-they-are-cut-off", "calls-leave-a-node-that-is-cut-off")
@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
@pytest.mark.parametrize("route", ["direct", "grpc"])
def test_no_call_fails_soon_after_its_node_is_cut_off_only_from_its_peers(route, mode):
    with cluster_in(mode) as cluster:
        cluster.run(check_failover(cluster, route, "without peers", mode))


@pytest.mark.detects("admin-calls-leave-a-node-that-is-cut-off")
@pytest.mark.parametrize("fault", ["without peers", "unheard", "deaf"])
def test_no_call_fails_soon_after_the_follower_behind_a_proxy_is_cut_off(fault):
    with cluster_in("leader") as cluster:
        cluster.run(check_failover(cluster, "grpc", fault, "leader", is_follower=True))


async def check_failover(cluster, route, fault, mode, *, is_follower=False):
    first = (await cluster.async_client().write("key", b"")).receipt.node
    victim = next(node for node in cluster.nodes if (node != first) == is_follower)
    others = [node for node in cluster.nodes if node != victim]
    home = others[0] if fault in ("frozen", "killed", "cut off") else ""  # no partition affects a client without one

    def new_client():
        if route == "direct":
            return client_of(cluster, cluster._machine(victim).config.listen.client, home=home)
        # A proxy for gRPC also counts other calls in its rotation, so it may choose one node again and again.
        choices = [victim] * (3 if route == "grpc" else 1) + others
        return client_of(cluster, PROXY, behind_proxy(cycle(choices)), home)

    # A multi-leader replica keeps its clients, whose watches must then see each other's writes.
    writer_node = victim if mode == "multileader" and not home else others[0]
    writer = cluster.async_client(near=writer_node, zone=None)
    await writer.route_to(node=writer_node)
    applications = await prepare_applications(new_client, writer)
    await asyncio.sleep(1)

    if fault in ("frozen", "killed"):
        (cluster.pause if fault == "frozen" else cluster.kill)(victim)
    elif fault in ("unheard", "deaf"):
        links = [(victim, other) if fault == "unheard" else (other, victim) for other in others]
        cluster.inject(Partition(fault, tuple(links)))
    else:
        cluster.partition([victim], others)
    limit = cluster.now + LIMITS_S[route]
    await run_until(applications, lambda: cluster.now, lambda: cluster.now > limit + 5.5)

    late = {each: [(at - limit, error) for at, error in each.calls if at >= limit] for each in applications}
    assert not {each: failed[-1] for each in late if (failed := [call for call in late[each] if call[1]])}
    assert all(len(calls) > 10 for calls in late.values()), late


async def failures_between(db, cluster, from_s, until_s, call):
    """Repeat a call, and count those that begin after `from_s` and fail."""
    began, failures = cluster.now, 0
    while (passed_s := cluster.now - began) < until_s:
        try:
            await call(db)
        except KvError:
            failures += passed_s > from_s
        await asyncio.sleep(0.1)
    return failures


def short_read(db):
    return db.get("key", timeout=0.05)


@pytest.mark.detects("silence-outlasts-requests")
@pytest.mark.parametrize("has_session", [True, False])
def test_reads_with_a_short_timeout_leave_a_frozen_replica(has_session):
    async def scenario(cluster):
        victim = (await cluster.async_client().write("key", b"")).receipt.node
        other = next(node for node in cluster.nodes if node != victim)
        db = await client_of(cluster, cluster._machine(other).config.listen.client).connect()
        if has_session:
            assert (await db.read("key")).receipt.node == victim
        cluster.pause(victim)
        assert not await failures_between(db, cluster, 1, 4, short_read)

    with cluster_in("leaderless") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("short-admin-calls-ask-the-session")
def test_admin_calls_with_a_short_timeout_leave_a_frozen_node():
    async def scenario(cluster):
        db = await client_of(cluster, cluster._machine("n1").config.listen.client).connect()
        cluster.pause("n1")
        assert not await failures_between(db, cluster, 2, 4, lambda db: db.list_keyspaces(latest=True, timeout=0.05))

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("watches-ping-their-session", "silent-sessions-get-a-spare")
def test_a_client_that_only_watches_leaves_a_frozen_node_behind_a_proxy():
    async def scenario(cluster):
        writer = cluster.async_client()
        leader = (await writer.write("key", b"")).receipt.node
        follower = next(node for node in cluster.nodes if node != leader)
        async with client_of(cluster, PROXY, behind_proxy(cycle([follower, leader]))).watch() as watch:
            reading = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(1)
            cluster.pause(follower)
            await writer.put("key", b"new")
            assert (await asyncio.wait_for(reading, LIMITS_S["grpc"])).value == b"new"

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("retired-sessions-await-their-answers")
def test_a_write_that_cannot_be_repeated_outlasts_the_replacement_of_its_session():
    async def scenario(cluster):
        dialled = []
        db = client_of(cluster, PROXY, behind_proxy(cycle(cluster.nodes), dialled))
        for _ in range(3):
            await db.counter("visits").add()

        cluster.pause("n1")
        adding = asyncio.create_task(db.counter("visits").add(timeout=30))
        await asyncio.sleep(5)
        await db.counter("other").add(timeout=1)
        assert not adding.done()

        cluster.resume("n1")
        await adding
        await asyncio.sleep(1)
        assert [each._node for each in dialled if each.writable] == ["n2"], "the replaced session is closed"

    with SimCluster(seed=1, mode="multileader", conflicts="crdt:counter", partitions=1) as cluster:
        cluster.run(scenario(cluster))


def test_a_connection_that_the_network_has_dropped_is_replaced_at_the_only_node():
    async def scenario(cluster):
        dialled = []
        db = client_of(cluster, PROXY, behind_proxy(repeat("n1"), dialled))
        await db.put("count", b"1")
        dialled[0]._to_node.close()
        assert await db.increment("count") == 2

    with cluster_in("leader", nodes=1) as cluster:
        cluster.run(scenario(cluster))


def test_a_frozen_node_is_dialled_less_and_less_often_and_a_slow_one_never():
    async def scenario(cluster):
        dialled = []
        db = client_of(cluster, PROXY, behind_proxy(repeat("n1"), dialled), home="n2")
        cluster.set_distance(cluster.zone_of("n1"), cluster.zone_of("n2"), round_trip_ms=600)
        await db.get("key")
        assert await failures_between(db, cluster, 0, 10, short_read)
        assert sum(each._address == PROXY for each in dialled) == 1

        cluster.pause("n1")
        with suppress(KvError):
            await db.get("key", timeout=20)
        assert 3 <= sum(each._address == PROXY for each in dialled) <= 7

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("proven-addresses-are-dialled-first")
@pytest.mark.parametrize("is_idle", [False, True])
def test_the_proxy_is_dialled_again_after_it_has_closed_the_connection(is_idle):
    async def scenario(cluster):
        leader = (await cluster.async_client().write("key", b"")).receipt.node
        follower = next(node for node in cluster.nodes if node != leader)
        for _ in range(5):  # the delays are random
            dialled = []
            db = client_of(cluster, PROXY, behind_proxy(repeat(follower), dialled))
            assert not await failures_between(db, cluster, 0, 1, lambda db: db.get("key"))

            session = dialled[0]
            dialled.clear()
            session._fail(NotConnected("the connection was closed"))
            await (asyncio.sleep(5) if is_idle else db.get("key", timeout=0.5))
            assert PROXY in [each._address for each in dialled[:6]]

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("multileader-calls-stay-at-a-cut-off-replica")
@pytest.mark.parametrize("route", ["direct", "tcp"])
def test_a_client_keeps_reading_its_writes_at_a_multileader_replica_that_is_cut_off(route):
    async def scenario(cluster):
        victim = (await cluster.async_client().write("key", b"")).receipt.node
        others = [node for node in cluster.nodes if node != victim]
        proxied = behind_proxy(cycle([victim, *others]))
        db = cluster.async_client() if route == "direct" else client_of(cluster, PROXY, proxied)
        await db.connect()

        cluster.partition([victim], others)
        for number in range(40):
            assert (await db.write("key", b"%d" % number)).receipt.node == victim
            await asyncio.sleep(0.1)
            assert await db.get("key", timeout=0.05) == b"%d" % number

    with cluster_in("multileader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("answered-admin-calls-dial-no-spare")
def test_a_status_call_does_not_move_a_client_away_from_its_multileader_writes():
    async def scenario(cluster):
        db = client_of(cluster, PROXY, behind_proxy(cycle(cluster.nodes)))
        await db.put("key", b"old")
        cluster.partition(["n1"], ["n2", "n3"])
        await asyncio.sleep(2)

        await db.put("key", b"new")
        await db.status()
        await db.list_keyspaces()
        await asyncio.sleep(2)
        assert await db.get("key") == b"new"

    with cluster_in("multileader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("abandoned-changes-are-not-repeated")
@pytest.mark.parametrize("victim", ["n1", "n2", "n3"])
def test_a_change_that_has_left_an_unheard_node_is_not_executed_again_after_the_cut(victim):
    async def scenario(cluster):
        db = await client_of(cluster, cluster._machine(victim).config.listen.client).connect()
        await asyncio.sleep(1)
        cluster.inject(Partition("unheard", tuple((victim, other) for other in cluster.nodes if other != victim)))
        await db.create_keyspace("carts", partitions=1, if_absent=True, timeout=30)
        await db.drop_keyspace("carts")

        cluster.heal()
        await asyncio.sleep(6)
        assert [each.name for each in await db.list_keyspaces(latest=True)] == ["default"]

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.parametrize("fault", ["unheard", "deaf"])
@pytest.mark.parametrize("victim", ["n1", "n2", "n3"])
def test_a_change_does_not_wait_until_its_deadline_for_a_link_that_works_one_way(victim, fault):
    async def scenario(cluster):
        db = await client_of(cluster, cluster._machine(victim).config.listen.client).connect()
        await asyncio.sleep(1)
        others = [node for node in cluster.nodes if node != victim]
        links = [(victim, other) if fault == "unheard" else (other, victim) for other in others]
        cluster.inject(Partition(fault, tuple(links)))
        assert (await db.alter_keyspace("default", history_versions=5, timeout=15)).history_versions == 5

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("only-nodes-that-answer-replace-a-cut-off-one")
def test_a_client_on_the_side_of_a_node_that_is_cut_off_is_still_served_there():
    async def scenario(cluster):
        db = cluster.async_client(near="n1")
        await db.create_keyspace("local", mode="leaderless", conflicts="lww", read_quorum=1, write_quorum=1)
        local = db.keyspace("local")
        await db.put("key", b"value")
        await asyncio.sleep(1)

        cluster.partition(["n1"], ["n2", "n3"])
        for _ in range(30):
            await local.put("key", b"new", timeout=0.05)
            assert await db.get("key", consistency="follower", timeout=0.05) == b"value"
            await asyncio.sleep(0.1)

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("spares-at-cut-off-nodes-are-closed")
def test_a_proxy_is_dialled_less_and_less_often_while_all_nodes_are_cut_off():
    async def scenario(cluster):
        dialled = []
        db = await client_of(cluster, PROXY, behind_proxy(cycle(cluster.nodes), dialled)).connect()
        cluster.partition(["n1"], ["n2"], ["n3"])
        assert await failures_between(db, cluster, 0, 20, short_read)
        assert 3 <= sum(each._address == PROXY for each in dialled) <= 9

        cluster.heal()
        assert not await failures_between(db, cluster, 3, 5, short_read)

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))


def test_each_node_behind_a_balancer_can_be_compacted():
    async def scenario(cluster):
        dialled = []
        db = client_of(cluster, PROXY, behind_proxy(cycle(["n1", "n2", "n2", "n1", "n3"]), dialled))
        for node in cluster.nodes:
            assert (await db.cluster.compact(node)).node == node

        cluster.kill("n3")
        with pytest.raises(Unavailable, match="nothing was changed: n3 is down"):
            await db.cluster.compact("n3")
        assert [each for each in dialled if each.writable] == dialled[:1], "only the first session stays"

    with cluster_in("leader") as cluster:
        cluster.run(scenario(cluster))
