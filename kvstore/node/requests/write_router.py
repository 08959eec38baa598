"""Takes a write to this node's replica of its partition, or forwards it to a node that can accept it.

`RequestRouter` calls `write`. A batch is decoded and checked only on the node that accepts it. `forwarded` means that a
request came from a peer and not from a client. A replica that got work is *touched*, so that the node lets it propose
at the end of the step.

A write may also be the commit of a transaction, which has one *share* for each of its partitions. If one Raft group is
the *carrier* of them all, a single log entry decides it: a *joint commit*. Otherwise a coordinator runs a two-phase
commit.

The transactions of a leaderless keyspace commit to a hidden keyspace of *intents* (`core/intents.py`). The `Publisher`
then sends their values to the leaderless replicas, in a *publication*.
"""

from functools import partial
from itertools import chain

import msgspec

from kvstore.core.commands import PutBatch, encode
from kvstore.core.errors import ClockTooFarAhead, StorageFull, TransactionConflict
from kvstore.core.ids import GroupId, Index, KeyspaceId
from kvstore.core.request_failures import before_any_change
from kvstore.core.staged_names import is_intents
from kvstore.core.transaction_messages import (
    PLAIN_BATCHES,
    AnyBatch,
    CommitBatch,
    CommitRequest,
    PrepareRequest,
    Publication,
    Release,
)
from kvstore.node.causal.clock_refusals import ClockRefusals
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leader.serving.spanning import refusal
from kvstore.node.leader.state.edit_commands import check_edits
from kvstore.node.leader.txn.joint_commit import JointCommit
from kvstore.node.leader.txn.transaction_coordinator import TransactionCoordinators
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.leaderless.publisher import Publisher, check_in_time
from kvstore.node.members.clock_guard import ClockGuard
from kvstore.node.replicas.kinds import CausalReplica
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.default_ttl import share_with_ttl, with_default_ttl
from kvstore.node.requests.handles import is_client_handle
from kvstore.node.requests.intent_checks import check_intents
from kvstore.node.requests.messages import Acks, WriteRequest, Written
from kvstore.node.requests.older_clients import write_level
from kvstore.node.requests.open_requests import OpenRequests
from kvstore.node.requests.quota_exemptions import QuotaExemptions
from kvstore.node.requests.redirects import Redirects
from kvstore.node.requests.validation import (
    CheckRoom,
    check_crdt_level,
    check_format_level,
    check_renewal_level,
    check_transaction,
    check_write,
)
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.write_admission import WriteAdmission
from kvstore.placement.keyspace_table import Place
from kvstore.placement.keyspaces import Settings
from kvstore.placement.spreading import UsageCounter
from kvstore.txn.coordinator import Coordinator
from kvstore.txn.locks import TransactionId


