"""The pure core of the speed layer: windows, the watermark, and restarts from a checkpoint."""

from collections import Counter
from copy import deepcopy
from random import Random

import pytest

from kvstore import Event, EventKind
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.clocks.versions import Version
from kvstore.data_model.change_feed import Cursor
from tests.support.examples.scripts import import_script

layers = import_script("lambda_layers")
TagEvent = layers.TagEvent
PARTITIONS = 3
WRITTEN_S = 100_000
IDLE = Event(EventKind.PROGRESS)


def change(event, partition=0, kind=EventKind.PUT, scanned=None):
    version = Version(1, partition, timestamp_at(WRITTEN_S * 1000))
    return Event(kind, event.key.encode(), b"", version, place=lambda: Cursor(1, 1, {}, scanned))


def view_after(*changes, code=2, partitions=1):
    view = layers.SpeedView(code, partitions, layers.Checkpoint(), {})
    for each in changes:
        view.step(each)
    return view


def counts(windows):
    return {(window, tag): value.count for window, row in windows.items() for tag, value in row.items()}


def deliveries(random, disorder_s):
    """Events that are out of order by up to `disorder_s`, some repeated. Partitions are read at different paces."""
    events = [TagEvent(random.randrange(900), photo, random.choice(["cat", "Cat", "dog"])) for photo in range(120)]
    written = sorted(events + random.sample(events, 30), key=lambda e: e.seconds + random.uniform(0, disorder_s))
    feeds = [[change(e, number) for e in written if e.photo_id % PARTITIONS == number] for number in range(PARTITIONS)]
    merged = []
    while any(feeds):
        feed, count = random.choice(feeds), random.randrange(25)
        merged += feed[:count]
        del feed[:count]
    return events, merged


def run(random, changes, crashes):
    """Commit at random. After a crash, continue from the last commit. Return the stored windows and checkpoint."""
    stored, checkpoint, committed = {}, layers.Checkpoint(), 0
    view, position = view_after(partitions=PARTITIONS), 0
    while committed < len(changes):
        view.step(changes[position])
        position += 1
        if position == len(changes) or random.random() < 0.2:
            rows = view.pop_changes()
            assert all(window >= checkpoint.closed for window in rows), "a closed window has changed"
            assert view.checkpoint.closed >= checkpoint.closed
            stored, checkpoint, committed = stored | rows, deepcopy(view.checkpoint), position
        elif crashes and random.random() < 0.1:
            open_windows = {window: row for window, row in stored.items() if window >= checkpoint.closed}
            view, position = layers.SpeedView(2, PARTITIONS, deepcopy(checkpoint), open_windows), committed
    return stored, checkpoint


def test_events_within_the_lateness_are_counted_once_however_the_partitions_interleave():
    for seed in range(15):
        events, changes = deliveries(Random(seed), layers.LATENESS_S)
        stored, checkpoint = run(Random(seed), changes, crashes=True)
        assert counts(stored) == Counter((e.seconds // 60 * 60, e.tag.lower()) for e in events), seed
        assert checkpoint.late == 0 and checkpoint.closed >= 600, seed


def test_crashes_change_nothing_and_only_late_events_are_left_out():
    for seed in range(15):
        events, changes = deliveries(Random(seed), 400)
        stored, checkpoint = run(Random(seed), changes, crashes=False)
        assert run(Random(seed), changes, crashes=True) == (stored, checkpoint), seed
        left_out = set(events) - layers.events_of(stored)
        assert 0 < len(left_out) <= checkpoint.late and max(left_out).seconds < checkpoint.closed, seed
        assert sum(counts(stored).values()) == len(events) - len(left_out), seed


def test_an_idle_partition_holds_the_watermark_back_until_the_watch_is_idle():
    view = view_after(change(TagEvent(150, 1, "cat")), partitions=2)
    assert view.checkpoint.closed == 0
    view.step(IDLE)
    assert view.checkpoint.closed == 120


def test_the_watermark_stands_still_during_a_snapshot():
    old, new = TagEvent(5, 1, "cat"), TagEvent(500, 2, "cat")
    view = view_after(change(new, scanned=b""), change(old, kind=EventKind.SNAPSHOT, scanned=b"x"), IDLE)
    assert layers.events_of(view.pop_changes()) == {old, new} and view.checkpoint.closed == 420


def test_keys_of_a_snapshot_do_not_stand_for_the_feed_of_their_partition():
    scanned = change(TagEvent(500, 1, "cat"), kind=EventKind.SNAPSHOT, scanned=b"x")
    assert view_after(scanned, change(TagEvent(100, 2, "cat")), change(TagEvent(101, 3, "cat"))).checkpoint.late == 0


def test_an_event_from_the_future_is_counted_and_closes_no_future_window():
    view = view_after(change(TagEvent(10 * WRITTEN_S, 1, "cat")), IDLE)
    assert view.checkpoint.closed <= WRITTEN_S and sum(counts(view.pop_changes()).values()) == 1


def test_a_new_version_of_the_code_counts_the_open_windows_again():
    old = view_after(change(TagEvent(1, 1, "cat")), change(TagEvent(2, 2, "Cat")), code=1)
    stored = old.pop_changes()
    assert counts(stored) == {(0, "cat"): 1, (0, "Cat"): 1}
    assert layers.SpeedView(2, 1, old.checkpoint, stored).pop_changes() == {
        0: {"cat": layers.Count(2, "speed", 2, ["0000000001/1/cat", "0000000002/2/Cat"])}
    }


def test_a_restart_writes_only_the_windows_that_change():
    """After a long snapshot, one transaction could not hold all open windows."""
    old = view_after(*(change(TagEvent(seconds, 1, "cat"), scanned=b"") for seconds in (1, 61)))
    view = layers.SpeedView(2, 1, old.checkpoint, old.pop_changes())
    view.step(change(TagEvent(62, 2, "cat")))
    assert counts(view.pop_changes()) == {(60, "cat"): 2}


@pytest.mark.parametrize("key", [b"other", b"1/1/cat", b"0000000001/01/cat", b"0000000001/1/", b"0000000001/1/\xff"])
def test_other_keys_are_reported_and_not_counted(key):
    view = view_after(Event(EventKind.PUT, key, b"", Version(1, 0, 1)))
    assert view.checkpoint.malformed == 1 and view.pop_changes() == {}
