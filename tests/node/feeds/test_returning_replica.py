"""A leaderless replica that has missed a delete neither leaves a watch with the deleted key, nor makes it wait."""

import pytest

from kvstore.client.values.results import EventKind
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.data_model import merged_feeds, seen_writes
from kvstore.data_model.change_feed import DELIVERED_KEY, Cursor
from kvstore.errors import FeedCompacted
from kvstore.testing import SimCluster

KEY = b"door-code"


class Consumer:
    """Applies events to a view, and is restarted between the calls of `follow`."""

    def __init__(self, cluster, **options):
        self.cluster, self.db, self.options = cluster, cluster.client(), options
        self.view, self.values, self.cursor = {}, [], None
        self.follow(1)

    def follow(self, seconds, *, stops_at=None):
        with self.watch() as events:
            self.apply(events, seconds, stops_at)

    def watch(self):
        since = None if "group" in self.options else self.cursor
        return self.db.watch(since=since, progress=0.5, **self.options)

    def apply(self, events, seconds, stops_at=None):
        until = self.cluster.now + seconds
        while self.cluster.now < until:
            event = next(events)
            self.cursor = event.cursor
            if event.kind == EventKind.COMPACTED:
                self.view.clear()
            if event.key:
                self.view[event.key] = event.value
                self.values.append(event.value)
                if stops_at and event.value == stops_at:
                    break
        if "group" in self.options:
            events.confirm()


@pytest.fixture
def cluster():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        yield cluster


def miss_a_delete(cluster, consumer):
    """Leave n1 down, with a put that the consumer has not read from it. The consumer has got the delete."""
    consumer.db.put(KEY, b"4711", write="all")
    cluster.kill("n1")
    consumer.db.delete(KEY)
    consumer.follow(3)
    assert consumer.view == {KEY: None}
    cluster.pause_repair()


def replace_disk(cluster, node):
    cluster.kill(node)
    cluster.wipe(node)
    cluster.mend()
    cluster.settle()


def as_release_1_0(token):
    cursor = Cursor.parse(token)
    contexts = {source: decode_context(position) for source, position in cursor.positions.items()}
    for context in contexts.values():
        del context[DELIVERED_KEY]
    return str(cursor._replace(positions={source: encode_context(at) for source, at in contexts.items()}))


@pytest.mark.detects("old-states-are-checked")
@pytest.mark.parametrize("case", ["plain", "behind a cut", "cursor of 1.0", "group"])
def test_a_resumed_watch_ends_with_the_delete_although_the_replica_with_the_put_loses_its_disk(cluster, case):
    consumer = Consumer(cluster, **({"group": "doors"} if case == "group" else {}))
    miss_a_delete(cluster, consumer)
    if case == "cursor of 1.0":
        consumer.cursor = as_release_1_0(consumer.cursor)
    if case == "behind a cut":
        cluster.partition(["n1"])  # the watch still reaches it

    cluster.start("n1", wait=False)
    consumer.follow(5)
    assert consumer.values == [b"4711", None] * 2
    replace_disk(cluster, "n1")
    consumer.follow(15)

    assert consumer.view == {KEY: None}


def test_a_running_watch_that_has_forgotten_the_delete_ends_with_it(cluster, monkeypatch):
    monkeypatch.setattr(seen_writes, "RECENT_KEYS_MAX", 1)
    consumer = Consumer(cluster)
    consumer.db.put(KEY, b"4711", write="all")
    cluster.kill("n1")
    consumer.db.delete(KEY)
    consumer.db.put("other", b"1")

    with consumer.watch() as events:
        consumer.apply(events, 3)
        cluster.pause_repair()
        cluster.partition(["n1"])
        cluster.start("n1", wait=False)
        consumer.apply(events, 5)
        replace_disk(cluster, "n1")
        consumer.apply(events, 15)

    assert consumer.view == {KEY: None, b"other": b"1"}


@pytest.mark.detects("owing-sources-leave-a-gap")
@pytest.mark.parametrize("options", [{}, {"group": "doors"}], ids=["cursor", "group"])
def test_a_consumer_that_stops_at_the_old_put_gets_a_gap_if_that_replica_loses_its_disk(cluster, options):
    consumer = Consumer(cluster, **options)
    miss_a_delete(cluster, consumer)
    cluster.start("n1")
    consumer.follow(5, stops_at=b"4711")
    assert consumer.view == {KEY: b"4711"}
    replace_disk(cluster, "n1")

    with pytest.raises(FeedCompacted, match=r"n1 has sent a state .* snapshot"):
        consumer.follow(15)
    consumer.options["snapshot"] = True
    consumer.follow(15)

    assert not consumer.view.get(KEY)


