"""`if_version` has one rule in all modes, also for keys that were deleted or have expired."""

import pytest
from msgspec.structs import replace

from kvstore import codecs, errors
from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.clocks.versions import CausalVersion, Version
from kvstore.core.token_text import token_bytes
from kvstore.testing import SimCluster

SETTINGS = {"leader": {}, "multileader": {}, "leaderless": {"transactions": True}}
CAUSAL_MODES = ["multileader", "leaderless"]


@pytest.fixture(scope="module")
def cluster():
    with SimCluster(seed=1) as cluster:
        for mode, settings in SETTINGS.items():
            cluster.client().create_keyspace(mode, mode=mode, partitions=1, **settings)
        yield cluster


@pytest.fixture(params=SETTINGS)
def mode(request):
    return request.param


@pytest.fixture
def space(cluster, mode, request):
    space = cluster.client().keyspace(mode).space(request.node.name)
    return space.with_options(write="all") if mode == "multileader" else space


@pytest.fixture
def put_if(space, mode):
    """Return whether a conditional put succeeds."""
    level = {"level": "causal"} if mode == "multileader" else {}

    def put_if(version):
        try:
            space.put("k", b"next", if_version=version, **level)
        except errors.PreconditionFailed:
            return False
        return True

    return put_if


def test_the_version_of_a_put_after_a_delete_holds_once(space, put_if):
    before = space.put("k", b"old")
    deletion = space.erase("k").version
    assert not put_if(before) and not put_if(deletion)
    again = str(space.put("k", b"new"))
    assert not put_if(before)
    assert put_if(again) and not put_if(again)


@pytest.mark.parametrize("past", ["none", "deleted", "expired"])
def test_a_read_of_a_missing_key_acts_like_if_absent(cluster, space, put_if, past):
    if past != "none":
        written = space.put("k", b"old", ttl=0.1)
        cluster.sleep(0.2) if past == "expired" else space.delete("k")
        assert not put_if(str(written))
    record = space.read("k")
    token = record if record.version is None else str(record.version)
    assert put_if(token)
    assert not put_if(token) and not put_if(record)


@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_the_only_sibling_has_a_version_that_holds_beside_a_later_tombstone(space, put_if):
    other = space.put("k", b"other")
    space.put("k", b"stays")
    space.delete("k", context=other)
    (only,) = space.read("k").siblings
    assert put_if(only.version)


@pytest.mark.detects("versions-notice-deleted-siblings")
@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_the_delete_of_one_sibling_fails_a_version_that_has_both(space, put_if):
    tea = space.put("k", b"tea")
    space.put("k", b"jam")
    both = space.read("k")
    space.delete("k", context=tea)
    assert not put_if(both)


@pytest.mark.parametrize("mode", ["leaderless"])
def test_a_watch_has_the_token_that_the_delete_has_returned(space):
    space.put("k", b"old")
    with space.watch() as events:
        deletion = space.erase("k").version
        event = next(each for each in events if each.kind == "delete")
    assert str(event.version) == str(deletion)


def test_a_condition_fails_although_the_codec_cannot_read_the_value(space, mode):
    space.put("k", b"\xff")
    level = {"level": "causal"} if mode == "multileader" else {}
    with pytest.raises(errors.PreconditionFailed) as refused:
        space.space(codec=codecs.json).put("k", 1, if_absent=True, **level)
    assert refused.value.current.exists


def test_a_version_needs_its_own_write_and_all_that_were_merged():
    known = Versions({1: 5, 2: 3}, (Sibling(1, 5, 50, b"value"),))
    own = CausalVersion(1, 1, 50, 0, encode_context({1: 5}))
    assert own.is_current(known) and not own.is_current(known, may_be_merged=True)
    assert not replace(own, context=encode_context({1: 6, 2: 3})).is_current(known)


@pytest.mark.parametrize("count", [0, 1, 2])
def test_a_token_has_the_number_of_values_and_the_context_that_earlier_releases_read(count):
    version = CausalVersion(1, 1, 50, 0, encode_context({1: 5, 2: 3}), value_count=count)
    parsed = Version.parse(str(version))
    assert (parsed, parsed.value_count) == (version, count)
    assert decode_context(token_bytes(str(version))[25:-4]) == version.seen
