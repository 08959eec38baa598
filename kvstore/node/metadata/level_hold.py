"""This node's hold of the format level, which keeps the way back to the last release open.

A hold is a row on each node's disk, and one node with it is enough. It is not replicated by group 0, so that it can be
set and released without a majority. Instead, a node that starts takes the hold of any peer: it may just have been
upgraded, or have lost its disk.

    row u := record("")                  a hold that lasts until it is released
    row u := record("healthy " number)   a hold that ends after this many more milliseconds of health
    row u := record("released " number)  no hold; embedded databases of earlier releases wrote it

A row that cannot be read counts as a hold without an end.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvstore.core.errors import Corruption
from kvstore.core.ids import Millis
from kvstore.node.peers.liveness import Liveness
from kvstore.node.step.output import StepOutput
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import Reader
from kvstore.storage.keys import LEVEL_HOLD

COUNT_INTERVAL_MS: Final = 60_000
"""How often a hold with an end checks the node's health and stores its rest. A restart loses at most one interval."""
NO_END: Final = 0
_HEALTHY: Final = b"healthy "
_RELEASED: Final = b"released"


def stored_hold(reader: Reader) -> int | None:
    """Return the milliseconds that are left of the hold on a disk, or `NO_END`; None if there is no hold."""
    row = reader.get(LEVEL_HOLD)
    if row is None:
        return None
    with suppress(Corruption, ValueError):
        body = bytes(verified_body(row, "the hold of the format level"))
        if body.startswith(_RELEASED):
            return None
        if body.startswith(_HEALTHY):
            return int(body.removeprefix(_HEALTHY))
    return NO_END


class LevelHold:
    """Stores the hold, and keeps it in `liveness`, whose heartbeats announce it."""

    def __init__(self, reader: Reader, liveness: Liveness, *, is_configured: bool) -> None:
        """`is_configured`: the setting `cluster.hold_level` holds the level from the start, without an end."""
        self._liveness = liveness
        self._count_at: Millis | None = None
        self.has_expired = False
        """Whether the latest hold has ended by itself."""
        self._announce(NO_END if is_configured else stored_hold(reader))
        self._is_starting = not liveness.holds_level
        """Whether the node has started without a hold, and may still take that of a peer."""

    def set(self, out: StepOutput, left_ms: int | None) -> None:
        """Replace the hold by one of this length, or of `NO_END`. None releases it."""
        self._is_starting = self.has_expired = False
        self._store(out, left_ms)

    def take_from_peers(self, out: StepOutput) -> None:
        """Store the longest hold that a peer announces at this node's start. A later one could undo a release."""
        liveness = self._liveness
        if not self._is_starting or not liveness.identity.founded:
            return
        holds = [peer.hold_left_ms for peer in liveness.peers.values() if peer.holds_level]

        # The peer that has spoken first may have been away when its hold was replaced by a longer one.
        taken = [liveness.hold_left_ms] if liveness.holds_level else []
        longest = NO_END if NO_END in holds + taken else max(holds + taken, default=None)
        if longest is not None and longest not in taken:
            self._store(out, longest)
        self._is_starting = any(map(liveness.awaits_heartbeat, liveness.peers))

    def count_down(self, out: StepOutput, is_healthy: Callable[[], bool]) -> None:
        """Shorten a hold with an end by each interval after which the node is healthy.

        It counts intervals, so neither a wrong wall clock nor the time for which the node was stopped ends a hold.
        """
        left_ms = self._liveness.hold_left_ms
        now = out.now.monotonic
        if left_ms == NO_END or (self._count_at is not None and now < self._count_at):
            return

        has_run_for_interval = self._count_at is not None
        if has_run_for_interval and is_healthy():
            self.has_expired = left_ms <= COUNT_INTERVAL_MS
            self._is_starting = False  # or it would take the hold again from a peer that has a little more left
            self._store(out, None if self.has_expired else left_ms - COUNT_INTERVAL_MS)
        self._count_at = Millis(now + COUNT_INTERVAL_MS)

    def _store(self, out: StepOutput, left_ms: int | None) -> None:
        self._announce(left_ms)
        self._count_at = None
        if left_ms is None:
            out.batch.delete(LEVEL_HOLD)
        else:
            out.batch.put(LEVEL_HOLD, with_checksum(b"" if left_ms == NO_END else b"%s%d" % (_HEALTHY, left_ms)))

    def _announce(self, left_ms: int | None) -> None:
        self._liveness.announce_level_hold(is_held=left_ms is not None, left_ms=left_ms or NO_END)
