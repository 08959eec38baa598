"""The monotonic clock that continues while the machine is suspended, as leases and locks expire meanwhile.

That is CLOCK_BOOTTIME on Linux, CLOCK_MONOTONIC on macOS, and `time.monotonic` on Windows.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

CLOCK_ID: Final[int] = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", 0))
"""The argument of `clock_gettime`, which Windows does not have."""

seconds_since_boot: Final[Callable[[], float]] = (
    partial(time.clock_gettime, CLOCK_ID) if hasattr(time, "clock_gettime") else time.monotonic
)
