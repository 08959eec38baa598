"""Clients leave a real node that is frozen, killed or cut off, directly and through the proxies of the manual.

`tests/client/rpc/test_silence.py` checks how soon they do, in virtual time.
"""

import asyncio
import os
import re
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from pathlib import Path

import pytest

from chaos.mixed_versions.processes import mixed_cluster
from chaos.mixed_versions.revisions import LAST_RELEASE, has_revision
from kvstore import AsyncClient
from kvstore.client.api.client import create_transport
from kvstore.errors import KvError
from kvstore.local.topology import Topology
from kvstore.testing import LocalCluster
from tests.support.client.direct_calls import until_direct
from tests.support.client.failover import prepare_applications, run_until
from tests.support.client.listeners import swallowing
from tests.support.haproxy import haproxy, needs_haproxy
from tests.support.nginx import documented_configuration, needs_nginx, nginx

pytestmark = pytest.mark.cluster
PAGE = Path(__file__).parents[2] / "docs/operate/proxies.md"
PROXIES = {"tcp": (haproxy, "haproxy"), "grpc": (nginx, "nginx")}
PATIENCE_S = 45


def addresses_of(cluster):
    return dict(zip(cluster.nodes, cluster.url.removeprefix("kv://").split(","), strict=True))


def configuration_for(language, addresses):
    """Return the configuration of the manual, with a `server` line for each address."""

    def lines(server):
        return "".join(
            server[0].replace("127.0.0.1:7401", address).replace("n1", f"n{number}")
            for number, address in enumerate(addresses)
        )

    return re.sub(r" *server .*127\.0\.0\.1:7401.*\n", lines, documented_configuration(PAGE, language))


def node_of(db):
    return next(each.node for each in db._runtime.pool.connections if each.node)


@pytest.mark.heavy
@pytest.mark.timeout(300)
@pytest.mark.parametrize("fault", ["frozen", "killed", "cut off", "without peers"])
@pytest.mark.parametrize(
    "route", ["direct", pytest.param("tcp", marks=needs_haproxy), pytest.param("grpc", marks=needs_nginx)]
)
def test_all_kinds_of_calls_succeed_again_while_their_node_is_away(tmp_path, route, fault):
    async def scenario(cluster, stack):
        addresses = addresses_of(cluster)
        victim = (await cluster.async_client(timeout=60).write("key", b"")).receipt.node
        relay, is_cut = await stack.enter_async_context(swallowing(addresses[victim]))
        reached = addresses | ({victim: relay} if fault == "cut off" else {})

        if route == "direct":
            seed, ways = addresses[victim], {addresses[node]: reached[node] for node in addresses}
        else:
            proxy, language = PROXIES[route]
            configuration = configuration_for(language, reached.values())
            seed = stack.enter_context(proxy(tmp_path, "127.0.0.1:7401", configuration))
            ways = {seed: seed}
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        firewall = f"127.0.0.1:{closed.getsockname()[1]}"

        async def new_client():
            """Return a client whose first session is at the victim."""
            while True:
                db = AsyncClient(f"kv://{seed}", link=lambda address: create_transport(ways.get(address, firewall)))
                stack.push_async_callback(db.close)
                if node_of(await db.connect(timeout=60)) == victim:
                    return db
                await db.close()

        clients = [await new_client() for _ in range(8)]
        other = next(node for node in addresses if node != victim)
        writer = cluster.async_client()
        await writer.route_to(node=other)
        applications = await prepare_applications(clients.pop, writer)

        if fault == "cut off":
            is_cut.set()
        if fault in ("cut off", "without peers"):
            await asyncio.to_thread(cluster.partition, [victim])
        else:
            await asyncio.to_thread(cluster.pause if fault == "frozen" else cluster.kill, victim)

        def still_failing():
            """A busy machine may miss a short timeout at any time, so only a few successes in a row are required."""
            outcomes = {each: "".join("x" if error else "." for _, error in each.calls) for each in applications}
            return {each: each.calls[-1:] for each in applications if "..." not in outcomes[each]}

        give_up_at = time.monotonic() + PATIENCE_S
        await run_until(applications, time.monotonic, lambda: not still_failing() or time.monotonic() > give_up_at)
        assert not still_failing()

    async def main(cluster):
        async with AsyncExitStack() as stack:
            await scenario(cluster, stack)

    with LocalCluster(3, partitions=1) as cluster:
        cluster.run(main(cluster), patience=240)


@pytest.mark.heavy
@pytest.mark.parametrize("route", [pytest.param("tcp", marks=needs_haproxy), pytest.param("grpc", marks=needs_nginx)])
def test_a_client_behind_a_proxy_uses_and_leaves_a_node_of_the_last_release(tmp_path, route):
    if not has_revision(LAST_RELEASE):
        pytest.skip("git does not have the last release")

    with mixed_cluster(LAST_RELEASE, Topology.plain(3, "mixed")) as cluster, ExitStack() as stack:
        (old,) = [node for node in cluster.nodes if not cluster.is_upgraded(node)]
        proxy, language = PROXIES[route]
        configuration = configuration_for(language, addresses_of(cluster).values())
        seed = stack.enter_context(proxy(tmp_path, "127.0.0.1:7401", configuration))
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        firewall = f"127.0.0.1:{closed.getsockname()[1]}"

        def link(address):
            return create_transport(seed if address == seed else firewall)

        async def scenario():
            async with AsyncExitStack() as clients:
                while True:
                    db = await clients.enter_async_context(AsyncClient(f"kv://{seed}", link=link, timeout=60))
                    if node_of(await db.connect()) == old:
                        break

                await db.create_keyspace("carts", partitions=1, if_absent=True)
                await db.drop_keyspace("carts")
                for node in cluster.nodes:
                    assert (await db.cluster.compact(node)).node == node

                assert await db.increment("count") == 1
                cluster.pause(old)
                assert await db.increment("count") == 2
                assert await db.list_keyspaces(latest=True)
                cluster.resume(old)

        asyncio.run(scenario())


def test_direct_calls_with_a_short_timeout_leave_a_frozen_replica():
    with LocalCluster(3, mode="leaderless", conflicts="lww", partitions=1) as cluster:
        db = cluster.client(timeout=60)
        db.put("key", b"value")
        until_direct(lambda: db.get("key"))
        victim = db.read("key").receipt.node
        cluster.pause(victim)

        # Calls are counted, not seconds: these take less than the 5 s after which HTTP/2 could end the session.
        pool = db._inner._runtime.pool
        for _ in range(30):
            if pool.is_responsive(victim):
                with suppress(KvError):
                    db.get("key", timeout=0.06)
        assert not pool.is_responsive(victim)
        assert db.get("key") == b"value"


@pytest.mark.parametrize("transport", ["auto", pytest.param("grpc", marks=pytest.mark.heavy)])
def test_a_large_write_that_cannot_be_repeated_outlasts_a_stall_of_its_node(transport):
    """The write fills the receive window of the node, which the kernel must not take for a dead connection."""
    with LocalCluster(1, mode="multileader", partitions=1) as cluster, ThreadPoolExecutor(1) as threads:
        db = cluster.client(timeout=60, transport=transport)
        until_direct(lambda: db.get("key"))
        value, is_paused = os.urandom(900_000), threading.Event()

        def commit():
            with db.transaction(level="causal") as tx:
                tx.get("key")
                tx.put("key", value)
                cluster.pause("n1")
                is_paused.set()

        committing = threads.submit(commit)
        assert is_paused.wait(60)
        time.sleep(4.5)
        cluster.resume("n1")
        committing.result()
        assert db.get("key") == value
