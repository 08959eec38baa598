"""The nemesis undoes its faults, also on nodes that were unreachable at that time."""

import asyncio
from pathlib import Path

from chaos.nemesis.nemesis import FaultInjector, follow_schedule
from chaos.schedules import Schedule, ScheduledFault
from kvstore.core.errors import NotConnected
from kvstore.core.ids import NodeId
from kvstore.faults import ClientWeather, Fault, Heal, NetworkFaults, SlowDisk
from tests.support.chaos.one_node import OneNode

MENDED = SlowDisk(NodeId("n1"), 0, 0)


class Starting(OneNode):
    """Its node receives no faults until a caller waits for it."""

    is_up = False

    async def inject(self, fault: Fault) -> None:
        if not self.is_up:
            raise NotConnected("n1 has not answered for 15 s")
        await super().inject(fault)

    async def wait_ready(self) -> None:
        self.is_up = True


async def test_a_fault_is_undone_on_a_node_that_was_starting(tmp_path: Path) -> None:
    testbed = Starting(tmp_path)
    injector = FaultInjector(testbed)
    assert await injector.inject(MENDED) == [MENDED] and not testbed.injected and injector.refused
    await injector.undo(MENDED)
    assert testbed.injected == [MENDED] and [done.fault for done in injector.injected] == [MENDED]
    assert not injector.refused


async def test_a_scheduled_fault_is_sent_again_to_a_node_that_missed_it(tmp_path: Path) -> None:
    testbed = Starting(tmp_path)
    injector = FaultInjector(testbed)
    heal = Heal()
    following = asyncio.create_task(
        follow_schedule(injector, Schedule((ScheduledFault(0.0, MENDED), ScheduledFault(0.1, heal)), 0.1))
    )
    await asyncio.sleep(0.05)
    testbed.is_up = True
    await following
    assert testbed.injected == [MENDED, heal]


def test_a_run_without_repeats_keeps_the_other_faults_of_clients(tmp_path: Path) -> None:
    storm = ClientWeather(NetworkFaults(loss_per_mille=50, repeat_per_mille=200))
    assert FaultInjector(OneNode(tmp_path)).permitted(storm) == storm
    permitted = FaultInjector(OneNode(tmp_path), repeats_requests=False).permitted(storm)
    assert permitted == ClientWeather(NetworkFaults(loss_per_mille=50))
