"""Decides which expired values a write leaves, in the modes leaderless and multileader, where keys have siblings.

A replica may have missed a renewal (`renewals.py`). So it only *hides* a value that it finds expired: readers get a
tombstone, and a write leaves the value in place until no renewal can arrive any more.

The version of a read leaves hidden values out (`causality.context_for_reader`), which protects them even if their
renewal arrives before the write. But other contexts can cover such a value by accident, as those of release 1.0 do,
because a counter covers all earlier writes of its actor. The replica that accepts the write therefore decides,
whatever call has made it.
"""

from typing import Final

from kvstore.clocks.causality import Context, Sibling, Versions
from kvstore.clocks.hybrid_clock import Timestamp, wall_of

HIDDEN_MAX: Final = 64
"""Beyond this number, a key keeps the oldest hidden values, which a replica that is away may have, and the newest."""


def hidden_after_write(known: Versions, seen: Context, wall: int, final_until: int) -> list[Sibling]:
    """Return the hidden values that a write leaves.

    It removes those that its writer has named in `seen`, and those that had expired by `final_until`. No renewal of
    these can still arrive.
    """
    left = [
        each
        for each in known.siblings
        if final_until < each.expires <= wall and each.counter not in (seen.get(each.actor), seen.get(-each.actor))
    ]
    if len(left) > HIDDEN_MAX:
        left.sort(key=lambda each: each.expires)
        half = HIDDEN_MAX // 2

        # A replica that is away has the values that were alive when it left, however late they expire. These were
        # siblings at one time, so the limit of siblings bounds them.
        until = left[half - 1].expires
        left[half:-half] = [each for each in left[half:-half] if wall_of(Timestamp(each.timestamp)) < until]
    return left
