"""Background load like YCSB's, beside the checked workload. It measures the speed of the store during faults.

The load is open: requests begin at their scheduled times, whether earlier ones are answered or not, and latency counts
from the scheduled time. So an outage delays all requests of its duration, not just one.
"""

import asyncio
from dataclasses import dataclass
from typing import Final, cast

from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, WorkloadConfig
from kvstore.client.arguments.options import ReplicationMode

KEYS: Final = 1_000
"""Keys are drawn with a Zipf distribution: the nth key is used 1/n as often as the first."""
VALUE: Final = b"x" * 100
OPEN_MAX: Final = 2_000
"""Maximum number of open requests. Further ones are dropped, since the store could never catch up."""
MIXES: Final = {"a": 0.5, "b": 0.05, "c": 0.0, "f": 0.5}
"""Share of writes by mix; in `f` each is a read followed by a write."""


@dataclass(frozen=True, slots=True)
class BackgroundLoad:
    """A load of `rate` requests a second."""

    rate: float
    mix: str = "b"

    async def begin(self, me: RecordingClient, config: WorkloadConfig) -> None:
        """Create the keyspace of the load. Of two concurrent writes of a key the last one wins."""
        conflicts = "" if config.mode == LEADER else "lww"
        await me.client.create_keyspace(
            me.keyspace,
            mode=cast(ReplicationMode, config.mode),
            replicas=config.replicas,
            conflicts=conflicts,
            if_absent=True,
        )

    async def run(self, me: RecordingClient) -> None:
        """Send requests until cancelled. Open requests are cancelled, too."""
        due = me.calls.now()
        async with asyncio.TaskGroup() as tasks:
            open_: set[asyncio.Task[None]] = set()
            while True:
                due += me.rng.expovariate(self.rate)
                await asyncio.sleep(max(0.0, due - me.calls.now()))
                if len(open_) < OPEN_MAX:
                    task = tasks.create_task(self._send_request(me, due))
                    open_.add(task)
                    task.add_done_callback(open_.discard)

    async def _send_request(self, me: RecordingClient, due: float) -> None:
        key = f"load:{int(KEYS ** me.rng.random())}"
        if me.rng.random() >= MIXES[self.mix]:
            await me.call("get", key, None, _get(me, key), due)
        elif self.mix == "f":
            await me.call("rmw", key, None, _rewrite(me, key), due)
        else:
            await me.call("put", key, None, _put(me, key), due)


async def _get(me: RecordingClient, key: str) -> CallResult:
    return CallResult(None, (await me.db.read(key)).receipt)


async def _put(me: RecordingClient, key: str) -> CallResult:
    return CallResult(None, (await me.db.write(key, VALUE)).receipt)


async def _rewrite(me: RecordingClient, key: str) -> CallResult:
    await me.db.update(key, lambda value: VALUE)
    return CallResult()
