"""Paces work that writes to the disk in slices: flushes, and the archive of a hand-over.

The caller reports when each begins and when it is on disk, and does not begin the next one before `pause_until`.
"""

from typing import Final

from kvstore.core.ids import Millis

PAUSE_FACTOR: Final = 3
"""The pause after a slice, as a multiple of the time that the slice took."""
PAUSE_MS_MAX: Final = 100
"""The longest pause, because slow disks need the time."""


class SlicePacer:
    """Pauses between slices. Without them, requests wait for the disk and the cores, all at the same time.

    At 5,000 writes a second, the slowest percent takes twice as long without pauses (`bench watch`).
    """

    def __init__(self, delay_ms_max: int) -> None:
        """There are no more pauses when the work has lasted for `delay_ms_max`."""
        self._delay_ms_max = delay_ms_max
        self._busy_since = Millis(0)
        self._slice_since = Millis(0)
        self.is_busy = False
        self._has_slice = False
        self.pause_until = Millis(0)

    def begin_slice(self, now: Millis) -> None:
        """Begin a slice, or continue it."""
        if not self.is_busy:
            self._busy_since = now
            self.is_busy = True
        if not self._has_slice:
            self._slice_since = now
            self._has_slice = True

    def end_slice(self, now: Millis) -> None:
        """Begin the pause after a slice that is on disk."""
        if self._has_slice:
            self._has_slice = False
            is_late = now - self._busy_since >= self._delay_ms_max
            pause = min(PAUSE_MS_MAX, PAUSE_FACTOR * (now - self._slice_since))
            self.pause_until = now if is_late else Millis(now + pause)

    def on_idle(self) -> None:
        """Handle that the work is done."""
        self.is_busy = False
