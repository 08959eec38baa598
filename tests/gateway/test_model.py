"""The model of tests/support/model, through gRPC and HTTP on a real node."""

import pytest

from tests.support.gateway.api_client import api_of
from tests.support.grid.features import KINDS
from tests.support.model.doors import GrpcDoor, HttpDoor
from tests.support.model.steps import Run
from tests.support.model.worlds import World
from tests.support.seeds import heavy_after
from tests.support.server.real_nodes import running_cluster

STEPS = 25


@pytest.mark.parametrize("seed", heavy_after(1, range(10)))
@pytest.mark.parametrize("interface", ["grpc", "http"])
async def test_results_are_those_of_a_dictionary(tmp_path, interface, seed):
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        for kind in KINDS:
            if kind.mode != "offline":
                world = World(f"{interface} {seed} {kind}", kind)
                await world.create_keyspace(api.db, str(kind))
                door = GrpcDoor(cluster.kv(), str(kind)) if interface == "grpc" else HttpDoor(api, str(kind))
                await Run(f"{interface} {seed} {kind}", world, door).play(STEPS)