class WriteRouter:
    """Counts what it accepts, in `operations` by kind and in `usage` by keyspace."""

    def __init__(
        self,
        *,
        replicas: Replicas,
        open_requests: OpenRequests,
        redirects: Redirects,
        transaction_coordinators: TransactionCoordinators,
        publisher: Publisher,
        clock_guard: ClockGuard,
        clock_refusals: ClockRefusals,
        write_admission: WriteAdmission,
        usage: UsageCounter,
        operations: dict[str, int],
        may_be_replaced: bool,
    ) -> None:
        self._replicas = replicas
        self._open_requests = open_requests
        self._redirects = redirects
        self._transaction_coordinators = transaction_coordinators
        self._publisher = publisher
        self._clock_guard = clock_guard
        self._clock_refusals = clock_refusals
        self._write_admission = write_admission
        self._quota_exemptions = QuotaExemptions(replicas, transaction_coordinators)
        self._usage = usage
        self._operations = operations
        self._may_be_replaced = may_be_replaced

    def write(self, out: StepOutput, handle: int, request: WriteRequest, forwarded: bool) -> None:
        """Route a write. If that raises KvError, nothing was done."""
        try:
            self._route(out, handle, request, forwarded)
        except StorageFull as refusal:
            if not refusal.quota_of:
                raise
            self._quota_exemptions.on_refused(out, handle, request, refusal)

    def _route(self, out: StepOutput, handle: int, request: WriteRequest, forwarded: bool) -> None:
        place = self._replicas.place_of(request.group)

        # Another node takes the write if the client asks for the first leader, if there is no replica here, or if this
        # one is a Raft follower.
        seeks_first_leader = request.to_first_leader and not forwarded
        if seeks_first_leader and self._redirects.forward_to_first_leader(out, handle, request, place):
            return
        partition = self._replicas.partition(request.group)
        if partition is None or (isinstance(partition, LeaderPartition) and not partition.carrier.raft.is_leader):
            known_leader = partition.raft.leader if partition is not None else None
            leader = known_leader or self._redirects.find_leader(out, place)
            self._redirects.to_leader(out, handle, request, leader, forwarded)
            return

        # The publisher takes a commit of intents over, and submits it again. That second request is this node's own.
        has_intents = is_intents(place.keyspace.settings.name)
        is_own = has_intents and not (forwarded or is_client_handle(handle))
        if has_intents and not is_own:
            timeout_ms = self._open_requests.remaining_ms(handle, out.now.monotonic)
            if self._publisher.commit(out, handle, request, timeout_ms):
                return

        with before_any_change:
            if place.keyspace.settings.ttl_ms:
                request = with_default_ttl(request, place.keyspace.settings.ttl_ms)
            batch = check_write(request, place, self._room_check_for(request))
            if type(batch) is not PutBatch:
                check_edits(batch, self._replicas.metadata.level)
                check_format_level(batch, self._replicas.metadata.level)
                if place.keyspace.settings.merges:
                    check_crdt_level(batch, self._replicas.metadata.level)
            if has_intents:
                self._check_intents(request, batch, place, is_own=is_own)

        # Three kinds of batches do not go into the partition's log as they are.
        if isinstance(batch, Publication):
            assert isinstance(partition, LeaderlessPartition), "only leaderless keyspaces have intents"
            self._publish(out, handle, request, place, partition, batch, forwarded)
            return
        if isinstance(batch, CommitBatch):
            assert isinstance(partition, LeaderPartition), "`check_write` refuses transactions in this mode"
            self._commit_all(out, handle, request, partition, batch)
            return
        if isinstance(batch, (CommitRequest, Release)):
            if isinstance(batch, CommitRequest):
                self._usage.count_commit(place.keyspace.id, len(batch.shares))
            self._on_transaction(out, handle, partition, batch, request)
            return

        try:
            self._clock_guard.check()
        except ClockTooFarAhead:
            # The conflict ledger keeps the refused values, so that an operator can restore them.
            if not place.keyspace.settings.merges and isinstance(batch, PLAIN_BATCHES):
                self._clock_refusals.add(out.now, place.partition.group, batch)
            raise

        if isinstance(partition, LeaderPartition):
            partition.write(out, handle, request, batch)
            self._replicas.touch(partition.carrier.group)
        elif not forwarded and self._redirects.forward_if_recovering(out, handle, request, partition):
            return
        else:
            assert isinstance(batch, PLAIN_BATCHES), "`check_write` refuses transactions in this mode"
            if self._may_be_replaced and len(place.partition.replicas) > 1:
                request = _with_second_copy(request, place.keyspace.settings)
            level = write_level(place.keyspace, self._replicas.metadata.level)
            if not place.keyspace.settings.merges:
                check_renewal_level(batch, level)
            partition.write(out, handle, request, batch, self._open_requests.deadline_of(handle), level)
            self._replicas.touch(partition.group)

        count = len(batch)
        self._replicas.gathering.commands += count
        self._operations["write"] += count

        # The steps of a two-phase commit, and the deletes of published intents, belong to a commit that has counted.
        if isinstance(batch, PLAIN_BATCHES) and not is_own:
            self._usage.count_writes(place.keyspace.id, count, request.bulk_calls, request.bulk_keys)
        elif isinstance(batch, PrepareRequest) and batch.is_single_partition:
            self._usage.count_commit(place.keyspace.id, partitions=1)

    def _publish(
        self,
        out: StepOutput,
        handle: int,
        request: WriteRequest,
        place: Place,
        partition: LeaderlessPartition,
        publication: Publication,
        forwarded: bool,
    ) -> None:
        """Store the records of committed intents in their leaderless partition."""
        check_in_time(request, out.now, self._replicas.metadata.level)
        if not forwarded and self._redirects.forward_if_recovering(out, handle, request, partition):
            return

        # The quota was checked before the commit, and must not refuse what is committed.
        exempt = [place.keyspace.name]
        self._write_admission.check_write(len(request.commands), publication.frees_space, place, exempt)

        self._replicas.touch(partition.group)
        partition.publish(out, handle, publication.records, self._open_requests.deadline_of(handle))

    def _room_check_for(self, request: WriteRequest) -> CheckRoom:
        check = self._write_admission.check_write
        return partial(check, exempt=request.quota_exemptions) if request.quota_exemptions else check

    def _check_intents(self, request: WriteRequest, batch: AnyBatch, place: Place, *, is_own: bool) -> None:
        assert self._replicas.ring is not None, "the place is from the ring"
        owner = self._replicas.ring.keyspaces.owner_of(place.keyspace)
        check_quota = partial(self._write_admission.check_quota, exempt=request.quota_exemptions)
        check_intents(batch, owner, check_quota, is_own=is_own)

    def _on_transaction(
        self,
        out: StepOutput,
        handle: int,
        partition: LeaderPartition | CausalReplica,
        batch: CommitRequest | Release,
        request: WriteRequest,
    ) -> None:
        """Handle a message of a transaction that is for the leader and does not go into the log."""
        assert isinstance(partition, LeaderPartition), "`check_write` refuses transactions in this mode"
        if isinstance(batch, CommitRequest):
            acks = request.acks
            if acks != Acks.ALL and self._commit_together(out, handle, request, partition, batch):
                return

            acks = Acks.ALL if acks == Acks.ALL else Acks.DEFAULT  # never fewer than the keyspace of a share requires
            deadline = self._open_requests.deadline_of(handle)
            weigh = self._quota_exemptions.weigh_commit
            self._transaction_coordinators.begin(out, handle, partition, batch, deadline, acks, weigh)
            return

        partition.release(out, TransactionId(batch.client, batch.sequence))
        self._replicas.touch_partition(partition.group)
        out.reply(handle, Written(encode([]), partition.receipt()))

    def _commit_together(
        self, out: StepOutput, handle: int, request: WriteRequest, partition: LeaderPartition, commit: CommitRequest
    ) -> bool:
        """Let one log entry decide a transaction, if the group of its first partition carries all others, too.

        Return False if that is not so. Raises the errors of `check_write`, ClockTooFarAhead or OperationExpired.
        """
        group = partition.carrier
        found = {GroupId(number): self._replicas.partition(GroupId(number)) for number, _ in commit.shares}
        partitions = {
            n: each for n, each in found.items() if isinstance(each, LeaderPartition) and each.carrier is group
        }
        if not isinstance(group, SharedGroup) or len(partitions) < len(found):
            return False
        if any(each.waits_for_all_replicas for each in partitions.values()):
            return False  # the coordinator waits for each log

        # All shares are checked before any is queued, so that an error leaves nothing to undo.
        self._clock_guard.check()
        with before_any_change:
            shares = {GroupId(number): each for number, each in Coordinator.of(partition.group, commit).shares.items()}
            for number, share in shares.items():
                place = self._replicas.place_of(number)
                check_transaction(share, place, len(encode(share)), self._room_check_for(request))
                check_format_level(share, self._replicas.metadata.level)
                if is_intents(place.keyspace.name):
                    self._check_intents(request, share, place, is_own=False)
                shares[number] = share_with_ttl(share, place.keyspace.settings.ttl_ms)

        try:
            group.joints.add(JointCommit.of_one(out, handle, shares, partitions))
        except TransactionConflict:
            partition.abort(out, handle, shares[partition.group])
        self._replicas.touch(group.group)
        self._replicas.gathering.commands += 1
        return True

    def _commit_all(
        self, out: StepOutput, handle: int, request: WriteRequest, partition: LeaderPartition, batch: CommitBatch
    ) -> None:
        """Let one log entry decide many transactions. Raises ClockTooFarAhead or WrongPartition."""
        group = partition.carrier
        keyspace = KeyspaceId(partition.settings.keyspace)
        if not isinstance(group, SharedGroup) or request.acks == Acks.ALL or partition.waits_for_all_replicas:
            raise refusal("a batch of commits needs a shared group, and waits only for a majority")
        self._clock_guard.check()

        partitions = self._replicas.partitions_beside(partition, chain.from_iterable(batch.transactions))
        joint = JointCommit.of_many(out, handle, partition, batch.transactions, partitions)
        if not joint.partitions:
            joint.reply(out, Index(0))
            return

        group.joints.add(joint)
        self._replicas.touch(group.group)
        self._replicas.gathering.commands += len(batch.transactions)

        self._operations["write"] += joint.stamps
        for shares in batch.transactions:
            self._usage.count_commit(keyspace, len(shares))


def _with_second_copy(request: WriteRequest, settings: Settings) -> WriteRequest:
    """Let a write that asks for one disk wait for two, unless that is the default of its keyspace.

    The cluster sees only that default when it decides to replace this node (`metadata/replacement.py`).
    """
    asks_for_leader = settings.mode == "multileader" and request.acks == Acks.LEADER and not request.write_quorum
    if settings.w > 1 and (request.write_quorum == 1 or asks_for_leader):
        return msgspec.structs.replace(request, write_quorum=2)
    return request
