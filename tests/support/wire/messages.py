"""Every message that nodes send each other, drawn from the types of its own fields."""

from types import UnionType
from typing import Any, NewType, Union, get_args, get_origin, get_type_hints

import msgspec
from hypothesis import strategies as st

from kvstore.access.actions import AlterRole
from kvstore.access.rights import Grant, Right
from kvstore.core.claims import Claim
from kvstore.core.ids import NodeId
from kvstore.data_model.log_entries import LOG_START, Entry, LogPosition
from kvstore.node.step import cluster_requests, requests
from kvstore.node.step.effects import (
    Addressed,
    Channel,
    DiskCondition,
    Forward,
    ForwardReply,
    NodeHeartbeat,
    Ping,
    RepeatedForward,
)
from kvstore.node.step.requests import Acks, ReadLevel, Sloppy
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.member_list import ListedNode, MemberList
from kvstore.partitioning.nodes import HomeCluster, NodeInfo
from kvstore.partitioning.replica_change import Progress
from kvstore.partitioning.split import NodeCheck, ParentReport, SplitStage
from kvstore.planning.cluster_plan import Replace, StageChange
from kvstore.planning.recovery_plan import Inventory, ReplicaState
from kvstore.planning.spreading import NodeUsage
from kvstore.replication.leaderless import messages as leaderless
from kvstore.replication.multileader import messages as multileader
from kvstore.replication.raft import messages as raft

U32 = st.integers(0, (1 << 32) - 1)
U64 = st.integers(0, (1 << 64) - 1)
BLOBS = st.binary(max_size=12)
NARROW: dict[str, st.SearchStrategy[Any]] = {
    "group": U32, "partition": U32, "deadline_ms": U32, "limit": U32, "bytes_max": U32, "max_staleness_ms": U32,
    "staleness_ms": U32, "acknowledged": U32, "on_disk": U32, "acks": st.sampled_from(Acks).map(int),
    "level": st.sampled_from(ReadLevel).map(int), "sloppy": st.sampled_from(Sloppy).map(int), "siblings": U32,
    "wait_ms": U32, "behind_ms": U32, "timeline": U32, "checksum": U32,
    "repaired": U32, "read_quorum": U32, "write_quorum": U32, "bits": U32, "depth": U32, "below": U32, "changed": U32,
    "beside": st.lists(U32, max_size=3).map(tuple),
    "bulk_calls": U32, "bulk_keys": U32,
}  # fmt: skip
"""Fields that the wire keeps in fewer bits than a Python integer has."""


