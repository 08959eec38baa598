"""An actor that no replica can have is refused in a context. A key that has one all the same can be deleted."""

import pytest
from msgspec.structs import replace

from kvstore.clocks.encoding import encode_context
from kvstore.core.errors import InvalidRequest
from kvstore.crdt.state import EMPTY_STATE, applied, encode
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.testing import SimCluster

TOO_LARGE = [2**63, 2**63 + 1, 2**64 - 1]


@pytest.fixture
def space():
    with SimCluster(3, seed=1, partitions=1) as cluster:
        db = cluster.client()
        db.create_keyspace("tested", mode="leaderless", conflicts="crdt", partitions=1)
        yield db.keyspace("tested")


@pytest.mark.parametrize("actor", TOO_LARGE)
def test_a_context_with_an_impossible_actor_is_refused(space, actor):
    space.counter("key").add(1)
    forged = replace(space.read("key").version, context=encode_context({actor: 1}))
    with pytest.raises(InvalidRequest, match="read the key again"):
        space.delete("key", context=forged)

    space.delete("key")
    assert space.get("key") is None


@pytest.mark.parametrize("actor", TOO_LARGE)
def test_an_exported_value_with_an_impossible_actor_stays_usable(space, actor):
    exported = applied(EMPTY_STATE, Update(Type.SET, Verb.ADD, ("x", "y")), (actor, 1), 0)
    space.put("key", encode(exported))

    space.set("key").remove("x")
    assert space.get("key") == b'["y"]'
    space.delete("key")
    assert space.get("key") is None
