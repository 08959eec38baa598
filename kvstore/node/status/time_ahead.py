"""Says how far the time of leader mode is ahead of the wall clock (`clocks/running_time.py`), or the node's
time behind it (`clocks/held_jump.py`).
"""

from kvstore.core.format_levels import RUNNING_TIME
from kvstore.core.ids import Instant
from kvstore.node.peers.liveness import Liveness


def time_ahead_warnings(liveness: Liveness, now: Instant) -> list[str]:
    if held_ms := liveness.clocks.jump.held_ms:
        return [
            f"this clock has jumped {round(held_ms / 1000):,} s ahead, and the node keeps the earlier time; if the "
            "clock is wrong, correct it before you restart a node"
        ]

    running_ms = liveness.time_ahead_ms(now)
    standing_ms = liveness.running_time.logged - liveness.clocks.corrected(now).wall

    if running_ms >= 1_000:
        effect = "a ttl lasts about as long as usual, but dates are off by that much until the two meet"
    elif standing_ms > 2 * liveness.running_time.ahead_ms_max:  # two clocks that both count as right differ by less
        effect = (
            "values and locks do not expire until the two meet, unless most nodes have such timestamps and the format "
            f"level is {RUNNING_TIME.level}"
        )
    else:
        return []

    distance_s = round((running_ms or standing_ms) / 1000)
    return [f"the time of leader mode is {distance_s:,} s ahead of this clock, as a clock is or was wrong; {effect}"]