def drawn(kind: type[Any], **given: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Any instance of a struct; fields by name may be given."""
    known, hints = {**NARROW, **given}, get_type_hints(kind)
    if kind is requests.WriteRequest:
        known["quota_exemptions"] = st.lists(st.text(max_size=6), max_size=2).map(tuple)
    if kind is requests.ReadRequest:
        known["digests"] = U32
    if kind is requests.PageRequest:
        known["omit"] = U32
    if kind is requests.Receipt:
        known["sloppy"] = st.booleans()
        known["repaired_nodes"] = known["answered_by"] = st.lists(st.text(max_size=6), max_size=3).map(tuple)
    names = [field.name for field in msgspec.structs.fields(kind)]
    return st.builds(kind, **{name: known[name] if name in known else _of_type(hints[name]) for name in names})


def _of_type(hint: Any) -> st.SearchStrategy[Any]:
    if isinstance(hint, NewType):
        return _of_type(hint.__supertype__)
    if get_origin(hint) in (Union, UnionType):
        return st.one_of([_of_type(part) for part in get_args(hint)])
    if get_origin(hint) in (list, tuple):
        return st.lists(_of_type(get_args(hint)[0]), max_size=3).map(get_origin(hint))
    simple: dict[Any, st.SearchStrategy[Any]] = {
        int: U64, bool: st.booleans(), bytes: BLOBS, str: st.text(max_size=6), type(None): st.none(),
        LogPosition: st.builds(LogPosition, U64, U64),
    }  # fmt: skip
    if hint in simple:
        return simple[hint]
    return drawn(hint)


@st.composite
def append_requests(draw: st.DrawFn) -> raft.AppendRequest:
    """Its entries follow each other: that is what the wire relies on."""
    request: raft.AppendRequest = draw(drawn(raft.AppendRequest, entries=st.just(()), previous=PREVIOUS))
    terms = draw(st.lists(st.tuples(U64, BLOBS), max_size=3))
    first = request.previous.index + 1
    entries = tuple(Entry(term, first + i, payload) for i, (term, payload) in enumerate(terms))  # type: ignore[arg-type]
    return msgspec.structs.replace(request, entries=entries)


PREVIOUS = st.builds(LogPosition, U64, st.integers(0, 1 << 62))


def _reply(accepted: bool) -> st.SearchStrategy[Any]:
    if accepted:
        return drawn(raft.AppendReply, rejected=st.just(0), hint=st.just(LOG_START))
    return drawn(raft.AppendReply, rejected=st.integers(1, (1 << 64) - 1))


DATA_REQUESTS = st.one_of(
    *(drawn(kind, node=st.just("")) for kind in (requests.OutcomeRequest, requests.FeedRequest)),
    *(drawn(kind) for kind in (requests.WriteRequest, requests.PageRequest, requests.HistoryRequest)),
    drawn(requests.ReadRequest, covers_keyspace=st.just(False), covers_partition=st.just(False)),  # not sent
)
SETTINGS = drawn(Settings, acks=st.text(max_size=6), sloppy=st.booleans())
SESSIONS = st.lists(U64, max_size=3).map(tuple)
HOMES = drawn(
    HomeCluster,
    tls=st.none() | st.tuples(*[st.text(max_size=3)] * 3),
    nodes=st.lists(st.builds(NodeInfo, st.text(max_size=6)), max_size=2).map(tuple),
    replicas=st.just((("n1", "n2"), ())),
    before=SESSIONS,
)
ADMIN_REQUESTS = st.one_of(
    drawn(requests.RepairRequest),
    st.just(cluster_requests.AccessRequest(AlterRole("r", (Grant(Right.READ, "k", b"\xff"),)))),
    drawn(requests.ScrubRequest),
    drawn(cluster_requests.JoinRequest, node=st.just(NodeInfo(NodeId("n4"), machine="m"))),
    st.just(cluster_requests.AddressReport(NodeInfo(NodeId("n4"), peer_address="a:1"))),
    drawn(requests.HoldLevelRequest),
    st.just(requests.UsageReport("n1", NodeUsage(5_000, 0.9, 1.5, {1: 7}))),
    st.just(cluster_requests.PlanRequest(StageChange(Replace("n3", "n6")))),
    st.just(cluster_requests.ChangeReplicasRequest(7, ("n1", "n4"))),
    st.just(cluster_requests.ChangeReport("n1", 3, 1, Progress(False, "it copies", 1 << 40, b"\xff"))),
    st.just(cluster_requests.NodeReport("n1", {1: 7}, {1: 0.5}, leads=2)),
    st.just(cluster_requests.SplitRequest("carts", 8, True, checks={"n1": NodeCheck(7, ("n1 is full",))})),
    st.just(cluster_requests.SplitReport("n1", 5, 6, 1, 2, SplitStage.FENCED, (ParentReport(9, True, 1, 2, b"\xff"),))),
    drawn(cluster_requests.SplitCheckRequest),
    drawn(cluster_requests.CountRowsRequest),
    drawn(cluster_requests.CancelSplitRequest),
    drawn(cluster_requests.ShowSplitRequest),
    drawn(cluster_requests.StopNotice),
    drawn(cluster_requests.InventoryRequest),
    drawn(cluster_requests.AcknowledgeLossRequest),
    st.just(cluster_requests.ForceVoterRequest("n1", 0, 0, 7, LogPosition(7, 99))),
    st.just(
        cluster_requests.RecoverRequest(
            ("n2",), {"n1": Inventory(3, {9: ReplicaState(0, True, majorities=(("n1",),))})}
        )
    ),
    drawn(requests.WhyNotGcRequest),
    drawn(requests.KeyCopyRequest),
    drawn(cluster_requests.BackupMarkRequest),
    drawn(cluster_requests.BackupPageRequest),
    drawn(cluster_requests.BackupLogRequest),
    drawn(cluster_requests.RestorePageRequest),
    st.just(cluster_requests.QuotaReport("n1", {2: {12: 4_096}})),
    drawn(cluster_requests.LedgerPart),
    drawn(cluster_requests.LedgerPartStored),
    drawn(cluster_requests.FeedCopyRequest),
    drawn(cluster_requests.FeedCopyPage),
    drawn(cluster_requests.ArchiveRequest),
    drawn(cluster_requests.ArchivePage),
    drawn(cluster_requests.ArchivesCopied),
    drawn(requests.CreateKeyspaceRequest, settings=SETTINGS, home=st.none() | HOMES),
    drawn(requests.AdmitRequest, before=SESSIONS),
    drawn(requests.ForgetRequest),
    drawn(requests.HoldFeedRequest),
    st.just(requests.ChangeClaimsRequest(7, (Claim(b"\xff/", "documents", True),), (Claim(b"q/", "queue"),))),
    drawn(requests.ChangeHomeRequest, home=HOMES),
    drawn(requests.DropKeyspaceRequest),
    st.just(cluster_requests.SwitchKeyspacesRequest((cluster_requests.KeyspaceSwitch("orders", 7, 3, 1),))),
    drawn(cluster_requests.AlterKeyspaceRequest, settings=SETTINGS),
    drawn(requests.TransferRequest),
    drawn(requests.StatusRequest),
    drawn(requests.RingRequest),
)
DATA_ANSWERS = st.one_of(
    [drawn(kind) for kind in (
        requests.Written, requests.Found, requests.PageFound, requests.OutcomeFound, requests.FeedFound,
        requests.Failure)]
)  # fmt: skip
ANSWERS = DATA_ANSWERS | drawn(requests.AdminResult)

RECORDS = st.lists(st.tuples(BLOBS, BLOBS), max_size=3)
NODES = st.lists(U32, max_size=3)
RUNS = st.lists(st.tuples(U64, U64, U64, U64), max_size=2)
REPLACED = drawn(leaderless.Superseded, runs=RUNS)


@st.composite
def with_digests(draw: st.DrawFn, kind: type, digest: st.SearchStrategy[Any] = U64) -> Any:
    """One digest for each key."""
    pairs = draw(st.lists(st.tuples(BLOBS, digest), max_size=3))
    keys, digests = [key for key, _ in pairs], [digest for _, digest in pairs]
    return draw(drawn(kind, keys=st.just(keys), digests=st.just(digests)))


LEADERLESS: dict[type, st.SearchStrategy[Any]] = {kind: drawn(kind) for kind in get_args(leaderless.Message)} | {
    leaderless.Store: drawn(leaderless.Store, records=RECORDS, replaced=st.none() | REPLACED),
    leaderless.PageFetched: drawn(leaderless.PageFetched, records=RECORDS),
    leaderless.OperationsFetched: drawn(leaderless.OperationsFetched, runs=RUNS),
    leaderless.Repair: drawn(leaderless.Repair, records=RECORDS),
    leaderless.FetchHashes: drawn(leaderless.FetchHashes, nodes=NODES),
    leaderless.ListLeaves: drawn(leaderless.ListLeaves, leaves=NODES),
    leaderless.LeavesListed: with_digests(leaderless.LeavesListed),
    leaderless.Pull: with_digests(leaderless.Pull),
    leaderless.Propose: with_digests(leaderless.Propose, BLOBS),
    leaderless.Collect: with_digests(leaderless.Collect, BLOBS),
    leaderless.Voted: drawn(leaderless.Voted, agreed=NODES),
}

MULTILEADER: dict[type, st.SearchStrategy[Any]] = {kind: drawn(kind) for kind in get_args(multileader.Message)} | {
    multileader.StateFetched: drawn(multileader.StateFetched, records=RECORDS),
    multileader.FetchState: drawn(multileader.FetchState, leaves=st.lists(U32, max_size=3)),
}

BY_KIND: dict[type, st.SearchStrategy[Any]] = {
    kind: drawn(kind) for kind in get_args(raft.Message) if kind not in (raft.AppendRequest, raft.AppendReply)
} | {
    raft.AppendRequest: append_requests(),
    raft.AppendReply: _reply(True) | _reply(False),
    **LEADERLESS,
    **MULTILEADER,
    NodeHeartbeat: drawn(
        NodeHeartbeat,
        disk_condition=st.sampled_from(DiskCondition),
        newest_level=st.integers(1, 9),
        needed_level=st.integers(0, 9),
        pause_ms=U32,
        correction_ms=st.integers(-(1 << 63), (1 << 63) - 1),
        starts=st.lists(st.tuples(U64, U64), max_size=3),
        member_list=st.none() | drawn(MemberList, nodes=st.lists(drawn(ListedNode), max_size=2).map(tuple)),
    ),
    Ping: drawn(Ping, channel=st.sampled_from(Channel)),
    Forward: drawn(Forward, request=DATA_REQUESTS | ADMIN_REQUESTS),
    RepeatedForward: drawn(RepeatedForward, forward=drawn(Forward, request=ADMIN_REQUESTS)),
    ForwardReply: drawn(ForwardReply, answer=ANSWERS),
}
ADDRESSED: st.SearchStrategy[Addressed] = st.tuples(U32, st.one_of(list(BY_KIND.values())))
