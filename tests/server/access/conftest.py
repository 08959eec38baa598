import pytest_asyncio

from kvstore.node import config
from tests.support.server.locked_cluster import locked_cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with locked_cluster(
        tmp_path_factory.mktemp("locked"), 2, testing=config.TestingConfig(faults=True)
    ) as cluster:
        yield cluster
