"""A write that some replicas have never shown still has its event, and its key ends with the present state."""

from itertools import takewhile

import pytest

from kvstore.clocks.causality import EMPTY_VERSIONS, Sibling, Versions
from kvstore.clocks.encoding import encode, encode_context
from kvstore.clocks.session_token import LOG
from kvstore.data_model.change_feed import ACTOR_KEY
from kvstore.errors import DeadlineExceeded
from kvstore.node.causal.inherited_feed import PastBatch
from kvstore.node.feeds import causal_feeds
from kvstore.node.feeds.feed_source import FeedSource
from kvstore.node.feeds.missed_writes import MissedWrites, has_read_origin
from kvstore.testing import SimCluster

CAUSAL_MODES = ["leaderless", "multileader"]


def cluster_of(mode="leaderless", **options):
    return SimCluster(3, seed=1, mode=mode, partitions=1, feed_retention="7d", **options)


def cursor_of(db):
    with db.watch() as watch:
        return watch.cursor


def write_without(cluster, node):
    """Return the values of two keys, of which the node gets only the last ones."""
    written = {b"order " + node.encode(): [b"placed", b"paid", b"shipped"], b"mail " + node.encode(): [b"hi", None]}
    cluster.kill(node)
    cluster.sleep(10)
    with cluster.client() as db:
        for key, values in written.items():
            for value in values:
                db.delete(key) if value is None else db.put(key, value, replace=True)
    cluster.start(node)
    cluster.sleep(10)
    return written


def replace_disk(cluster, node):
    cluster.kill(node)
    cluster.wipe(node)
    cluster.start(node)
    cluster.sleep(5)


def values_until_idle(watch):
    values = {}
    for event in takewhile(lambda event: event.key, watch):
        values.setdefault(event.key, []).append(event.value)
    return values


def assert_complete(received, written):
    assert {key: set(values) for key, values in received.items()} == {key: set(each) for key, each in written.items()}
    assert {key: values[-1] for key, values in received.items()} == {key: each[-1] for key, each in written.items()}


@pytest.mark.detects("late-writes-are-delivered", "late-writes-come-not-last")
def test_a_watch_gets_the_writes_of_a_replica_that_returns_after_it_has_read_their_last_states():
    with cluster_of() as cluster:
        cursor = cursor_of(cluster.client())
        written = write_without(cluster, "n3")
        cluster.kill("n1", "n2")
        with cluster.client(near="n3").watch(since=cursor, progress=8) as watch:
            assert values_until_idle(watch) == {key: values[-1:] for key, values in written.items()}
            cluster.start("n1")
            cluster.sleep(10)
            assert_complete(values_until_idle(watch), written)


@pytest.mark.parametrize("group", [None, "billing"])
def test_a_consumer_that_stops_after_a_late_write_gets_the_later_state_when_it_resumes(group):
    with cluster_of() as cluster:
        with cluster.client().watch(group=group) as watch:
            cursor = watch.cursor
        written = write_without(cluster, "n3")

        with cluster.client(near="n3").watch(since=cursor, group=group, progress=3) as watch:
            cluster.pause("n1")
            cluster.pause("n2")
            received = values_until_idle(watch)
            cluster.resume("n1")
            cluster.resume("n2")
            for (event,) in watch.batches(1):
                if event.key:
                    received[event.key].append(event.value)
                if event.value == b"hi":
                    break
        assert received[event.key] == [None, b"hi"]
        assert event.more

        with cluster.client().watch(since=None if group else event.cursor, group=group, progress=8) as watch:
            for key, values in values_until_idle(watch).items():
                received[key] += values
        assert_complete(received, written)


@pytest.mark.detects("copies-have-missed-writes", "missed-writes-come-not-last")
@pytest.mark.parametrize(
    ("mode", "conflicts"), [("leaderless", "siblings"), ("leaderless", "lww"), ("multileader", "siblings")]
)
def test_a_new_disk_gets_every_write_although_each_of_its_peers_has_missed_some(mode, conflicts):
    with cluster_of(mode, conflicts=conflicts) as cluster:
        cursor = cursor_of(cluster.client())
        written = write_without(cluster, "n2") | write_without(cluster, "n3")
        replace_disk(cluster, "n1")
        cluster.kill("n2", "n3")

        # Each event has a watch of its own, which remembers no later state.
        db, received = cluster.client(near="n1"), {}
        while True:
            with db.watch(since=cursor, progress=3) as watch:
                if not (event := next(watch)).key:
                    break
            received.setdefault(event.key, []).append(event.value)
            cursor = event.cursor
        assert_complete(received, written)


