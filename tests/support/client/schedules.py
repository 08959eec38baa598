"""Waits for the scheduled backups of real nodes."""

import time

TIMEOUT_S = 120


def eventually(read):
    """Return the first true result."""
    give_up_at = time.monotonic() + TIMEOUT_S
    while not (result := read()):
        assert time.monotonic() < give_up_at
        time.sleep(0.2)
    return result
