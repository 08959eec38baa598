"""A cursor outlives the results of the writes after it, and the rows of their keys."""

from itertools import takewhile

import pytest
from kvstore.errors import FeedCompacted

from kvstore import EventKind
from kvstore.sim.faults import ClockJump
from kvstore.testing import SimCluster


def changes(db, prefix, cursor):
    with db.watch(prefix=prefix, since=cursor, progress=2) as events:
        return [(each.key, each.value) for each in takewhile(lambda each: each.kind != EventKind.PROGRESS, events)]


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
