import pytest

from tests.support.gateway.redis_nodes import RedisNodes


@pytest.fixture(scope="module")
def shared_nodes(tmp_path_factory):
    with RedisNodes(tmp_path_factory.mktemp("redis"), 3) as nodes:
        yield nodes


@pytest.fixture
def nodes(shared_nodes):
    """Three nodes that the tests of a module share, with an empty database 0."""
    assert shared_nodes.connect()("FLUSHDB") == b"OK"
    yield shared_nodes
    shared_nodes.disconnect()


@pytest.fixture
def redis(nodes):
    """A connection to n1: `redis("SET a 1") == b"OK"`."""
    return nodes.connect()
