import pytest_asyncio

from tests.server.access.locked_cluster import locked_cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with locked_cluster(tmp_path_factory.mktemp("locked"), 2) as cluster:
        yield cluster
