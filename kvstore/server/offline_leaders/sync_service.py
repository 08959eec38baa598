"""The gRPC service Sync: admits offline leaders, which are embedded databases that synchronize a keyspace.

`Lead` serves one connection: it checks the hello, replies with the table of replicas, and then exchanges writes. The
hello has a session, a random number by which copies of a database are detected (`partitioning/nodes.py`). The
database's side is in `home_cluster.py`.
"""

import logging
from collections.abc import Callable
from typing import Any

import grpc

from kvstore.access.rights import Right
from kvstore.clocks.causality import descends
from kvstore.clocks.encoding import decode_context
from kvstore.core.errors import (
    ClockTooFarAhead,
    ClonedLeader,
    Corruption,
    InvalidRequest,
    KvError,
    MalformedFrame,
    NotReady,
    UnknownKeyspace,
    WrongCluster,
    WrongTimeline,
)
from kvstore.core.format_levels import SERVED_LEVEL
from kvstore.core.ids import NodeId
from kvstore.core.text_format import quoted
from kvstore.node.status.offline_leaders import SyncProblem
from kvstore.node.step.requests import AdmitRequest, Failure
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.partitioning.nodes import JOIN_FROM_EMPTY_FOLDER, HomeTable, OfflineLeader
from kvstore.partitioning.ring import Ring
from kvstore.replication.multileader.replica import MultileaderReplica
from kvstore.server.access.caller import Caller
from kvstore.server.access.sync_rules import Messages, admit_sync_messages, check_offline_leader
from kvstore.server.access.views import unknown_keyspace_for
from kvstore.server.admin.api import AdminApi
from kvstore.server.metadata_changes import commit_change
from kvstore.server.offline_leaders.early_writes import without_early_change_sets
from kvstore.server.offline_leaders.sync_streams import SyncStream
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import sync_pb2 as pb
from kvstore.v1 import sync_pb2_grpc
from kvstore.wire.client_messages import encode_failure
from kvstore.wire.multileader_messages import encode_table

log = logging.getLogger("kvstore.server.sync")

_ADMIT_MS_MAX = 5_000
"""Milliseconds for the cluster to commit a session."""


