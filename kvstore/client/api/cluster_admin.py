"""AsyncClusterAdmin: changes the members of a cluster and the placement of its replicas."""

from asyncio import sleep
from collections.abc import AsyncIterator, Callable, Sequence
from math import inf
from typing import Any, Final

import msgspec

from kvstore.client.api.keyspace_sizes import fetch_sizes
from kvstore.client.basics.argument_checks import build_message, check_count
from kvstore.client.basics.deadlines import Duration, seconds_of
from kvstore.client.foundation.foundation import keyspace_foundation
from kvstore.client.rpc.admin_calls import call_admin, fetch_ring
from kvstore.client.rpc.chosen_node import call_chosen_node
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.values.results import MAINTENANCE_TIMEOUT_S, CompactionResult, ConsumerGroup
from kvstore.core.errors import ChangeIncomplete, InvalidRequest, KvError
from kvstore.data_model.size_reports import KeyspaceBytes
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.layers.groups.group_lag import list_groups
from kvstore.layers.groups.group_state import delete_group
from kvstore.planning.cluster_plan import ClusterPlan
from kvstore.planning.recovery_plan import RecoveryPlan
from kvstore.v1 import admin_pb2 as pb

POLL_INTERVAL_S: Final = 0.25
POLL_PAUSE_FACTOR: Final = 10
POLL_INTERVAL_S_MAX: Final = 2.0
"""The pause grows with the time of the last request: a plan of many partitions keeps the metadata's leader busy."""
RECOVERY_TIMEOUT_S: Final = 60.0
COMPACTION_TIMEOUT_S: Final = 3_600.0
_PLANS = msgspec.json.Decoder(ClusterPlan)


