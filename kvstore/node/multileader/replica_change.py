"""Reports how far a multileader replica is with a replica change, which moves its partition to other nodes.

The node sends these reports to the metadata leader, which begins the next step when all replicas are done:

    admitting  All leaders learn of the ones that arrive, and report their clocks.
    copying    The arriving leaders fetch the records.
    joint      Each old leader waits until the arriving ones have what it had applied.
    switching  The arriving leaders serve clients, in place of the ones that leave.
    closing    The leaving leaders wait until the others have all their writes.
    removing   The remaining leaders confirm the result.

A report that is not done says in words what the replica waits for; operators see that in the status of the change.
"""

from typing import Final

from kvstore.clocks.hybrid_clock import HybridClock, Timestamp
from kvstore.partitioning.replica_change import (
    MULTILEADER_ADMITTING,
    MULTILEADER_CLOSING,
    MULTILEADER_COPYING,
    MULTILEADER_JOINT,
    Progress,
    ReplicaChange,
)
from kvstore.replication.multileader.membership import closing_waits_for, copying_waits_for, joint_waits_for
from kvstore.replication.multileader.replica import MultileaderReplica

_TIMESTAMP_BYTES: Final = 8


def progress_of(replica: MultileaderReplica, change: ReplicaChange, missing_merge_function: str) -> Progress:
    """Return how far a replica is with the present step."""
    step = change.present_step
    waits_for = ""
    if step is MULTILEADER_ADMITTING:
        return Progress(True, value=replica.clock.latest.to_bytes(_TIMESTAMP_BYTES))
    if step is MULTILEADER_COPYING and replica.me in change.arriving:
        waits_for = copying_waits_for(replica)
        if missing_merge_function:
            waits_for = f"it lacks the merge function {missing_merge_function}: install it, or cancel the change"
    elif step is MULTILEADER_JOINT:
        waits_for = joint_waits_for(replica)
    elif step is MULTILEADER_CLOSING and replica.me in change.leaving:
        waits_for = closing_waits_for(replica)
    return Progress(not waits_for, waits_for, replica.fetched_bytes if replica.me in change.arriving else 0)


def observe_clocks(clock: HybridClock, change: ReplicaChange | None) -> None:
    """Advance the clock to those that the leaders reported with the admission.

    The timestamps of collected tombstones are in no record. A later write must have a larger timestamp all the same,
    because some leaders may still have such a tombstone.
    """
    for value in change.values.values() if change is not None else ():
        clock.observe(Timestamp(int.from_bytes(value)))
