"""The queue of the HTTP and Redis ports refuses a flood and nothing else. The node is a model in virtual time."""

import asyncio
from collections import deque
from functools import partial

import pytest

from kvstore.server import call_queue
from kvstore.server.call_queue import CallQueue

TURN_S = 0.01
CALLS_PER_TURN = 4


class Node:
    """Ends `CALLS_PER_TURN` calls in each turn of the event loop."""

    def __init__(self, refuses_on_arrival):
        self.queue = CallQueue(16)
        self.refuses_on_arrival = refuses_on_arrival
        self.now = 0
        self.running = deque()
        self.served, self.refused = [], []
        """The host and the duration of each call."""

    def call(self, count, host="busy"):
        for _ in range(count):
            resume = partial(self._resume, host, self.now)
            if self.refuses_on_arrival and self.queue.turns_away(host):
                self.refused.append((host, 0))
            elif self.queue.try_begin():
                resume(True)
            else:
                self.queue.add(host, resume)

    def _resume(self, host, since, may_run):
        if may_run:
            self.running.append((host, since))
        else:
            self._end(self.refused, host, since)

    def _end(self, outcomes, host, since):
        outcomes.append((host, self.now - since))
        self.queue.end()

    async def run(self, seconds, load):
        """Offer this multiple of the capacity."""
        for _ in range(round(seconds / TURN_S)):
            self.call(round(load * CALLS_PER_TURN))
            await asyncio.sleep(0)
            self.now += TURN_S
            for _ in range(min(CALLS_PER_TURN, len(self.running))):
                self._end(self.served, *self.running.popleft())


@pytest.fixture(params=[False, True], ids=["redis", "http"])
async def node(request, monkeypatch):
    node = Node(refuses_on_arrival=request.param)
    monkeypatch.setattr(call_queue, "monotonic", lambda: node.now)
    return node


@pytest.mark.parametrize("load", [1.25, 2, 10])
@pytest.mark.detects("flooded-ports-refuse")
async def test_a_flood_is_refused_quickly_while_the_node_and_other_hosts_keep_working(node, load):
    await node.run(max(3, 1.5 / (load - 1)), load)
    node.served, node.refused = [], []
    for _ in range(20):
        node.call(1, "quiet")
        await node.run(0.1, load)

    assert len(node.served) == 200 * CALLS_PER_TURN
    assert max(seconds for _, seconds in node.served + node.refused) < 0.4
    assert {host for host, _ in node.refused} == {"busy"}
    if load != 2:
        assert node.queue.is_swamped() == (load > 2 and not node.refuses_on_arrival)


async def test_a_burst_is_served_also_after_a_flood(node):
    await node.run(2, load=3)
    await node.run(2, load=0)
    node.served, node.refused = [], []

    node.call(2_000)
    await node.run(5.1, load=0)
    assert (len(node.served), node.refused) == (2_000, [])


@pytest.mark.parametrize("pause_s", [0.3, 0.9, 3])
async def test_the_calls_that_arrive_during_pauses_are_served(node, pause_s):
    for _ in range(5):
        node.call(50)
        node.now += pause_s
        node.call(round(300 * pause_s))
        await node.run(1 + 3 * pause_s, load=0.75)
    assert node.served and not node.refused


async def test_any_number_of_callers_that_wait_for_their_answers_is_served(node):
    node.call(1_000)
    await node.run(10, load=1)
    assert node.served[-1][1] > 2 and not node.refused


async def test_a_pool_of_callers_that_grows_gradually_is_served(node):
    await node.run(3, load=1.25)
    await node.run(5, load=1)
    assert node.served[-1][1] > 0.6 and not node.refused


async def test_without_a_minimum_for_each_turn_calls_wait_for_the_end_of_others():
    queue = CallQueue(2, calls_per_turn_min=0)
    calls = [asyncio.create_task(queue.begin("host")) for _ in range(4)]
    for begun in (2, 3, 4):
        for _ in range(10):
            await asyncio.sleep(0)
        assert sum(call.done() for call in calls) == begun
        queue.end()


async def test_calls_that_never_end_hold_up_no_others():
    queue = CallQueue(2)
    assert all(await asyncio.gather(*(queue.begin("host") for _ in range(100))))