class SyncService(sync_pb2_grpc.SyncServicer):
    """Implements proto/kvstore/v1/sync.proto."""

    def __init__(self, runtime: NodeRuntime, caller_of_call: Callable[[], Caller]) -> None:
        self._runtime = runtime
        self._caller_of_call = caller_of_call

    async def Lead(self, request_iterator: Any, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        try:
            first = await context.read()
            if first is grpc.aio.EOF or not first.HasField("hello"):
                raise MalformedFrame("the first message of an offline leader must be a hello")
            await self._admit(first.hello)
            table = self._table(first.hello)
            await context.write(self._welcome(table))
            await self._exchange(first.hello, table, context)
        except KvError as error:
            log.warning("an offline leader is refused: %s", error)
            await context.write(pb.SyncMessage(refused=encode_failure(Failure.of(error))))

    def _welcome(self, table: HomeTable) -> pb.SyncMessage:
        runtime = self._runtime
        has_time = runtime.node.liveness.clocks.is_checked and not runtime.node.clock_guard.is_ahead
        return pb.SyncMessage(
            welcome=True,
            table=encode_table(table),
            node=runtime.config.node.id,
            wall_ms=runtime.wall() if has_time else 0,
        )

    async def _admit(self, hello: pb.SyncHello) -> None:
        """Check a leader and begin its session. The status shows why a known one is refused. Raises KvError."""
        ring = self._ring()
        check_offline_leader(self._caller_of_call(), hello.keyspace, hello.prefix)
        if hello.cluster != ring.cluster:
            raise WrongCluster(f"this is cluster {ring.cluster!r}; {hello.name} leads a keyspace of {hello.cluster!r}")
        if hello.timeline != ring.timeline:
            raise WrongTimeline(
                f"the cluster is on timeline {ring.timeline:08x}, {hello.name} comes from {hello.timeline:08x}: it was "
                "recreated or restored since. Join it from an empty folder, and write the missing data again"
            )
        if hello.level < SERVED_LEVEL:  # such a leader would dial again after VersionSkew
            raise InvalidRequest(
                "this offline leader is older than version 1.0: upgrade its kvstore package, and open the folder "
                "again; its writes are kept"
            )
        _check_keyspace(ring, hello)

        known = _known_leader(ring, hello)
        if known is not None and known.prefix != hello.prefix:  # the rights were checked for the hello's prefix
            raise InvalidRequest(f"the offline leader {hello.name} has joined with another prefix: choose another name")

        problems = self._runtime.node.status.sync_problems
        try:
            replicas = self._replicas(ring, hello)
            if known is not None and hello.before and hello.maybe_copied_at:
                _check_not_behind(replicas, hello)
            if not self._is_current(ring, hello):
                await self._commit_session(hello)
        except ClonedLeader as error:
            if known is not None:
                problems[known.name] = SyncProblem.of_refusal(error, hello.waiting_writes)
            raise
        problems.pop(NodeId(hello.name), None)

    def _replicas(self, ring: Ring, hello: pb.SyncHello) -> dict[int, MultileaderReplica]:
        """Return the replicas of the keyspace on this node, by the numbers of their partitions."""
        keyspace = ring.keyspaces.get(hello.keyspace)
        partitions = keyspace.partitions if keyspace is not None else ()
        here = (self._runtime.node.replicas.multileader_partition(each.id) for each in partitions)
        return {number: partition.replica for number, partition in enumerate(here) if partition is not None}

    async def _commit_session(self, hello: pb.SyncHello) -> None:
        """Commit the session to the cluster metadata and wait until this node has applied it. Raises KvError."""
        runtime = self._runtime
        now = runtime.wall()
        leader = OfflineLeader(
            NodeId(hello.name), hello.session, hello.prefix, joined_ms=now, seen_ms=now, level=hello.level
        )
        try:
            await commit_change(runtime, AdmitRequest(hello.keyspace, leader, tuple(hello.before)), _ADMIT_MS_MAX)
        except UnknownKeyspace as error:
            raise unknown_keyspace_for(self._caller_of_call(), error) from None
        await AdminApi(runtime).wait_for_ring(lambda ring: self._is_current(ring, hello), _ADMIT_MS_MAX)

    async def _exchange(
        self, hello: pb.SyncHello, sent: HomeTable, context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        """Exchange messages until the leader disconnects or its session is no longer the current one."""
        caller = self._caller_of_call()

        async def admit(messages: Messages) -> Messages:
            try:
                return await admit_sync_messages(caller, self._runtime, messages)
            except ClockTooFarAhead:
                return await admit_sync_messages(caller, self._runtime, self._drop_early(stream, messages))

        stream = SyncStream(self._runtime, NodeId(hello.name), hello.keyspace, admit)

        def check_session() -> None:
            nonlocal sent
            is_allowed = all(caller.allows(right, hello.keyspace, hello.prefix) for right in (Right.READ, Right.WRITE))
            if not (is_allowed and self._is_current(self._ring(), hello)):
                stream.end()  # it reconnects, and is then refused with a reason
            elif not (table := self._table(hello)).has_same_content(sent):
                sent = table
                stream.send_table(table)

        self._runtime.watch_ring(check_session)
        self._runtime.gate.watch(check_session)
        check_session()  # the ring may have changed since `_admit`
        try:
            await stream.run(context.read, context.write)
        finally:
            self._runtime.unwatch_ring(check_session)
            self._runtime.gate.unwatch(check_session)

    def _drop_early(self, stream: SyncStream, messages: Messages) -> Messages:
        """Drop the writes whose timestamps are too far ahead, and report them to the leader and in the status."""
        node = self._runtime.node
        due, early_ms = without_early_change_sets(self._runtime, messages)
        if early_ms:
            stream.send_early(
                {node.replicas.place_of(partition_id).number: ms for partition_id, ms in early_ms.items()}
            )
            due_ms = self._runtime.wall() + max(early_ms.values())
            node.status.sync_problems[stream.peer] = SyncProblem.of_early_writes(due_ms)
        return due

    def _table(self, hello: pb.SyncHello) -> HomeTable:
        ring = self._ring()
        _check_keyspace(ring, hello)
        keyspace = ring.keyspace(hello.keyspace)
        return HomeTable.of(ring.epoch, ring.nodes.values(), keyspace.replica_lists(), keyspace.id, ring.level)

    def _ring(self) -> Ring:
        ring = self._runtime.client_ring
        if ring is None:
            raise NotReady("the node does not know the ring yet")
        return ring

    @staticmethod
    def _is_current(ring: Ring, hello: pb.SyncHello) -> bool:
        """Return whether the session is the last one that the cluster accepted for this leader, with this prefix."""
        known = _known_leader(ring, hello)
        return known is not None and (known.session, known.prefix) == (hello.session, hello.prefix)


def _check_keyspace(ring: Ring, hello: pb.SyncHello) -> None:
    """Refuse a leader of an earlier keyspace of the same name.

    Its counters would count twice, and deleted keys would return. Raises WrongTimeline or InvalidRequest, or NotReady
    if this node has the earlier keyspace.
    """
    keyspace = ring.keyspaces.get(hello.keyspace)
    if keyspace is None:
        return
    if hello.keyspace_id in (0, keyspace.id):
        _check_offline_copy(keyspace, knows_id=bool(hello.keyspace_id), has_hash_tags=hello.hash_tags)
        return
    if hello.keyspace_id > keyspace.id:
        raise NotReady(f"the node does not know the present keyspace {hello.keyspace!r} yet")
    raise WrongTimeline(
        f"the keyspace {hello.keyspace!r} was split, created anew or restored since this database joined it. Join it "
        "from an empty folder, and write the missing data again"
    )


def _check_offline_copy(keyspace: Keyspace, *, knows_id: bool, has_hash_tags: bool) -> None:
    """Refuse an offline leader whose folder may have keys in other partitions than the cluster.

    Raises InvalidRequest, because the leader would dial again after VersionSkew.
    """
    if keyspace.settings.hash_tags and not has_hash_tags and len(keyspace.partitions) > 1:
        reason = "has hash tags"
    elif keyspace.ancestors and not knows_id:
        reason = "was split"
    else:
        return
    raise InvalidRequest(
        f"keyspace {quoted(keyspace.name)} {reason}, and this folder was made by a version that cannot follow that; "
        "its data is kept. Upgrade the kvstore package, and join from an empty folder"
    )


def _check_not_behind(replicas: dict[int, MultileaderReplica], hello: pb.SyncHello) -> None:
    """Refuse a folder if another copy has confirmed deletes that it lacks: its writes could undo them.

    After a restart a replica does not know what the leader has confirmed. But it has collected only tombstones that the
    leader had, so a collected tombstone from after the folder was opened proves that another copy has confirmed it.
    Raises ClonedLeader or MalformedFrame.
    """
    for number, replica in replicas.items():
        try:
            vector = decode_context(hello.vectors[number])
        except (IndexError, Corruption) as error:
            raise MalformedFrame(f"the hello has no valid vector for partition {number}") from error
        link = replica.state.links.get(NodeId(hello.name))
        if link is not None and link.ever_sent_vector:
            is_behind = not descends(vector, link.vector)
        else:
            is_behind = replica.state.garbage.collected_timestamp > hello.maybe_copied_at
        if is_behind:
            raise ClonedLeader(
                f"the folder is an older copy of {hello.name}: {JOIN_FROM_EMPTY_FOLDER}", node=hello.name
            )


def _known_leader(ring: Ring, hello: pb.SyncHello) -> OfflineLeader | None:
    keyspace = ring.keyspaces.get(hello.keyspace)
    return next((each for each in keyspace.offline_leaders if each.name == hello.name), None) if keyspace else None
