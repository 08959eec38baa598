"""Takes a read, a page of a scan or a poll of a change feed to this node's replica of its partition.

`RequestRouter` calls `read` and `feed`. Without a suitable replica here, the request goes to another node. `forwarded`
means that a request came from a peer and not from a client. The node completes the step for each replica that got work;
in leader mode that is the partition's Raft group.

The request queue can only estimate what pages cost, so those beyond `STEP_EFFORT_MAX` wait in a backlog. A client in
the same process can read a key or a page without a request or a step (`leader/serving/direct_reads.py`).
"""

from collections.abc import Iterator

from kvstore.core.errors import NotReady
from kvstore.core.ids import Instant, Millis, NodeId, PartitionId
from kvstore.core.limits import MERGED_PARTITIONS_MAX
from kvstore.core.request_failures import before_any_change
from kvstore.core.staged_names import is_intents
from kvstore.node.feeds.first_readers import FirstReaders, lacks_retention
from kvstore.node.feeds.watchers import Feeds
from kvstore.node.intents.publisher import Publisher
from kvstore.node.leader.rows.mvcc_store import PageRow, PartitionRows
from kvstore.node.leader.serving import direct_reads
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leader.serving.read_results import AnyRead
from kvstore.node.leader.serving.reads import STEP_EFFORT_MAX
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.redirects import Redirects
from kvstore.node.requests.validation import check_bound, check_read
from kvstore.node.step.backlog import Backlog
from kvstore.node.step.open_requests import OpenRequests
from kvstore.node.step.output import StepOutput
from kvstore.node.step.request_ids import is_client_request
from kvstore.node.step.requests import (
    FeedRequest,
    HistoryRequest,
    OutcomeRequest,
    PageRequest,
    ReadLevel,
    ReadRequest,
    Request,
)
from kvstore.planning.spreading import UsageCounter


