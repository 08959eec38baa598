"""Stores the records of committed transactions (`transactions/intents.py`). No limit refuses them.

A transaction commits in a hidden keyspace in leader mode, whose leader then publishes each write to the leaderless
replicas. The record already has its dot, so a repeated publication changes nothing.
"""

from typing import TYPE_CHECKING

from kvstore.core.errors import Corruption, QuorumUnreachable
from kvstore.core.ids import Instant
from kvstore.replication.leaderless.effects import Effects, PublicationRequested, Refused
from kvstore.replication.leaderless.writes import Write, WriteGroup

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica


def on_publication_requested(
    replica: "LeaderlessReplica", now: Instant, request: PublicationRequested, out: Effects
) -> None:
    """Merge the records, and replicate the results like those of a write."""
    try:
        replica.check_writable(request.needed, sloppy=False)
        replica.merge(request.records)
    except (Corruption, QuorumUnreachable) as error:
        for key, _ in request.records:
            replica.known_or_unknown(key)  # starts the repair of a damaged row
        out.replies.append((request.request_id, Refused(error)))
        return
    records = [(key, replica.table.record(key)) for key, _ in request.records]
    if not replica.step_log:  # a repetition waits for a log entry, too
        replica.step_log.log(records)
    waiting = WriteGroup([Write(request.request_id, request.needed, [], 0, request.deadline, sloppy=False)])
    replica.write_replicator.begin(replica, now, records, replica.written_peers, waiting, out, sloppy=False)
