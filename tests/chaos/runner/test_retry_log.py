"""A second attempt counts as a necessary retry only if the first one was in doubt."""

import asyncio
from contextlib import nullcontext

import pytest

from chaos.mutations.rules import RULES
from chaos.runner.retry_log import RetryLog
from chaos.runner.sim_cluster import SimTestbed
from kvstore.faults import Crash, Pause
from kvstore.sim.cluster import SimSettings, Simulator


async def write_to_paused_node(testbed, then_crash):
    """Return the receipt of a write whose node does not answer, and whether its retry was necessary."""
    await testbed.wait_ready()
    log = RetryLog()
    client = testbed.client(near="n1")
    log.follow(client, testbed.now)
    await client.create_keyspace("carts", mode="leaderless", partitions=1)
    db = client.keyspace("carts")
    for _ in range(30):
        node = (await db.write("other", b"", context=await db.read("other"))).receipt.node
    began = testbed.now()
    await testbed.inject(Pause(node))
    if then_crash:
        asyncio.get_running_loop().call_later(0.05, testbed.cluster.inject, Crash((node,)))
    written = await db.write("k", b"v")
    assert not log.had_to_retry("other", 0) and not log.had_to_retry("k", testbed.now())
    return written.receipt, log.had_to_retry("k", began)


@pytest.mark.parametrize(("then_crash", "is_hedged"), [(False, False), (True, False), (False, True)])
def test_only_a_hedged_write_has_no_reason_for_its_second_attempt(then_crash, is_hedged):
    cluster = Simulator(SimSettings(seed="retries"))
    cluster.start()
    testbed = SimTestbed(cluster)
    with RULES["writes-are-not-hedged"].broken() if is_hedged else nullcontext():
        receipt, was_necessary = testbed.run(write_to_paused_node(testbed, then_crash), 60)
    testbed.close()
    assert receipt.repeated
    assert was_necessary != is_hedged
