"""The part of a multileader replica in a change of replicas: reports its progress with each step.

`replication/multileader/membership.py` explains the steps.
"""

from typing import TYPE_CHECKING, Final

from kvstore.core.hybrid_clock import HybridClock, Stamp
from kvstore.placement.replica_change import (
    MULTILEADER_ADMITTING,
    MULTILEADER_CLOSING,
    MULTILEADER_COPYING,
    MULTILEADER_JOINT,
    Progress,
    ReplicaChange,
)
from kvstore.replication.multileader.membership import closing_waits_for, copying_waits_for, joint_waits_for

if TYPE_CHECKING:
    from kvstore.node.multileader.partition import MultileaderPartition

_STAMP_BYTES: Final = 8


def progress_of(host: "MultileaderPartition", change: ReplicaChange) -> Progress:
    """Return how far a replica is with the present step."""
    replica, step, waits_for = host.replica, change.present_step, ""
    if step is MULTILEADER_ADMITTING:
        return Progress(True, value=replica.clock.latest.to_bytes(_STAMP_BYTES))
    if step is MULTILEADER_COPYING and replica.me in change.arriving:
        waits_for = copying_waits_for(replica)
        if host.missing_merge_function:
            waits_for = f"it lacks the merge function {host.missing_merge_function}: install it, or cancel the change"
    elif step is MULTILEADER_JOINT:
        waits_for = joint_waits_for(replica)
    elif step is MULTILEADER_CLOSING and replica.me in change.leaving:
        waits_for = closing_waits_for(replica)
    return Progress(not waits_for, waits_for, replica.fetched_bytes if replica.me in change.arriving else 0)


def observe_clocks(clock: HybridClock, change: ReplicaChange | None) -> None:
    """Advance the clock to those that the leaders reported with the admission.

    The stamps of collected tombstones are in no record. A later write must have a larger stamp all the same, because
    some leaders may still have such a tombstone.
    """
    for value in change.values.values() if change is not None else ():
        clock.observe(Stamp(int.from_bytes(value)))
