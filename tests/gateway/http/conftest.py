"""One cluster for the tests of a module, with a keyspace of each kind."""

import pytest_asyncio

from kvstore.node.config import HttpConfig
from tests.support.gateway.api_client import ALLOWED_ORIGIN, api_of
from tests.support.server.real_nodes import running_cluster

KEYSPACES = {
    "leaderless": {"mode": "leaderless"},
    "multileader": {"mode": "multileader"},
    "second": {"history_versions": 10},
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    http = HttpConfig(cors_origins=(f"{ALLOWED_ORIGIN}:443",), hosts=("kv.example.org.",))  # clients omit both suffixes
    async with running_cluster(tmp_path_factory.mktemp("http"), 1, http=http) as cluster, api_of(cluster) as api:
        for name, settings in KEYSPACES.items():
            assert (await api.put(name, json={"partitions": 2, **settings})).status == 201
        yield api
