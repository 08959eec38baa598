"""Reconciles the fields by which a request asks for durability or freshness.

A node reads only one of them: `acks` and `level` under a leader, and otherwise the quorums if they are set. So the
strongest demand moves to that field, or the request is refused.
"""

from kvstore.client.routes.request_modes import ReadMode
from kvstore.core.errors import ConsistencyNotSupported, InvalidRequest
from kvstore.partitioning.keyspaces import Settings, majority_of
from kvstore.v1 import kv_pb2 as pb

Write = pb.PutRequest | pb.DeleteRequest | pb.UpdateRequest | pb.PutManyRequest

_ACKS = {"leader": pb.ACKS_LEADER, "majority": pb.ACKS_MAJORITY, "all": pb.ACKS_ALL}


def reconcile_write(request: Write, settings: Settings) -> None:
    """Change a request so that its write satisfies both `acks` and `write_quorum`. Raises InvalidRequest."""
    if request.acks not in pb.Acks.values() or request.sloppy not in pb.Sloppy.values():
        raise InvalidRequest("acks or sloppy has a value that kv.proto does not define; nothing was written")
    quorum = request.write_quorum
    if not quorum:
        return

    replicas = settings.replicas
    if quorum > replicas:
        raise InvalidRequest(f"write_quorum is {quorum}, but the keyspace has {replicas} replicas; nothing was written")

    disks = {pb.ACKS_LEADER: 1, pb.ACKS_MAJORITY: majority_of(replicas), pb.ACKS_ALL: replicas}
    if settings.mode == "leader":
        sufficient = min(acks for acks in disks if disks[acks] >= quorum)
        request.acks = max(sufficient, request.acks or _ACKS[settings.acks])
    elif disks.get(request.acks, 0) > quorum:
        request.write_quorum = 0


def reconciled_read(mode: ReadMode, settings: Settings) -> ReadMode:
    """Return a mode that satisfies `level`, `read_quorum` and `max_staleness_ms`. Raises ConsistencyNotSupported."""
    if settings.mode == "leader":
        # A linearizable read is at least as fresh as any quorum or bound.
        needs_quorum = mode.quorum > 1 and mode.level in (pb.READ_LEVEL_LEADER, pb.READ_LEVEL_FOLLOWER)
        needs_bound = mode.max_staleness_ms and mode.level == pb.READ_LEVEL_LEADER
        return mode._replace(level=pb.READ_LEVEL_LINEARIZABLE) if needs_quorum or needs_bound else mode

    quorums_overlap = (mode.quorum or settings.r) + settings.w > settings.replicas
    if mode.max_staleness_ms and not quorums_overlap:
        raise ConsistencyNotSupported(
            f"a {settings.mode} replica does not know how stale it is, and this read may miss acknowledged writes: "
            "leave max_staleness_ms out, or use a keyspace with a leader"
        )
    return mode
