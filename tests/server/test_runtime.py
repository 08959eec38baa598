"""How the runtime shares its event loop between steps and listeners."""

import asyncio
from types import SimpleNamespace

import pytest

from kvstore.server import runtime
from kvstore.server.runtime import FREE_TURNS, NodeRuntime


@pytest.mark.parametrize(
    ("step_s", "turn_s", "free_turns"), [(0.001, 0, 0), (0.05, 0, FREE_TURNS), (0.05, 0.01, 2)], ids=str
)
async def test_only_a_long_step_is_followed_by_free_turns_and_their_time_is_limited(
    monkeypatch, step_s, turn_s, free_turns
):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, steps=0)
    monkeypatch.setattr(runtime, "time", clock)

    def step():
        clock.now += step_s
        clock.steps += 1

    node = NodeRuntime.__new__(NodeRuntime)
    vars(node).update(loop=asyncio.get_running_loop(), _step=step, _free_turns_until=0.0)
    node._step_in_turn()
    node.loop.call_soon(node._step_in_turn)

    turns = 0
    while clock.steps < 2:
        clock.now += turn_s
        await asyncio.sleep(0)
        turns += 1
    assert turns == free_turns + 1
