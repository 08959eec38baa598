"""The simulated cluster on which programs run, with its clients and faults."""

import asyncio
from contextlib import contextmanager

import kvstore
from kvstore.testing import SimCluster
from kvstore.testing.sim_transport import SimTransport
from tests.support.programs.calls import HOUR_S
from tests.support.programs.grammar import SOON, Event

SETTINGS = {"raft": {"heartbeat_ms": 240}}
"""Heartbeats would take most of the CPU time."""
PARTITIONS = {"leader": 4, "leaderless": 2, "multileader": 1}
ROUND_TRIP_MS = 160
SETTLE_S = 0.3
"""By then a heartbeat has told the followers of a commit, and a cancelled call has taken effect, if at all."""
DISTANT_SETTLE_S = 2
"""It includes the sweep of the intents that leaderless rivals leave, with which a later transaction would conflict."""
LOCKS_END_S = 16
"""The transaction of a client that has vanished must be over by then."""


@kvstore.merge_function("bits", form="json", samples=[1, 2, 6])
def _bits(one, other):
    return one | other


@contextmanager
def open_testbed(world):
    mode, conflicts, default_hours = world.kind
    keyspace = {"mode": mode, "partitions": PARTITIONS[mode], "ttl": default_hours and default_hours * HOUR_S}
    if conflicts:
        keyspace["conflicts"] = "merge:bits@1" if conflicts == "merge" else conflicts
    if world.kind.has_intents:
        keyspace["transactions"] = True

    functions = [_bits] if conflicts == "merge" else []
    with SimCluster(world.nodes, seed=world.seed, settings=SETTINGS, merge_functions=functions, **keyspace) as cluster:
        yield _Testbed(world, cluster)


class _Testbed:
    def __init__(self, world, cluster):
        self.world = world
        self.cluster = cluster
        self.observer = cluster.async_client(near=1)
        self.has_fault = False
        self._last = world.nodes
        self._clients = {}
        self._locks_end = 0

        if world.is_distant:
            for near in (1, 2):
                cluster.set_distance(cluster.zone_of(near), cluster.zone_of(self._last), round_trip_ms=ROUND_TRIP_MS)

    def clients(self, style):
        if style not in self._clients:
            create = self.cluster.async_client if style == "tasks" else self.cluster.client
            near = None if self.world.has_direct_route else self._last
            zone = self.cluster.zone_of(self._last)
            self._clients[style] = {"first": create(near=1), "second": create(near=near, zone=zone)}
        return self._clients[style]

    def doomed_client(self, ms):
        """Return a client of which no node hears anything after this time, not even a rollback."""
        cluster = self.cluster
        vanishes = cluster.now + (ms - 0.01) / 1000  # just before its caller is cancelled
        self._locks_end = vanishes + LOCKS_END_S

        class Vanishing(SimTransport):
            def send(self, request):
                if cluster.now < vanishes:
                    super().send(request)

        return cluster.async_client(near=1, transport=Vanishing)

    def gather(self, coroutines):
        """Run them together, so that their calls share requests."""

        async def run_all():
            await asyncio.gather(*coroutines)

        self.cluster.run(run_all())

    def settle(self):
        usual_s = DISTANT_SETTLE_S if self.world.is_distant else SETTLE_S
        self.cluster.sleep(max(usual_s, self._locks_end - self.cluster.now))

    def cause(self, event):
        cluster = self.cluster
        serves_alone = self.world.kind.mode == "multileader"
        match event:
            case Event.TIME_PASSES:
                assert cluster.now < SOON * HOUR_S, "the programs took so long that values may have expired early"
                cluster.sleep(SOON * HOUR_S + 1)
            case Event.REPLICA_LEAVES:
                self.has_fault = True
                cluster.pause_repair()
                (cluster.partition if serves_alone else cluster.stop)(self._last)
            case Event.STALE_REPLICA_SERVES if not serves_alone:
                cluster.start(self._last)
                cluster.sleep(3)  # its clients connect again
            case Event.REPLICA_CATCHES_UP:
                self.has_fault = False
                cluster.mend()
                cluster.settle()
