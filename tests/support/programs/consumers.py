"""Programs in which the consumers of a group stop at any point, one after the other."""

from contextlib import suppress
from typing import NamedTuple

from hypothesis import strategies as st

from tests.support.programs.calls import Abort
from tests.support.programs.testbed import open_testbed


class Visit(NamedTuple):
    """One `with` block of a consumer."""

    new_keys: int
    """So many are written before it."""
    batch_size: int | None
    """None: it takes single events."""
    stops_after: int
    """The number of events that it handles."""
    notices_stop: str
    """`before` it handles the next event, or `after` the last one; and then perhaps it `confirms`."""
    ending: str
    pause_s: int
    """Before it leaves. From 4 s on, its position is stored meanwhile."""


visits = st.builds(
    Visit,
    new_keys=st.integers(0, 12),
    batch_size=st.sampled_from([None, 1, 3, 100]),
    stops_after=st.integers(0, 10),
    notices_stop=st.sampled_from(["before", "after", "confirms"]),
    ending=st.sampled_from(["return", "raise"]),
    pause_s=st.sampled_from([0, 0, 5]),
)
_TO_THE_END = Visit(0, None, -1, "before", "return", 0)


def check_visits(world, program, *, snapshot):
    """Assert that each key is handled, and that none comes again after it was confirmed."""
    with open_testbed(world) as testbed:
        group = _Group(testbed.cluster, snapshot)
        if not snapshot:  # a new group begins at the present
            group.play(_TO_THE_END._replace(stops_after=0))

        for visit in (*program, _TO_THE_END):
            group.write(visit.new_keys)
            testbed.settle()
            group.play(visit)

    assert group.handled == group.written
    if world.kind.mode == "leader" and not snapshot:  # otherwise several replicas, or the scan too, report a write
        assert not group.repeated


class _Group:
    def __init__(self, cluster, snapshot):
        self._cluster = cluster
        self._db = cluster.client()
        self._snapshot = snapshot
        self._confirmed = set()
        self.written = set()
        self.handled = set()
        self.repeated = set()

    def write(self, count):
        for _ in range(count):  # one by one: a group stores no position within the events of one write
            key = b"%d" % len(self.written)
            self._db.put(key, b"")
            self.written.add(key)

    def play(self, visit):
        with suppress(Abort), self._db.watch(group="g", snapshot=self._snapshot, progress=1) as events:
            self._consume(events, visit)
            if visit.pause_s:
                self._cluster.sleep(visit.pause_s)
            if visit.ending == "raise":
                raise Abort

    def _consume(self, events, visit):
        left = visit.stops_after
        for batch in events.batches(visit.batch_size) if visit.batch_size else ([event] for event in events):
            keys = [event.key for event in batch if event.key]
            self.repeated |= self._confirmed.intersection(keys)

            for key in keys:
                if left == 0:
                    return
                self.handled.add(key)
                left -= 1

            if left == 0 and visit.notices_stop == "after":
                return
            self._confirmed.update(keys)
            if left == 0 and visit.notices_stop == "confirms":
                events.confirm()
                return
            if batch[-1].kind == "progress" and not batch[-1].during_snapshot:
                return
