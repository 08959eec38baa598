"""A cursor outlives the rows of its keys, and the results of writes that a release before 0.8 has deleted."""

import asyncio
from collections import Counter
from itertools import takewhile

import pytest

from kvstore import EventKind
from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.errors import FeedCompacted
from kvstore.faults import ClockJump
from kvstore.node.feeds.later_removals import LaterRemovals
from kvstore.node.leader.group.archiving import FeedStarts
from kvstore.testing import SimCluster


@pytest.fixture(autouse=True)
def short_lived_answers(monkeypatch):
    monkeypatch.setattr(FeedStarts, "of", lambda self, partition: TIMESTAMP_MAX)


def changes(db, prefix, cursor):
    with db.watch(prefix=prefix, since=cursor, progress=2) as events:
        return [(each.key, each.value) for each in takewhile(lambda each: each.kind != EventKind.PROGRESS, events)]


@pytest.mark.usefixtures("followed_jumps")
def test_only_conditional_writes_of_its_own_keys_end_an_old_cursor():
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        cursors = {}
        for prefix in ("job:", "lock:"):
            with db.watch(prefix=prefix) as events:
                db.put(prefix, b"")
                cursors[prefix] = next(events).cursor
        db.put("job:deleted", b"1")
        db.put("job:expired", b"2", ttl=5)
        with db.lock("lock:a"), db.transaction() as tx:
            tx.put("x", b"")
            tx.put("y", b"")
        db.delete("job:deleted")
        for _ in range(6):
            cluster.inject(ClockJump("n1", 600_000))
            db.put("clock", b"")
            cluster.sleep(40)
        assert not db.history("job:deleted")
        expected = [(b"job:deleted", b"1"), (b"job:expired", b"2"), (b"job:deleted", None)]
        assert changes(db, "job:", cursors["job:"]) == expected
        with pytest.raises(FeedCompacted):
            changes(db, "lock:", cursors["lock:"])


@pytest.mark.usefixtures("followed_jumps")
def test_a_group_skips_only_the_write_whose_result_is_unknown():
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        with db.watch(prefix="job:", group="workers"):
            pass
        db.put("job:a", b"before")
        db.put("job:b", b"unknown", if_absent=True)
        db.put("job:b", b"after")
        with db.transaction() as tx:
            tx.put("job:c", b"proven by its row")
        for _ in range(6):
            cluster.inject(ClockJump("n1", 600_000))
            for _ in range(50):
                db.put("clock", b"")
            db.run_transaction(lambda tx: tx.put("clock", b""))
            cluster.sleep(40)

        with db.watch(prefix="job:", group="workers", progress=2, skip_gaps=True) as events:
            found = [each.value or each.kind for each in takewhile(lambda each: each.kind != "progress", events)]
        assert found == [b"before", "compacted", b"after", b"proven by its row"]


@pytest.mark.parametrize("limit", ["later_removals.COMMANDS_MAX", "log_reader.STRETCH_BYTES"])
@pytest.mark.usefixtures("followed_jumps")
def test_the_search_for_a_distant_delete_is_spread_over_many_answers(monkeypatch, limit):
    add = LaterRemovals._add
    entries_read = Counter()

    def counted(self, logged):
        entries_read[cluster.now] += 1
        add(self, logged)

    async def first_changes(cursor, count):
        async with db._inner.watch(prefix="job:", since=cursor) as events:
            values = (each.value async for each in events if each.kind != EventKind.LAGGING)
            return [await anext(values) for _ in range(count)]

    async def both():
        return await asyncio.gather(first_changes(cursors[0], 4), first_changes(cursors[1], 3))

    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        cursors = []
        for name in (b"a", b"b"):
            with db.watch(prefix="job:") as events:
                cursors.append(events.cursor)
            db.put(b"job:" + name, name)
            for _ in range(30):
                db.put("other", b"")
        db.delete_range("job:")
        for _ in range(6):
            cluster.inject(ClockJump("n1", 600_000))
            db.put("clock", b"")
            cluster.sleep(40)
        monkeypatch.setattr(f"kvstore.node.feeds.{limit}", 2)
        monkeypatch.setattr(LaterRemovals, "_add", counted)
        began = cluster.now
        assert cluster.run(both()) == [[b"a", b"b", None, None], [b"b", None, None]]
        assert max(entries_read.values()) <= 4
        assert cluster.now - began < 5