class AsyncClusterAdmin:
    """The members of a cluster and its plan. `db.cluster` returns it.

        await db.cluster.leave("n4")
        plan = await db.cluster.plan()
        await db.cluster.commit(version=plan.version)
        await db.cluster.wait()

    `leave`, `replace`, `set_weight`, `set_replicas` and `rebalance` stage a change: nothing moves before `commit`.
    Methods return the plan after their effect, and may be repeated. They raise InvalidRequest with the reason of a
    refusal, and Unavailable while the metadata group has no majority.
    """

    def __init__(self, runtime: ClientRuntime, deadline: Callable[[Duration | None], float]) -> None:
        self._runtime = runtime
        self._deadline = deadline
        self._pause_s = POLL_INTERVAL_S

    async def plan(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Return the members, the staged and committed changes, and the moves that are running or still to come."""
        return await self._request(timeout)

    async def leave(self, node: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage the removal of a node. Its replicas move to other nodes first."""
        return await self._request(timeout, leave=node)

    async def replace(self, node: str, successor: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage the replacement of a node that is lost for good by one that has joined. The lost one cannot return."""
        return await self._request(timeout, replace=build_message(pb.ReplaceNode, node=node, successor=successor))

    async def set_weight(self, node: str, weight: int, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage another share of the replicas for a node. The default weight is 100."""
        change = build_message(pb.NodeWeight, node=node, weight=check_count("weight", weight))
        return await self._request(timeout, weight=change)

    async def set_replicas(self, keyspace: str, replicas: int, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage another number of replicas for a keyspace."""
        change = build_message(pb.KeyspaceReplicas, keyspace=keyspace, replicas=check_count("replicas", replicas))
        return await self._request(timeout, replicas=change)

    async def rebalance(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage one round of balancing. It also runs while automatic balancing is off."""
        return await self._request(timeout, rebalance=True)

    async def commit(self, *, force: bool = False, version: int = 0, timeout: Duration | None = None) -> ClusterPlan:
        """Commit the staged changes. This does not wait for the moves; see `wait`.

        `force` accepts what `needs_force` of the plan lists. With the `version` of a plan, the commit is refused if
        other changes were staged since.
        """
        commit = build_message(pb.CommitPlan, force=force, version=check_count("version", version))
        return await self._request(timeout, commit=commit)

    async def clear(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Discard the staged changes."""
        return await self._request(timeout, clear=True)

    async def pause(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Begin no further moves until `resume`. Running moves finish as usual."""
        return await self._request(timeout, paused=True)

    async def resume(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Continue after `pause`."""
        return await self._request(timeout, paused=False)

    async def cancel(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Cancel the committed changes and the running moves. Replicas that have moved stay, and so do dead nodes."""
        return await self._request(timeout, cancel=True)

    async def drain(self, node: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Announce the maintenance of a node, which lasts until `undrain`, and begin to move its leaderships away.

        Its replicas are not rebuilt on other nodes, however long it is down. It may be down already.
        """
        return await self._request(timeout, drain=node)

    async def undrain(self, node: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """End the maintenance of a node: it may lead again, and its replicas are rebuilt if it stays down."""
        return await self._request(timeout, undrain=node)

    async def stop_obstacles(self, node: str, *, timeout: Duration | None = None) -> list[str]:
        """Return the quorums that would be lost if this member stopped now. It may stop if the list is empty."""
        if not node:
            raise InvalidRequest("node: expected the id of a member, got an empty one")
        request = build_message(pb.StatusRequest, may_stop=node)
        reply = await call_admin(self._runtime, request, self._deadline(timeout), repeatable=True)
        return list(reply.stop_check.obstacles)

    async def set_balancing(self, enabled: bool, *, timeout: Duration | None = None) -> ClusterPlan:
        """Switch automatic balancing on or off."""
        return await self._request(timeout, balancing=enabled)

    async def gather(self, keyspace: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Begin to move a keyspace in mode `leader` into one Raft group, and keep it there until `spread`.

        Its transactions and batches then cost as little as on three nodes, but it uses only as many nodes as it has
        replicas. For a leaderless keyspace, this applies to its transactions. It does not wait for the moves.
        """
        return await self._request(timeout, gather=keyspace)

    async def spread(self, keyspace: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Let a keyspace use all nodes, also after `gather`, and even if its load is mainly transactions.

        This begins a round of balancing if the cluster has more nodes than the keyspace has replicas.
        """
        return await self._request(timeout, spread=keyspace)

    async def move(self, group: int, replicas: Sequence[str], *, timeout: Duration | None = None) -> None:
        """Begin to move a partition to these nodes at once, without a plan. The first is the preferred leader.

        `group` is that of `partitions()` or `where()`. In mode `leader`, all partitions of its Raft group move along.
        Automatic balancing may move them again.
        """
        if isinstance(replicas, str) or not replicas:
            raise InvalidRequest(f"replicas must be a list of at least one node, got {replicas!r}")
        request = build_message(pb.MoveReplicasRequest, group=check_count("group", group), replicas=replicas)
        await call_admin(self._runtime, request, self._deadline(timeout), repeatable=False)

    async def keyspace_sizes(self, *, timeout: Duration | None = None) -> dict[str, KeyspaceBytes]:
        """Return the size of each keyspace in which the user has a right, by its name.

        Nodes measure a size when it is requested, at about 10,000 keys a second. The call waits for up to 3 seconds.
        A keyspace that takes longer has its earlier size or none, and `is_being_measured`.
        """
        return await fetch_sizes(self._runtime, self._deadline(timeout))

    async def consumer_groups(self, *, timeout: Duration | None = None) -> list[ConsumerGroup]:
        """Return the consumer groups of all keyspaces, running or not, and how far each is behind.

        It needs the right to read `watch-groups` and the watched keyspaces. The default timeout is one minute.
        """
        deadline = self._deadline(MAINTENANCE_TIMEOUT_S if timeout is None else timeout)
        return await list_groups(keyspace_foundation(self._runtime, WATCH_GROUPS), deadline)

    async def delete_consumer_group(self, keyspace: str, name: str, *, timeout: Duration | None = None) -> bool:
        """Delete a consumer group, so that the keyspace no longer keeps events for it. Return whether it existed.

        Raises InvalidRequest while it has consumers. A later watch with this name begins a new group.
        """
        return await delete_group(keyspace_foundation(self._runtime, keyspace), name, self._deadline(timeout))

    async def compact(self, node: str, *, timeout: Duration | None = None) -> CompactionResult:
        """Let a running node return the unused space of its data file to the file system.

        Its writes may stall while it copies the data, so compact one node at a time. Raises StorageFull if the disk has
        no room for the copy, or Unavailable if this client does not reach the node. The default timeout is one hour.
        """
        await self._runtime.ready(self._deadline(timeout))
        deadline = self._deadline(COMPACTION_TIMEOUT_S if timeout is None else timeout)
        request = build_message(pb.CompactRequest, node=node)
        return CompactionResult.of(await call_chosen_node(self._runtime, node, request, deadline))

    async def plan_recovery(self, *lost_nodes: str, timeout: Duration | None = None) -> RecoveryPlan:
        """Return the partitions that have no quorum without these nodes, and what is left of each. Changes nothing."""
        return await self._recover(lost_nodes, timeout, execute=False)

    async def recover(self, *lost_nodes: str, timeout: Duration | None = None) -> RecoveryPlan:
        """Declare these nodes dead, and let partitions without a quorum continue with what is left of them.

        Acknowledged writes may be lost for good: see `plan_recovery` first. If the result `needs_timeline`, this client
        is closed, and all clients must be created again. Raises InvalidRequest if nothing was changed; after
        OutcomeUnknown, call it again with a new client. The default timeout is 60 s.
        """
        await self._runtime.ready(self._deadline(timeout))
        known = self._runtime.cluster_map
        # A recovery may change the timeline, the id of the cluster's history. The client would refuse such a cluster,
        # but must stay connected for the reply.
        timeline = known.timeline
        known.expects_new_timeline = True
        plan = RecoveryPlan()
        try:
            plan = await self._recover(lost_nodes, timeout, execute=True)
        finally:
            known.expects_new_timeline = False
            if plan.needs_timeline or known.timeline != timeline:
                await self._runtime.close()
        return plan

    async def _recover(self, lost_nodes: Sequence[str], timeout: Duration | None, *, execute: bool) -> RecoveryPlan:
        request = build_message(pb.RecoverRequest, lost_nodes=lost_nodes, execute=execute)
        deadline = self._deadline(RECOVERY_TIMEOUT_S if timeout is None else timeout)
        reply = await call_admin(self._runtime, request, deadline, repeatable=not execute)
        return msgspec.json.decode(reply.plan_json, type=RecoveryPlan)

    async def acknowledge_loss(self, *, timeout: Duration | None = None) -> list[str]:
        """Clear the reports of lost writes in `status()`. The files with these writes stay on the nodes.

        Return the nodes that did not answer: they may go on reporting.
        """
        reply = await call_admin(self._runtime, pb.AcknowledgeLossRequest(), self._deadline(timeout), repeatable=True)
        return list(reply.silent)

    async def wait(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Wait until no split is running, and no move is running or due; without `timeout`, for any time.

        Raises ChangeIncomplete at the timeout, with what the moves wait for. They continue.
        """
        ends_at = self._end_of(timeout)
        plan = await self._poll(None, ends_at)
        while not plan.is_settled:
            plan = await self._poll(plan, ends_at)
        await fetch_ring(self._runtime, self._deadline(None), latest=True)
        return plan

    async def progress(self, *, timeout: Duration | None = None) -> AsyncIterator[ClusterPlan]:
        """Yield the plan up to four times a second, until the caller stops. Raises ChangeIncomplete at the timeout."""
        ends_at = self._end_of(timeout)
        plan = None
        while True:
            plan = await self._poll(plan, ends_at)
            yield plan

    def _end_of(self, timeout: Duration | None) -> float:
        return inf if timeout is None else self._runtime.clock() + seconds_of(timeout, "timeout")

    async def _poll(self, last: ClusterPlan | None, ends_at: float) -> ClusterPlan:
        """Return the plan after a pause. While none is available, return the last one with the reason."""
        if last is None:
            return await self._request(None)
        if self._runtime.clock() >= ends_at:
            hand_overs = f" and {last.hand_overs} hand-overs" if last.hand_overs else ""
            reasons = "; ".join(obstacles(last)) or f"{len(last.running) + len(last.moves)} moves{hand_overs} remain"
            raise ChangeIncomplete(f"the change continues after the timeout: {last.split or reasons}")

        await sleep(max(POLL_INTERVAL_S, min(self._pause_s, ends_at - self._runtime.clock())))
        began = self._runtime.clock()
        try:
            plan = await self._request(None)
        except KvError as error:
            if not error.retryable:
                raise
            return msgspec.structs.replace(last, waits_for=(f"the plan cannot be read: {error}",))

        self._pause_s = min(POLL_INTERVAL_S_MAX, POLL_PAUSE_FACTOR * (self._runtime.clock() - began))
        return plan

    async def _request(self, timeout: Duration | None, **action: Any) -> ClusterPlan:
        request = build_message(pb.PlanRequest, **action)
        reply = await call_admin(self._runtime, request, self._deadline(timeout), repeatable=True)
        return _PLANS.decode(reply.plan_json)


def obstacles(plan: ClusterPlan) -> list[str]:
    """Return what the moves of a plan wait for, each running one with its partitions and its step."""
    running = [
        f"{each.move.what} ({each.step}): {', '.join(each.waits_for)}" for each in plan.running if each.waits_for
    ]
    return [*running, *plan.waits_for]
