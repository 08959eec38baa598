"""The hand that breaks things also mends them, whoever was busy when it did."""

import asyncio
from pathlib import Path

from chaos.nemesis.nemesis import FaultInjector, follow_schedule
from chaos.schedules import Planned, Schedule
from kvstore.core.errors import NotConnected
from kvstore.core.ids import NodeId
from kvstore.sim.faults import Fault, Heal, SlowDisk
from tests.chaos.runner.one_node import OneNode

MENDED = SlowDisk(NodeId("n1"), 0, 0)


class Starting(OneNode):
    """Its node hears nothing until somebody waits for it."""

    is_up = False

    async def inject(self, fault: Fault) -> None:
        if not self.is_up:
            raise NotConnected("n1 has not answered for 15 s")
        await super().inject(fault)

    async def wait_ready(self) -> None:
        self.is_up = True


async def test_a_node_that_was_starting_does_not_suffer_for_ever(tmp_path: Path) -> None:
    world = Starting(tmp_path)
    hand = FaultInjector(world)
    assert await hand.inject(MENDED) == [MENDED] and not world.injected and hand.refused
    await hand.undo(MENDED)
    assert world.injected == [MENDED] and [done.fault for done in hand.injected] == [MENDED]
    assert not hand.refused


async def test_what_a_schedule_says_is_said_again_to_who_did_not_hear_it(tmp_path: Path) -> None:
    world = Starting(tmp_path)
    hand = FaultInjector(world)
    heal = Heal()
    following = asyncio.create_task(follow_schedule(hand, Schedule((Planned(0.0, MENDED), Planned(0.1, heal)), 0.1)))
    await asyncio.sleep(0.05)
    world.is_up = True
    await following
    assert world.injected == [MENDED, heal]
