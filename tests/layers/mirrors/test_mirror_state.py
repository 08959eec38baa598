"""The content of a mirror after late events and gaps, and the bounds of what it remembers."""

import asyncio

import pytest

from kvstore import codecs
from kvstore.client.values.records import Record, expiry_time
from kvstore.clocks.versions import Version
from kvstore.layers.mirrors.mirror_state import UNREAD_CHANGES_MIN, MirrorState
from tests.support.client import virtual_client
from tests.support.client.fake_feeds import FeedCluster


def put(key, number, expires_ms=0):
    return Record(key, True, b"%d" % number, Version(1, 1, number), expires=expiry_time(expires_ms))


def test_an_older_version_counts_only_after_a_gap():
    state = MirrorState(codecs.json, None)
    state.apply(put(b"a", 2))
    state.apply(put(b"a", 1))
    assert state.values == {b"a": 2}
    state.begin_snapshot()
    state.apply(put(b"a", 1))
    state.end_snapshot(wall=0)
    assert state.values == {b"a": 1}


def test_a_renewal_during_the_check_of_an_expiry_keeps_the_key():
    state = MirrorState(codecs.json, None)
    state.apply(put(b"a", 1, 1_000))
    (due,) = state.pop_due(1, 10)
    state.apply(put(b"a", 2, 9_000))
    state.expire(due, None, 1)
    assert state.values == {b"a": 2}


def test_unread_changes_are_combined_without_a_break():
    state = MirrorState(codecs.json, None)
    for number in range(3_000):
        state.apply(put(b"%d" % (number % 3), number, 10**9 + number))
    assert len(state.unread) < 2 * UNREAD_CHANGES_MIN and len(state._expiries) <= 6
    replayed = {}
    while state.unread:
        change = state.pop_change()
        assert replayed.get(change.key) == change.previous
        replayed[change.key] = change.value
    assert replayed == state.values


@pytest.mark.detects("mirror-drops-keys-after-a-gap")
def test_a_key_that_was_deleted_in_a_gap_is_the_only_change():
    async def scenario(cluster, db):
        cluster.write((b"a", b"1"), (b"b", b"1"))
        async with db.mirror() as mirror:
            # The log is cut first. A waiting poll would otherwise get the delete, and there would be no gap.
            cluster.begins = dict.fromkeys(cluster.partitions, 2)
            cluster.write((b"a", None))
            await asyncio.sleep(5)
        assert [(change.kind, change.key) async for change in mirror.changes()] == [("delete", b"a")]

    virtual_client.play(scenario, FeedCluster(partitions=1))
