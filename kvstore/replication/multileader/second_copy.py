"""The second copy: a write without a chosen quorum waits until a near replica has it on disk, if one is in contact.

So the loss of one disk loses no acknowledged write, and a leader that is alone still accepts writes. The receipt has
the number of disks in either case.

A *candidate* for the copy is another serving replica that is up, near, and neither fetches a state nor is *overdue*.
Without a candidate, writes do not wait. They wait for a slow one however long it takes, and fail at their deadline. The
wait ends without a copy only if each candidate is one of these for `SILENCE_MS`:

    silent     Nothing arrives from it, or its heartbeats say that nothing arrives from this node.
    refusing   It confirms nothing, and says that its disk is full. Or it has got the writes `REFUSALS_MAX` times, and
               has applied nothing although its disk was done each time: it may have no replica that can take them.

The candidates then become overdue until they have caught up. So a cut causes one pause, however long the failure
detector takes.

A replica applies a write only after those that it depends on. Their writer may have failed, or its messages may take a
long way. So a leader that waits sends a candidate everything that it lacks, whatever the topology assigns to it.
"""

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore.clocks.causality import Context, descends
from kvstore.core.ids import NEVER, Millis, NodeId
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.state import ReplicaState

if TYPE_CHECKING:
    from kvstore.replication.multileader.writes import Write

SILENCE_MS: Final = 600
REFUSALS_MAX: Final = 50
"""These take at least three seconds. A node also drops writes for a moment when its flushes fall behind."""
CHECK_MS: Final = 20
COUNTED_MS_MAX: Final = 100
"""A longer time between two checks is a pause of this node, after which confirmations may still be unread."""


class _Standstill(NamedTuple):
    """What a candidate had when it last got writes of this leader, and when a check noticed that."""

    vector: Context
    since: Millis
    refusals: int = 0
    """How often the writes were sent again since it last applied any."""


def candidates(state: ReplicaState) -> list[Link]:
    """Return the links to the replicas that a write would wait for now."""
    is_near = state.settings.transit.is_near
    return [
        link
        for link in state.peers
        if link.peer not in state.down and not link.catching_up and not link.is_overdue and is_near(link.peer)
    ]


class SecondCopies:
    """The writes that are on this leader's disk, and wait for that of a candidate."""

    def __init__(self) -> None:
        self.waiting: deque[Write] = deque()
        self.has_dropped_writes = False
        """Whether writes before the first waiting one were dropped after their deadline, and may lack their copy."""
        self._standstills: dict[Link, _Standstill] = {}
        self._clock_ms = 0
        """The time that writes have waited, without the pauses of this node. Each check advances it."""
        self._contact_ms = 0
        """The time of that clock at which a wait last ended, or a candidate was neither silent nor refusing."""
        self._spare: list[NodeId] | None = None
        """The candidates that the writes did not need, if the present step has finished any."""
        self.check_at = NEVER

    def add(self, write: "Write") -> None:
        self.waiting.append(write)

    def pop_finished(self, state: ReplicaState) -> list["Write"]:
        """Remove and return the writes that a candidate has on disk; all, if there is no candidate."""
        links = candidates(state)
        finished = []
        while self.waiting and (not links or _is_copied(self.waiting[0], links)):
            finished.append(self.waiting.popleft())
            self._contact_ms = self._clock_ms
            self.has_dropped_writes = False

        if finished:
            self._spare = [link.peer for link in links if not descends(link.vector, finished[-1].extent)]
        return finished

    def follow_up(self, state: ReplicaState, now: Millis, out: Effects) -> bool:
        """End a step: see that the waiting writes reach a candidate. Return whether the candidates are overdue now."""
        if self._spare is not None:
            state.spares.on_answered(now, self._spare)
            self._spare = None
        if not self.waiting:
            self.check_at = NEVER
            self._standstills.clear()
            return False

        links = candidates(state)
        if links and not any(link.scope for link in links):  # the topology sends them through a distant leader
            links[0].forward(state, {state.actor}, out)

        if self.check_at == NEVER:
            self.check_at = Millis(now + CHECK_MS)
        return self.check_at <= now and self._check(state, links, now, out)

    def _check(self, state: ReplicaState, links: list[Link], now: Millis, out: Effects) -> bool:
        checked_at = Millis(self.check_at - CHECK_MS)
        self._clock_ms += min(now - checked_at, COUNTED_MS_MAX)
        self.check_at = Millis(now + CHECK_MS)
        self._drop_late_writes(now)

        if any(self._is_awaited(state, link, checked_at) for link in links):
            self._contact_ms = self._clock_ms
        if self._clock_ms - self._contact_ms >= SILENCE_MS:
            for link in links:
                link.overdue = state.vector
            return True

        for link in links:
            if link.peer in state.spares.resting:
                self._standstills.pop(link, None)
            else:
                self._resend_if_stuck(state, link, now, out)
        return False

    def _drop_late_writes(self, now: Millis) -> None:
        """Bound the queue beside a disk that hangs. The last late write stays: its copy proves the earlier ones."""
        waiting = self.waiting
        while len(waiting) > 1 and max(waiting[0].request.deadline, waiting[1].request.deadline) <= now:
            waiting.popleft()
            self.has_dropped_writes = True

    def _is_awaited(self, state: ReplicaState, link: Link, since: Millis) -> bool:
        """Return whether a candidate has been neither silent nor refusing since a time."""
        standstill = self._standstills.get(link)
        if standstill is not None and standstill.refusals >= REFUSALS_MAX:
            return False
        transit = state.settings.transit
        return transit.is_in_contact(link.peer, since) and not transit.has_full_disk(link.peer)

    def _resend_if_stuck(self, state: ReplicaState, link: Link, now: Millis, out: Effects) -> None:
        """Send a candidate what it lacks, if it has received the earlier messages and applied no write of this one."""
        before = self._standstills.get(link)
        refusals = 0
        if before is not None and before.vector.get(state.actor) == link.vector.get(state.actor):
            if state.settings.transit.is_under_way(link.peer, before.since, now):
                return
            missing = (actor for actor, count in state.vector.items() if link.vector.get(actor, 0) < count)
            stuck = {actor for actor in missing if before.vector.get(actor) == link.vector.get(actor)}
            link.forward(state, stuck, out, again=True)
            refusals = before.refusals + 1 if before.vector == link.vector else 0
        self._standstills[link] = _Standstill(link.vector, now, refusals)


def _is_copied(write: "Write", links: list[Link]) -> bool:
    return any(descends(link.vector, write.extent) for link in links)
