"""The injected faults of a cluster, and the part of each node."""

from pathlib import Path

import pytest

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import NodeId
from kvstore.faults import (
    ClientWeather,
    ClockDrift,
    ClockJump,
    CrashAt,
    FailingDisk,
    FullDisk,
    Mend,
    NetworkFaults,
    Partition,
    SlowDisk,
    StallAt,
    Weather,
    isolated,
)
from kvstore.local import injected_faults
from kvstore.local.injected_faults import InjectedFaults
from kvstore.v1 import testing_pb2 as pb

N1, N2, N3 = NODES = [NodeId(f"n{number}") for number in (1, 2, 3)]


@pytest.fixture
def now() -> InjectedFaults:
    return InjectedFaults.none(NODES)


def test_healthy_links_ports_and_disks_have_no_faults(now: InjectedFaults) -> None:
    for fault in (Weather(NetworkFaults()), ClientWeather(NetworkFaults()), SlowDisk(N1, 200, 3_000)):
        now.change(fault)
    assert [now.message_for(node) for node in NODES] == [pb.Faults()] * 3


def test_sender_and_receiver_both_block_a_cut_link(now: InjectedFaults) -> None:
    now.change(Partition("one way", ((N1, N2),)))
    assert now.message_for(N1) == pb.Faults(links=[pb.LinkFaults(peer=N2, is_cut=True)])
    assert now.message_for(N2) == pb.Faults(links=[pb.LinkFaults(peer=N1, is_deaf=True)])
    assert now.message_for(N3) == pb.Faults()


def test_a_link_works_when_its_last_partition_is_healed(now: InjectedFaults) -> None:
    some, others = isolated(N1, NODES, holds=True), Partition("one way", ((N1, N2),))
    now.change(some)
    assert now.message_for(N1).links[0] == pb.LinkFaults(peer=N2, is_cut=True, holds=True)
    now.change(others)
    assert now.message_for(N1).links[0] == pb.LinkFaults(peer=N2, is_cut=True), "one that loses frames is enough"
    now.change(Mend(some))
    now.change(Mend(some))
    assert now.message_for(N1) == pb.Faults(links=[pb.LinkFaults(peer=N2, is_cut=True)])
    now.change(Mend(others))
    assert now.message_for(N1) == pb.Faults()


def test_network_faults_apply_to_all_links_or_to_one(now: InjectedFaults) -> None:
    now.change(Weather(NetworkFaults(loss_per_mille=5)))
    now.change(Weather(NetworkFaults(delay_us_max=9_000, in_order=False), ((N1, N2),)))
    special, usual = (link.weather for link in now.message_for(N1).links)
    assert special == pb.Weather(delay_us_min=100, delay_us_max=9_000, overtakes=True)
    assert usual == pb.Weather(loss_per_mille=5)
    now.change(Weather(NetworkFaults()))
    assert now.message_for(N1) == pb.Faults()


def test_clock_jumps_add_up(now: InjectedFaults) -> None:
    for fault in (ClockJump(N1, 500), ClockJump(N1, -200), ClockDrift(N1, 1_100_000)):
        now.change(fault)
    assert now.message_for(N1) == pb.Faults(wall_offset_ms=300, clock_rate=1_100_000)


def test_only_one_time_faults_end_with_the_process(now: InjectedFaults, tmp_path: Path) -> None:
    for fault in (FullDisk(N1), FailingDisk(N1), CrashAt(N1, "before-send"), StallAt(N1, "after-reply", 5, visits=3)):
        now.change(fault)
    crash, stall = now.message_for(N1).failpoints
    assert (crash.point, crash.visits, crash.stall_ms) == ("before-send", 1, 0)
    assert (stall.point, stall.visits, stall.stall_ms) == ("after-reply", 3, 5)
    assert len({now.message_for(N1).failing_fsync, crash.number, stall.number, 0}) == 4
    for node in NODES:
        (tmp_path / node).mkdir()
    injected_faults.save(tmp_path / "faults.json", now)
    again = injected_faults.load(tmp_path / "faults.json", ())
    assert again == now and pb.Faults.FromString((tmp_path / N1 / "faults").read_bytes()) == now.message_for(N1)
    again.on_process_start(N1)
    assert again.message_for(N1) == pb.Faults(disk_full=True)
    again.on_disk_removed(N1)
    assert again.message_for(N1) == pb.Faults()
    again.change(CrashAt(N1, "before-send"))
    assert again.message_for(N1).failpoints[0].number > stall.number, "the new one would be taken for an old one"


def test_healing_removes_all_faults(now: InjectedFaults) -> None:
    for fault in (ClientWeather(NetworkFaults(loss_per_mille=9), (N2,)), isolated(N1, NODES), FullDisk(N3)):
        now.change(fault)
    assert all(now.message_for(node).ByteSize() for node in NODES)
    now.heal()
    assert not any(now.message_for(node).ByteSize() for node in NODES)


def test_sides_are_disjoint_parts_of_the_network(now: InjectedFaults) -> None:
    now.set_partition([{N1}, {N2, N3}])
    assert [link.peer for link in now.message_for(N1).links] == [N2, N3] and [
        link.peer for link in now.message_for(N2).links
    ] == [N1]
    now.set_partition([])
    assert now.message_for(N1) == pb.Faults()
    with pytest.raises(InvalidRequest, match="two sides"):
        now.set_partition([{N1}, {N1, N2}])
