"""Checks the consistency that a request asks of a multileader partition. The partition calls this for each request.

Every replica is a leader. A write is executed by one of them, and can wait until it is on the disks of others. A read
is always answered by one leader alone.
"""

from kvstore.core.errors import ConsistencyNotSupported, InvalidRequest
from kvstore.node.step.requests import Acks, PageRequest, ReadLevel, ReadRequest, Sloppy, WriteRequest
from kvstore.partitioning.keyspaces import Settings, majority_of
from kvstore.replication.multileader.membership import ALL_LEADERS


def required_disks(request: WriteRequest, settings: Settings, leaders: int) -> int:
    """Return how many leaders must have a write on disk before it is acknowledged.

    `settings` are those of the keyspace. Raises InvalidRequest or ConsistencyNotSupported.
    """
    if request.sloppy == Sloppy.YES:
        raise ConsistencyNotSupported("a multileader keyspace keeps no hints: ask for one, quorum or all")
    most = max(leaders, settings.replicas)  # the setting rises before the partitions grow
    if request.write_quorum > most:
        raise InvalidRequest(f"a write on {request.write_quorum} disks: the keyspace has {most} leaders")
    if request.write_quorum:
        return request.write_quorum
    match request.acks:
        case Acks.MAJORITY:
            return majority_of(leaders)
        case Acks.ALL:
            return ALL_LEADERS
    return settings.w if request.acks == Acks.DEFAULT else 1


def check_one_disk_suffices(request: WriteRequest) -> None:
    """Raise ConsistencyNotSupported if a write at an offline leader asks for the disks of its cluster."""
    if request.write_quorum > 1 or request.acks in (Acks.MAJORITY, Acks.ALL):
        raise ConsistencyNotSupported(
            "an offline leader acknowledges a write with its own disk, and cannot wait for a quorum; nothing was "
            "written: leave `write` out, and call sync() afterwards"
        )


def wants_second_copy(request: WriteRequest, settings: Settings) -> bool:
    """Return whether a write waits for a near replica, because neither it nor its keyspace names a quorum."""
    return settings.wants_second_copy and not request.write_quorum and request.acks == Acks.DEFAULT


def check_read_level(request: ReadRequest | PageRequest) -> None:
    """Raise ConsistencyNotSupported if a read asks for more than one leader can promise."""
    if request.level not in (ReadLevel.DEFAULT, ReadLevel.FOLLOWER) or request.read_quorum > 1:
        raise ConsistencyNotSupported(
            "a multileader keyspace is read at one leader, which has its own writes at once and those of others "
            "a little later: ask for read=one, or set no level"
        )
