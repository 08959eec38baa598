"""Injects faults of the network, the disk and the clocks into a real node that has the setting `testing.faults`.

A test sends the complete set of faults through the gRPC service Testing, and `NodeFaultInjector.set` applies it.

A wrong clock (`_FaultyClock`) has an offset of the wall clock, and a monotonic clock that runs too fast or too slow.
"""

import logging
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from google.protobuf.text_format import MessageToString
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from kvstore.core.errors import ConfigError
from kvstore.core.ids import Millis
from kvstore.faults.units import TRUE_RATE
from kvstore.server.fault_injection.client_faults import ClientFaultInterceptor
from kvstore.server.fault_injection.disk import FailpointEnvironment, Failpoints, FaultyDisk
from kvstore.server.fault_injection.message_faults import FaultyConnections
from kvstore.server.grpc_api.errors import handle_errors
from kvstore.server.process.clock import Clock
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import testing_pb2 as pb
from kvstore.v1 import testing_pb2_grpc

log = logging.getLogger("kvstore.server.testing")

FILE = "faults"
"""Optional file beside the data directory. It has a `Faults` message, which applies from the node's first step on."""


class NodeFaultInjector(Collector):
    """There is one per node. It must be created before the node's first step."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self._environment = runtime.environment
        self.counts: Counter[str] = Counter()
        """Number of injected faults, by kind."""
        rng = Random()
        self.client_interceptor = ClientFaultInterceptor(rng, self.counts)
        self._points = Failpoints()
        self._links = FaultyConnections(runtime.peer_connections, rng, self.counts)
        self._disk = FaultyDisk(runtime.engine, runtime.journal, self._points, rng)
        self._clocks = (0, TRUE_RATE)
        runtime.metrics.registry.register(self)
        log.warning("testing.faults is on: any client that can reach the client port can inject faults into this node")
        file = Path(runtime.config.node.data).with_name(FILE)
        if file.exists():
            self.set(_read(file))

    def open(self, server: grpc.aio.Server) -> None:
        """Add the gRPC service through which tests set faults."""
        testing_pb2_grpc.add_TestingServicer_to_server(_TestingService(self), server)

    def set(self, faults: pb.Faults) -> None:
        """Replace the current faults by these. Raises InvalidRequest; then nothing was changed."""
        links = list(faults.links)
        self._points.set_failpoints(faults.failpoints)
        self._runtime.environment = (
            FailpointEnvironment(self._environment, self._points) if self._points else self._environment
        )
        self._links.set_faults(links)
        for name, peer in self._runtime.node.liveness.peers.items():
            peer.round_trip.distance_ms = faults.distances_ms.get(name, 0)
        self.client_interceptor.set_conditions(faults.clients)
        self._disk.set_fsync_delay(faults.fsync_us_min, faults.fsync_us_max)
        self._disk.fail_next(faults.failing_fsync)
        self._disk.set_full(faults.disk_full)
        self._runtime.node.replicas.set_repair_paused(faults.pauses_repair)
        clocks = (faults.wall_offset_ms, faults.clock_rate or TRUE_RATE)
        if clocks != self._clocks:
            self._clocks = clocks
            self._runtime.set_clock(_FaultyClock(self._runtime.clock, *clocks))
        log.warning("testing: %s", MessageToString(faults, as_one_line=True) or "no faults")

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        """Return the counts for `/metrics`."""
        done = CounterMetricFamily("kvstore_testing_faults", "What was done to messages on purpose.", labels=["kind"])
        for kind, count in sorted(self.counts.items()):
            done.add_metric([kind], count)
        yield done


def _read(file: Path) -> pb.Faults:
    """Read the faults file. Raises ConfigError."""
    try:
        return pb.Faults.FromString(file.read_bytes())
    except (OSError, DecodeError) as error:
        raise ConfigError(f"{file} is not a valid faults file: {error}") from error


class _TestingService(testing_pb2_grpc.TestingServicer):
    """Implements proto/kvstore/v1/testing.proto."""

    def __init__(self, injector: NodeFaultInjector) -> None:
        self._injector = injector

    async def SetFaults(self, request: pb.Faults, context: grpc.aio.ServicerContext[Any, Any]) -> pb.FaultsSet:
        async with handle_errors(context):
            self._injector.set(request)
            return pb.FaultsSet(counts=self._injector.counts)


class _FaultyClock(Clock):
    """Continues from the current monotonic time of `before`, at another rate."""

    def __init__(self, before: Clock, wall_offset_ms: int, rate: int) -> None:
        self._base = before.monotonic()
        self._since = super().monotonic()
        self._wall_offset_ms = wall_offset_ms
        self._rate = rate

    def monotonic(self) -> Millis:
        return Millis(self._base + (super().monotonic() - self._since) * self._rate // TRUE_RATE)

    def wall(self) -> Millis:
        return Millis(max(0, super().wall() + self._wall_offset_ms))

    def seconds_until(self, when: Millis) -> float:
        return super().seconds_until(when) * TRUE_RATE / self._rate
