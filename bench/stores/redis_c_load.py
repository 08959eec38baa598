"""Load generator for the Redis port of kvstore that runs `valkey-benchmark`, 9.1 or newer.

It is written in C, so it leaves more of the machine to the nodes. It ends at an error reply, but does not check values.
"""

import asyncio
import os
import re
import time
from dataclasses import replace
from typing import Final

from bench.harness.workload import VALUE_BYTES, LoadFailed, LoadPlan, LoadResult, MeasuredWindow
from bench.stores import valkey_load
from bench.stores.kvstore_load import main

PROGRAM: Final = "valkey-benchmark"
_PERCENTILE: Final = re.compile(r"([\d.]+)% <= ([\d.]+) milliseconds \(cumulative count (\d+)\)")


async def _benchmark(plan: LoadPlan, seconds: float) -> list[tuple[float, int, int]]:
    """Run it for whole seconds. Return its percentiles: the share, the microseconds and the calls up to there."""
    host, _, port = plan.endpoints[0].rpartition(":")
    options = {
        "-h": host,
        "-p": port,
        "-t": "set" if plan.op == "put" else "get",
        "-c": max(1, plan.outstanding // plan.pipeline),
        "-P": min(plan.pipeline, plan.outstanding),
        "-r": plan.key_count,
        "-d": VALUE_BYTES,
        "--duration": max(1, round(seconds)),
    }
    words = [str(word) for option in options.items() for word in option]
    pipe, joined = asyncio.subprocess.PIPE, asyncio.subprocess.STDOUT
    process = await asyncio.create_subprocess_exec(PROGRAM, *words, stdout=pipe, stderr=joined)
    output = (await process.communicate())[0].decode(errors="replace")
    found = _PERCENTILE.findall(output)
    if process.returncode or not found:
        raise LoadFailed(f"{PROGRAM} failed; version 9.1 or newer is needed: {output[:300]}")
    return sorted((float(percent) / 100, round(float(ms) * 1000), int(calls)) for percent, ms, calls in found)


def _children_cpu_s() -> float:
    return os.times().children_user + os.times().children_system


async def run(plan: LoadPlan) -> LoadResult | None:
    """Run the whole load. Return None if there is nothing to measure. Raises OSError or LoadFailed."""
    await valkey_load.run(replace(plan, seconds=0), needs_wait=False)
    if plan.seconds <= 0:
        return None
    await _benchmark(plan, plan.warmup_s)
    window, cpu_before = MeasuredWindow(replace(plan, warmup_s=0, seconds=0)), _children_cpu_s()
    window.begin(0)
    window.advance(time.perf_counter_ns())
    percentiles = await _benchmark(plan, plan.seconds)
    window.advance(time.perf_counter_ns())
    result, calls, cpu_s = window.result(), percentiles[-1][2], _children_cpu_s() - cpu_before
    p50, p99, p999 = (next(us for share, us, _ in percentiles if share >= each) for each in (0.5, 0.99, 0.999))
    others = max(0.0, result.other_cpu_share - cpu_s / result.seconds / (os.cpu_count() or 1))
    result = replace(result, ops=calls, calls=calls, p50_us=p50, p99_us=p99, p999_us=p999)
    return replace(result, cpu_seconds=cpu_s, other_cpu_share=others)


if __name__ == "__main__":
    raise SystemExit(main("kvstore", run))