def test_a_group_gets_every_write_after_a_rolling_restart_new_disks_and_a_split():
    with SimCluster(3, seed=1, mode="leaderless", partitions=1) as cluster:
        db = cluster.client()
        with db.watch(group="billing"):
            written = {}
        for node in cluster.nodes:
            written |= write_without(cluster, node)
        cluster.sleep(90)  # the tombstones are removed
        for node in cluster.nodes:
            replace_disk(cluster, node)
        db.alter_keyspace("default", partitions=2)
        with db.watch(group="billing", progress=8) as watch:
            assert_complete(values_until_idle(watch), written)


@pytest.mark.parametrize("event", ["restart", "silence"])
@pytest.mark.parametrize("is_midway", [False, True])
def test_a_copy_outlasts_an_interruption_while_it_reads_the_other_peer(event, is_midway, monkeypatch):
    on_request = FeedSource.on_request
    silent = {"n3"}

    def answer_unless_silent(self, out, request):
        if request.is_inquiry or self._me not in silent or (is_midway and not request.after):
            on_request(self, out, request)

    monkeypatch.setattr(causal_feeds, "PAGE_BATCHES_MAX", 4)
    monkeypatch.setattr(FeedSource, "on_request", answer_unless_silent)
    with cluster_of() as cluster:
        db = cluster.client()
        cursor = cursor_of(db)
        written = write_without(cluster, "n2")
        cluster.kill("n1")
        cluster.wipe("n1")
        cluster.start("n1", wait=False)
        cluster.sleep(8)
        assert not db.status().healthy

        if event == "restart":
            cluster.kill("n1")
            silent.clear()
            cluster.start("n1", wait=False)
        else:
            written = {key: values[-1:] for key, values in written.items()}
        cluster.sleep(20)
        assert db.status().healthy

        cluster.kill("n2", "n3")
        with cluster.client(near="n1").watch(since=cursor, progress=8) as watch:
            assert_complete(values_until_idle(watch), written)


@pytest.mark.detects("missed-writes-are-not-replayed")
def test_a_new_disk_repeats_no_old_value_for_a_later_cursor():
    with cluster_of() as cluster:
        written = write_without(cluster, "n2") | write_without(cluster, "n3")
        cursor = cursor_of(cluster.client())
        replace_disk(cluster, "n1")
        with cluster.client().watch(since=cursor, progress=8) as watch:
            assert all(values == written[key][-1:] for key, values in values_until_idle(watch).items())


@pytest.mark.detects("lost-writes-have-events")
@pytest.mark.parametrize("mode", CAUSAL_MODES)
def test_the_loser_of_concurrent_writes_has_an_event(mode):
    with cluster_of(mode, conflicts="lww", **({"write_quorum": 1} if mode == "leaderless" else {})) as cluster:
        loser, winner = cluster.client(near="n3"), cluster.client(near="n2")
        cursor = cursor_of(loser)
        cluster.kill("n1", "n2")
        loser.put("cart", b"milk")
        cluster.kill("n3")
        cluster.start("n1", wait=False)
        cluster.start("n2")
        winner.put("cart", b"tea")
        cluster.start("n3")
        cluster.sleep(20)

        replace_disk(cluster, "n1")
        cluster.kill("n3")
        for node in ("n1", "n2"):
            with cluster.client(near=node).watch(since=cursor, progress=8) as watch:
                assert_complete(values_until_idle(watch), {b"cart": [b"milk", b"tea"]})


def write_concurrently(cluster, value):
    """Let a put at n3 lose to a later write at n2."""
    loser, winner = cluster.client(near="n3"), cluster.client(near="n2")
    winner.put("cart", b"tea")
    cluster.sleep(1)
    cluster.partition(["n3"])
    loser.put("cart", b"milk")
    cluster.sleep(1)
    winner.delete("cart") if value is None else winner.put("cart", value)
    cluster.sleep(1)
    cluster.heal()
    cluster.sleep(10)


@pytest.mark.detects("mirrors-skip-late-writes")
def test_a_late_write_does_not_bring_a_deleted_key_back_into_a_mirror():
    with cluster_of("multileader", conflicts="lww") as cluster, cluster.client(near="n2").mirror() as mirror:
        write_concurrently(cluster, None)
        values = []
        with pytest.raises(DeadlineExceeded):
            values.extend(change.value for change in mirror.changes(timeout=1))
        assert values == [b"tea", None]


def test_a_watch_that_gets_a_missed_put_gets_its_delete_although_the_peer_has_restarted_during_the_copy():
    missed = MissedWrites(100, lambda key: EMPTY_VERSIONS, ["n2"])
    added = []
    for counter, value, log_id in [(1, b"hi", 200), (2, None, 300)]:
        record = encode(Versions({7: counter}, (Sibling(7, counter, counter, value),)))
        page = [PastBatch(encode_context({LOG: counter, ACTOR_KEY: 200}), 0, [(b"mail", record)])]
        added += missed.additions(page, {LOG: 5, ACTOR_KEY: log_id})

    cursor_after_the_restart = {300: 9}
    assert [has_read_origin(cursor_after_the_restart, each.position) for each in added] == [False, False]