def test_a_consumer_that_stops_at_the_old_put_gets_the_delete_when_it_resumes(cluster):
    consumer = Consumer(cluster)
    miss_a_delete(cluster, consumer)
    cluster.start("n1")
    consumer.follow(5, stops_at=b"4711")

    consumer.follow(3)
    replace_disk(cluster, "n1")
    consumer.follow(15)

    assert consumer.view == {KEY: None}


def read_the_put_without_a_majority(cluster, consumer, events):
    cluster.kill("n2", "n3")
    cluster.start("n1", wait=False)
    consumer.apply(events, 6)
    assert consumer.view == {KEY: b"4711"}


def test_a_put_that_could_not_be_checked_is_a_gap_if_its_replica_loses_its_disk(cluster):
    consumer = Consumer(cluster)
    miss_a_delete(cluster, consumer)
    with consumer.watch() as events:
        read_the_put_without_a_majority(cluster, consumer, events)
    replace_disk(cluster, "n1")

    with pytest.raises(FeedCompacted):
        consumer.follow(15)


def test_a_running_watch_repeats_the_check_when_a_majority_is_back(cluster):
    consumer = Consumer(cluster)
    miss_a_delete(cluster, consumer)
    with consumer.watch() as events:
        read_the_put_without_a_majority(cluster, consumer, events)
        cluster.start("n2", wait=False)
        cluster.start("n3")
        consumer.apply(events, 30)
        replace_disk(cluster, "n1")
        consumer.apply(events, 15)

    assert consumer.view == {KEY: None}


def test_a_resumed_watch_may_lose_such_a_replica_once_it_had_time_for_its_repair(cluster, monkeypatch):
    monkeypatch.setattr(merged_feeds, "PROPAGATION_S", 5)
    consumer = Consumer(cluster)
    miss_a_delete(cluster, consumer)
    with consumer.watch() as events:
        read_the_put_without_a_majority(cluster, consumer, events)
    cluster.mend()
    cluster.settle()

    consumer.follow(30)
    replace_disk(cluster, "n1")
    consumer.follow(15)

    assert consumer.view == {KEY: None}


@pytest.mark.parametrize("is_old_cursor", [False, True])
@pytest.mark.parametrize("others", ["one replaced, one down", "both replaced", "behind a cut", "both down"])
def test_a_lagging_watch_gets_its_events_from_the_only_replica_that_has_them(cluster, others, is_old_cursor):
    consumer = Consumer(cluster)
    for value in (b"1", b"2", b"3"):
        consumer.db.put(KEY, value, write="all", replace=True)
    if is_old_cursor:
        consumer.cursor = as_release_1_0(consumer.cursor)

    cluster.kill(*cluster.nodes)
    if others == "behind a cut":
        cluster.partition(["n1"])
    for node in {"one replaced, one down": ["n2"], "both replaced": ["n2", "n3"]}.get(others, []):
        cluster.wipe(node)
        cluster.start(node, wait=False)
    cluster.start("n1", wait=False)
    consumer.follow(5)

    assert consumer.values == [b"1", b"2", b"3"]


def test_a_consumer_that_restarts_after_each_event_gets_no_write_before_its_turn(cluster):
    consumer = Consumer(cluster)
    written = [b"%d" % number for number in range(6)]
    for value in written:
        consumer.db.put(KEY, value, write="all", replace=True)

    for value in written:
        consumer.follow(3, stops_at=value)

    assert list(dict.fromkeys(consumer.values)) == written


def test_a_replica_that_owes_a_later_state_may_leave_in_order(cluster):
    consumer = Consumer(cluster)
    miss_a_delete(cluster, consumer)
    cluster.start("n1")
    consumer.follow(5, stops_at=b"4711")
    cluster.mend()

    cluster.add_node()
    consumer.db.cluster.wait(timeout=300)
    consumer.db.cluster.leave("n1")
    consumer.db.cluster.commit()
    consumer.db.cluster.wait(timeout=300)
    consumer.follow(15)

    assert consumer.view == {KEY: None}


def test_a_cursor_of_1_0_gets_a_backlog_of_several_pages_in_order(cluster):
    consumer = Consumer(cluster)
    consumer.cursor = as_release_1_0(consumer.cursor)
    for number in range(30):
        consumer.db.put(KEY, bytes([number]) * 100_000, write="all", replace=True)
    consumer.follow(5)

    assert [value[0] for value in consumer.values] == list(range(30))
