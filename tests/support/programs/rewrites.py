"""Seeded programs that write one key again after each of more than a hundred expiries, while watches follow it."""

from contextlib import suppress
from random import Random

from kvstore.errors import DeadlineExceeded
from tests.support.programs.testbed import open_testbed

KEY = "cache"
EXPIRIES = 105
TTL_S = 0.05
CLEANUP_S = 75
"""By then every mode has removed or freed the expired values."""


def _in_batch(db, value, ttl):
    with db.batch() as batch:
        batch.delete(KEY)
        batch.put(KEY, value, ttl=ttl)


WRITES = (
    lambda db, value, ttl: db.put(KEY, value, ttl=ttl),
    lambda db, value, ttl: db.put(KEY, value, ttl=ttl, replace=True),
    lambda db, value, ttl: db.update(KEY, lambda _: value, ttl=ttl),
    lambda db, value, ttl: db.session().put(KEY, value, ttl=ttl),
    _in_batch,
)


def _puts_of(watch):
    """Return the events that show the key as present, until the watch is silent."""
    events = []
    with suppress(DeadlineExceeded):
        while True:
            events.append(next(watch))
    return [event for event in events if event.kind != "delete"]


def check_rewrites(world):
    """Every write succeeds and is read, and the watches report no put but those that were made."""
    rng = Random(world.seed)
    with open_testbed(world) as testbed:
        cluster = testbed.cluster
        clients = [cluster.client(near=node) for node in (1, 2)]
        if world.seed % 2:  # then nothing can be cleaned up before the end
            cluster.stop(world.nodes)
            cluster.sleep(3)

        written = [b"%d" % number for number in range(1, EXPIRIES + 2)]
        with clients[0].watch(KEY, timeout=1) as watch:
            shown = []
            for value in written:
                db = rng.choice(clients)
                rng.choice(WRITES)(db, value, TTL_S if value != written[-1] else None)
                assert db.get(KEY) == value
                shown.append(next(event.value for event in watch if event.kind != "delete"))
                cluster.sleep(rng.choice([2, 2, 2, 10]) * TTL_S)
            assert shown == written

            cluster.mend()
            cluster.settle()
            with clients[1].watch(KEY, timeout=1) as later_watch:
                cluster.sleep(CLEANUP_S)
                assert _puts_of(later_watch) == _puts_of(watch) == []
        assert [db.get(KEY) for db in clients] == [written[-1]] * 2
