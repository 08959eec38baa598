"""Idle cores, from files that look like those of Linux."""

import os
from types import SimpleNamespace

import pytest

from kvstore.server.process import cpu_load
from kvstore.server.process.cpu_load import CpuMeter

CONTAINERS = {
    "none": (lambda used_s: {}, 2.5),
    "version 2 without a limit": (lambda used_s: {"cpu.max": "max 100000"}, 2.5),
    "version 2": (lambda used_s: {"cpu.max": "200000 100000", "cpu.stat": f"usage_usec {used_s}000000\nx 0"}, 0.5),
    "version 1": (
        lambda used_s: {
            "cpu/cpu.cfs_quota_us": "200000",
            "cpu/cpu.cfs_period_us": "100000",
            "cpuacct/cpuacct.usage": f"{used_s}000000000",
        },
        0.5,
    ),
}


@pytest.mark.parametrize("container", CONTAINERS)
def test_cores_are_idle_if_the_process_may_use_them(tmp_path, monkeypatch, container):
    files, idle_cores = CONTAINERS[container]
    monkeypatch.setattr(cpu_load, "STAT", tmp_path / "stat")
    monkeypatch.setattr(cpu_load, "CGROUP", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 3})
    meter, ticks = CpuMeter(), os.sysconf("SC_CLK_TCK")

    def measure(tens):
        monkeypatch.setattr(
            cpu_load, "time", SimpleNamespace(monotonic=lambda: 10 * tens, process_time=lambda: 9 * tens)
        )
        lines = [
            f"cpu{n} 1 1 1 {idle * tens * ticks} 0 0 0" for n, idle in (("", 35), (0, 10), (1, 5), (2, 10), (3, 10))
        ]
        for name, text in {"stat": "\n".join(lines), **files(15 * tens)}.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
        return meter.measure()

    assert measure(1) is None
    assert measure(2) == cpu_load.CpuMeasured(10_000, 0.9, idle_cores)
    (tmp_path / "stat").unlink()
    assert meter.measure() is None


def test_this_machine_can_be_measured():
    meter = CpuMeter()
    meter.measure()
    measured = meter.measure()
    assert measured is not None and measured.idle_cores >= 0
