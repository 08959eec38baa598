"""Decides when the writes that the replicas of a node have collected become log entries.

They are held back while the disk is busy, since an entry could not be written any sooner; and while earlier entries are
undecided, or on too few disks, for `GATHER_MS` or `GATHER_COMMANDS` at most. So all partitions that a node leads or
coordinates propose at the same time, and share the frames, commits and wake-ups of three nodes. A single writer never
waits.
"""

from collections import deque

from kvstore.core.ids import GroupId, Millis
from kvstore.node.leaderless.hint_stores import HintStoreHost
from kvstore.node.replica_factory import DataHost, Host
from kvstore.node.step_output import StepOutput

GATHER_COMMANDS = 128
GATHER_MS = 3
"""Longest delay: above the commits of a few disks one after the other, and far below the latency between cities."""


class WriteGathering:
    """The replicas with collected writes, and those whose entries are undecided."""

    def __init__(self) -> None:
        self._gathering: dict[GroupId, DataHost] = {}
        self._proposed: deque[DataHost] = deque()
        self._proposed_at = Millis(0)
        self.commands = 0
        """Commands that wait to become log entries."""

    def begin_step(self, now: Millis, touched: dict[GroupId, Host | HintStoreHost], *, disk_is_busy: bool) -> bool:
        """Return whether collected writes are proposed in this step. If so, their replicas are added to `touched`."""
        while self._proposed and not self._proposed[0].has_proposed:
            self._proposed.popleft()
        if disk_is_busy or (self._proposed and self.commands < GATHER_COMMANDS and now - self._proposed_at < GATHER_MS):
            return False
        self.commands = 0
        if self._gathering:
            touched.update(self._gathering)
            self._gathering.clear()
        return True

    def finish(self, out: StepOutput, host: DataHost, *, may_propose: bool) -> None:
        """Let a replica propose and answer."""
        if host.finish(out, may_propose=may_propose):
            self._proposed.append(host)
            self._proposed_at = out.now.monotonic
        if host.has_collected_writes:
            self._gathering[host.group] = host

    def propose_at(self, now: Millis) -> Millis | None:
        """Return when collected writes are proposed; None if there are none, or if only the disk delays them."""
        end = Millis(self._proposed_at + GATHER_MS)
        return end if self._gathering and end > now else None

    def remove(self, host: Host) -> None:
        """Remove a replica that was closed."""
        self._gathering.pop(host.group, None)
        self._proposed = deque(each for each in self._proposed if each is not host)