class ReadRouter:
    """Counts what it serves, in `operations` by kind and in `usage` by keyspace."""

    def __init__(
        self,
        *,
        me: NodeId,
        replicas: Replicas,
        open_requests: OpenRequests,
        redirects: Redirects,
        feeds: Feeds,
        first_readers: FirstReaders,
        publisher: Publisher,
        usage: UsageCounter,
        operations: dict[str, int],
    ) -> None:
        self._me = me
        self._replicas = replicas
        self._open_requests = open_requests
        self._redirects = redirects
        self._feeds = feeds
        self._first_readers = first_readers
        self._publisher = publisher
        self._usage = usage
        self._operations = operations
        self.page_backlog = Backlog[tuple[int, Request]]()
        """Pages that wait for a later step, each with its request id."""

    def read(self, out: StepOutput, request_id: int, request: AnyRead, forwarded: bool) -> None:
        """Send a read to another node, let it wait, or pass it to the replica here. Raises KvError."""
        place = self._replicas.place_of(request.group)
        with before_any_change:
            check_read(request, place)

        # Another node serves the read if the client asks for the first leader, if there is no replica here, or if
        # this one is recovering.
        seeks_first_leader = type(request) is ReadRequest and request.to_first_leader and not forwarded
        if seeks_first_leader and self._redirects.forward_to_first_leader(out, request_id, request, place):
            return
        partition = self._replicas.partition(request.group)
        if partition is None:
            is_for_any_replica = not isinstance(request, OutcomeRequest) and request.level == ReadLevel.FOLLOWER
            find = self._redirects.find_replica if is_for_any_replica else self._redirects.find_leader
            self._redirects.to_leader(out, request_id, request, find(out, place), forwarded)
            return
        if not forwarded and not isinstance(partition, LeaderPartition):
            is_redirected = self._redirects.forward_if_recovering(out, request_id, request, partition)
            if is_redirected:
                return

        # A Raft leader has a queue of its own for the pages that exceed the budget of a step.
        if type(request) is PageRequest and not (isinstance(partition, LeaderPartition) and partition.raft.is_leader):
            is_step_full = out.read_effort >= STEP_EFFORT_MAX
            if self.page_backlog.defers((request_id, request), is_step_full=is_step_full):
                return

        # Intents are the committed writes of leaderless transactions. The publisher answers a linearizable read of one
        # only after it has copied the write to the leaderless replicas.
        if is_intents(place.keyspace.settings.name) and type(request) is ReadRequest and _awaits_publication(request):
            assert isinstance(partition, LeaderPartition), "intents are in leader mode"
            if partition.raft.is_leader:
                self._publisher.read(out, request_id, request, place.keyspace)
                return

        # A deferred page is routed again, so counting it any earlier would count it twice.
        match request:
            case ReadRequest():
                self._operations["read"] += len(request.keys)
                if forwarded or is_client_request(request_id):  # the publication of a commit reads, too
                    is_in_transaction = bool(request.lock) or request.level == ReadLevel.SNAPSHOT
                    self._usage.count_reads(place.keyspace.id, len(request.keys), is_in_transaction=is_in_transaction)
            case PageRequest():
                self._operations["page"] += 1
                if place.number == 0:  # the number of all pages, or of their rows, rises with the groups
                    self._usage.count_reads(place.keyspace.id, 1)
            case HistoryRequest():
                self._operations["page"] += 1
            case OutcomeRequest():
                self._operations["outcome"] += 1

        if isinstance(partition, LeaderPartition):
            if partition.raft_group.is_single_replica and partition.raft_group.awaits_peers:
                raise NotReady(f"{self._me} has just started and waits for a message of a peer; nothing was done")
            self._replicas.touch(partition.raft_group.id)
            partition.read(out, request_id, request, forwarded=forwarded)
        else:
            assert not isinstance(request, HistoryRequest), "`check_read` refuses it in this mode"
            self._replicas.touch(partition.id)
            partition.read(out, request_id, request, self._open_requests.deadline_of(request_id))

    def feed(self, out: StepOutput, request_id: int, request: FeedRequest, forwarded: bool) -> None:
        """Route a poll of a change feed. The first one of a keyspace waits until its log is retained for watches."""
        place = self._replicas.place_of(request.group)
        partition = self._replicas.partition(request.group)
        check_bound(request.prefix)

        if partition is None and request.after and place.keyspace.settings.mode == "leaderless":
            raise NotReady(f"{self._me} has no replica of this partition, and each replica has a feed of its own")
        if partition is None or (isinstance(partition, LeaderPartition) and not partition.raft.is_leader):
            known_leader = partition.raft.leader if partition is not None else None
            leader = known_leader or self._redirects.find_leader(out, place)
            self._redirects.to_leader(out, request_id, request, leader, forwarded)
            return

        if lacks_retention(partition):
            self._first_readers.wait(out, request_id, request, partition)
            return

        if not isinstance(partition, LeaderPartition) and not forwarded:
            is_redirected = self._redirects.forward_feed(out, request_id, request, partition)
            if is_redirected:
                return

        if isinstance(partition, MultileaderPartition):
            self._first_readers.retain_at_leaders(out, partition, is_announcement=forwarded and not request.after)
        self._feeds.on_request(out, request_id, request, partition, place, self._replicas)

    def read_key(self, partition_id: PartitionId, key: bytes, now: Millis) -> bytes | None:
        """Read a key without a request. Raises KvError if one is necessary."""
        value = direct_reads.read_key(self._current_rows(partition_id, now), key)
        self._operations["read"] += 1
        return value

    def read_page(
        self, partition_ids: list[PartitionId], start: bytes, end: bytes, limit: int, keys_only: bool, now: Instant
    ) -> tuple[list[PageRow], bytes]:
        """Read a page of several partitions without a request. Raises KvError if one is necessary."""
        check_bound(start)
        check_bound(end)
        if len(partition_ids) > MERGED_PARTITIONS_MAX:
            raise NotReady("the merge would delay the next step for too long")

        partitions = [self._current_rows(partition_id, now.monotonic) for partition_id in partition_ids]
        page = direct_reads.read_page(partitions, start, end, limit, keys_only, now.wall)
        self._operations["page"] += 1
        return page

    def _current_rows(self, partition_id: PartitionId, now: Millis) -> PartitionRows:
        partition = self._replicas.partition(partition_id)
        if not isinstance(partition, LeaderPartition) or self._open_requests.stopping:
            raise NotReady("this replica does not serve direct reads")
        return direct_reads.current_rows(partition, now)

    def resumed_pages(self, out: StepOutput) -> Iterator[tuple[int, Request]]:
        """Yield the deferred pages that fit into this step. They have a budget of their own."""
        effort_max = out.read_effort + STEP_EFFORT_MAX
        return self.page_backlog.resume(lambda: out.read_effort < effort_max)


def _awaits_publication(request: ReadRequest) -> bool:
    return request.level == ReadLevel.LINEARIZABLE and not request.lock
