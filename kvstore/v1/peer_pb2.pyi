from kvstore.v1 import kv_pb2 as _kv_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Frame(_message.Message):
    __slots__ = ("greeting", "messages", "refusal", "is_inquiry", "node_state", "permits_bootstrap", "is_contested")
    GREETING_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    IS_INQUIRY_FIELD_NUMBER: _ClassVar[int]
    NODE_STATE_FIELD_NUMBER: _ClassVar[int]
    PERMITS_BOOTSTRAP_FIELD_NUMBER: _ClassVar[int]
    IS_CONTESTED_FIELD_NUMBER: _ClassVar[int]
    greeting: Greeting
    messages: _containers.RepeatedCompositeFieldContainer[Addressed]
    refusal: str
    is_inquiry: bool
    node_state: bytes
    permits_bootstrap: bool
    is_contested: bool
    def __init__(self, greeting: _Optional[_Union[Greeting, _Mapping]] = ..., messages: _Optional[_Iterable[_Union[Addressed, _Mapping]]] = ..., refusal: _Optional[str] = ..., is_inquiry: _Optional[bool] = ..., node_state: _Optional[bytes] = ..., permits_bootstrap: _Optional[bool] = ..., is_contested: _Optional[bool] = ...) -> None: ...

class Greeting(_message.Message):
    __slots__ = ("protocol", "cluster", "node", "incarnation", "members", "boot", "newest_level", "has_member_list", "receiver", "address")
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    NEWEST_LEVEL_FIELD_NUMBER: _ClassVar[int]
    HAS_MEMBER_LIST_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    protocol: int
    cluster: str
    node: str
    incarnation: int
    members: _containers.RepeatedScalarFieldContainer[str]
    boot: int
    newest_level: int
    has_member_list: bool
    receiver: str
    address: str
    def __init__(self, protocol: _Optional[int] = ..., cluster: _Optional[str] = ..., node: _Optional[str] = ..., incarnation: _Optional[int] = ..., members: _Optional[_Iterable[str]] = ..., boot: _Optional[int] = ..., newest_level: _Optional[int] = ..., has_member_list: _Optional[bool] = ..., receiver: _Optional[str] = ..., address: _Optional[str] = ...) -> None: ...

class Addressed(_message.Message):
    __slots__ = ("group", "vote_request", "vote_reply", "append_request", "append_reply", "heartbeat", "heartbeat_reply", "timeout_now", "snapshot_chunk", "snapshot_reply", "term_query", "term_reply", "recovery_query", "recovery_reply", "node_heartbeat", "forward", "forward_reply", "store", "stored", "fetch", "fetched", "fetch_page", "page_fetched", "compare_trees", "trees_compared", "fetch_hashes", "hashes_fetched", "list_leaves", "leaves_listed", "pull", "pulled", "repair", "repaired", "not_stored", "propose", "voted", "collect", "collected", "gc_floor_request", "gc_floor_reply", "fetch_operations", "operations_fetched", "commits", "applied", "truncated", "fetch_state", "state_fetched", "fetch_tree", "tree_fetched", "ping", "repeated_forward", "round_confirmed")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    VOTE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    VOTE_REPLY_FIELD_NUMBER: _ClassVar[int]
    APPEND_REQUEST_FIELD_NUMBER: _ClassVar[int]
    APPEND_REPLY_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_REPLY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_CHUNK_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_REPLY_FIELD_NUMBER: _ClassVar[int]
    TERM_QUERY_FIELD_NUMBER: _ClassVar[int]
    TERM_REPLY_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_QUERY_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_REPLY_FIELD_NUMBER: _ClassVar[int]
    NODE_HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    FORWARD_REPLY_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    FETCH_FIELD_NUMBER: _ClassVar[int]
    FETCHED_FIELD_NUMBER: _ClassVar[int]
    FETCH_PAGE_FIELD_NUMBER: _ClassVar[int]
    PAGE_FETCHED_FIELD_NUMBER: _ClassVar[int]
    COMPARE_TREES_FIELD_NUMBER: _ClassVar[int]
    TREES_COMPARED_FIELD_NUMBER: _ClassVar[int]
    FETCH_HASHES_FIELD_NUMBER: _ClassVar[int]
    HASHES_FETCHED_FIELD_NUMBER: _ClassVar[int]
    LIST_LEAVES_FIELD_NUMBER: _ClassVar[int]
    LEAVES_LISTED_FIELD_NUMBER: _ClassVar[int]
    PULL_FIELD_NUMBER: _ClassVar[int]
    PULLED_FIELD_NUMBER: _ClassVar[int]
    REPAIR_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_FIELD_NUMBER: _ClassVar[int]
    NOT_STORED_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_FIELD_NUMBER: _ClassVar[int]
    VOTED_FIELD_NUMBER: _ClassVar[int]
    COLLECT_FIELD_NUMBER: _ClassVar[int]
    COLLECTED_FIELD_NUMBER: _ClassVar[int]
    GC_FLOOR_REQUEST_FIELD_NUMBER: _ClassVar[int]
    GC_FLOOR_REPLY_FIELD_NUMBER: _ClassVar[int]
    FETCH_OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FETCHED_FIELD_NUMBER: _ClassVar[int]
    COMMITS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    FETCH_STATE_FIELD_NUMBER: _ClassVar[int]
    STATE_FETCHED_FIELD_NUMBER: _ClassVar[int]
    FETCH_TREE_FIELD_NUMBER: _ClassVar[int]
    TREE_FETCHED_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    REPEATED_FORWARD_FIELD_NUMBER: _ClassVar[int]
    ROUND_CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    group: int
    vote_request: VoteRequest
    vote_reply: VoteReply
    append_request: AppendRequest
    append_reply: AppendReply
    heartbeat: Heartbeat
    heartbeat_reply: HeartbeatReply
    timeout_now: TimeoutNow
    snapshot_chunk: SnapshotChunk
    snapshot_reply: SnapshotReply
    term_query: TermQuery
    term_reply: TermReply
    recovery_query: RecoveryQuery
    recovery_reply: RecoveryReply
    node_heartbeat: NodeHeartbeat
    forward: Forward
    forward_reply: ForwardReply
    store: Store
    stored: Stored
    fetch: Fetch
    fetched: Fetched
    fetch_page: FetchPage
    page_fetched: PageFetched
    compare_trees: CompareTrees
    trees_compared: TreesCompared
    fetch_hashes: FetchHashes
    hashes_fetched: HashesFetched
    list_leaves: ListLeaves
    leaves_listed: LeavesListed
    pull: Pull
    pulled: Pulled
    repair: Repair
    repaired: Repaired
    not_stored: NotStored
    propose: Propose
    voted: Voted
    collect: Collect
    collected: Collected
    gc_floor_request: GcFloorRequest
    gc_floor_reply: GcFloorReply
    fetch_operations: FetchOperations
    operations_fetched: OperationsFetched
    commits: Commits
    applied: Applied
    truncated: Truncated
    fetch_state: FetchState
    state_fetched: StateFetched
    fetch_tree: FetchTree
    tree_fetched: TreeFetched
    ping: Ping
    repeated_forward: RepeatedForward
    round_confirmed: RoundConfirmed
    def __init__(self, group: _Optional[int] = ..., vote_request: _Optional[_Union[VoteRequest, _Mapping]] = ..., vote_reply: _Optional[_Union[VoteReply, _Mapping]] = ..., append_request: _Optional[_Union[AppendRequest, _Mapping]] = ..., append_reply: _Optional[_Union[AppendReply, _Mapping]] = ..., heartbeat: _Optional[_Union[Heartbeat, _Mapping]] = ..., heartbeat_reply: _Optional[_Union[HeartbeatReply, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., snapshot_chunk: _Optional[_Union[SnapshotChunk, _Mapping]] = ..., snapshot_reply: _Optional[_Union[SnapshotReply, _Mapping]] = ..., term_query: _Optional[_Union[TermQuery, _Mapping]] = ..., term_reply: _Optional[_Union[TermReply, _Mapping]] = ..., recovery_query: _Optional[_Union[RecoveryQuery, _Mapping]] = ..., recovery_reply: _Optional[_Union[RecoveryReply, _Mapping]] = ..., node_heartbeat: _Optional[_Union[NodeHeartbeat, _Mapping]] = ..., forward: _Optional[_Union[Forward, _Mapping]] = ..., forward_reply: _Optional[_Union[ForwardReply, _Mapping]] = ..., store: _Optional[_Union[Store, _Mapping]] = ..., stored: _Optional[_Union[Stored, _Mapping]] = ..., fetch: _Optional[_Union[Fetch, _Mapping]] = ..., fetched: _Optional[_Union[Fetched, _Mapping]] = ..., fetch_page: _Optional[_Union[FetchPage, _Mapping]] = ..., page_fetched: _Optional[_Union[PageFetched, _Mapping]] = ..., compare_trees: _Optional[_Union[CompareTrees, _Mapping]] = ..., trees_compared: _Optional[_Union[TreesCompared, _Mapping]] = ..., fetch_hashes: _Optional[_Union[FetchHashes, _Mapping]] = ..., hashes_fetched: _Optional[_Union[HashesFetched, _Mapping]] = ..., list_leaves: _Optional[_Union[ListLeaves, _Mapping]] = ..., leaves_listed: _Optional[_Union[LeavesListed, _Mapping]] = ..., pull: _Optional[_Union[Pull, _Mapping]] = ..., pulled: _Optional[_Union[Pulled, _Mapping]] = ..., repair: _Optional[_Union[Repair, _Mapping]] = ..., repaired: _Optional[_Union[Repaired, _Mapping]] = ..., not_stored: _Optional[_Union[NotStored, _Mapping]] = ..., propose: _Optional[_Union[Propose, _Mapping]] = ..., voted: _Optional[_Union[Voted, _Mapping]] = ..., collect: _Optional[_Union[Collect, _Mapping]] = ..., collected: _Optional[_Union[Collected, _Mapping]] = ..., gc_floor_request: _Optional[_Union[GcFloorRequest, _Mapping]] = ..., gc_floor_reply: _Optional[_Union[GcFloorReply, _Mapping]] = ..., fetch_operations: _Optional[_Union[FetchOperations, _Mapping]] = ..., operations_fetched: _Optional[_Union[OperationsFetched, _Mapping]] = ..., commits: _Optional[_Union[Commits, _Mapping]] = ..., applied: _Optional[_Union[Applied, _Mapping]] = ..., truncated: _Optional[_Union[Truncated, _Mapping]] = ..., fetch_state: _Optional[_Union[FetchState, _Mapping]] = ..., state_fetched: _Optional[_Union[StateFetched, _Mapping]] = ..., fetch_tree: _Optional[_Union[FetchTree, _Mapping]] = ..., tree_fetched: _Optional[_Union[TreeFetched, _Mapping]] = ..., ping: _Optional[_Union[Ping, _Mapping]] = ..., repeated_forward: _Optional[_Union[RepeatedForward, _Mapping]] = ..., round_confirmed: _Optional[_Union[RoundConfirmed, _Mapping]] = ...) -> None: ...

class LogEnd(_message.Message):
    __slots__ = ("term", "index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class VoteRequest(_message.Message):
    __slots__ = ("term", "log_end", "pre", "transfer")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LOG_END_FIELD_NUMBER: _ClassVar[int]
    PRE_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    term: int
    log_end: LogEnd
    pre: bool
    transfer: bool
    def __init__(self, term: _Optional[int] = ..., log_end: _Optional[_Union[LogEnd, _Mapping]] = ..., pre: _Optional[bool] = ..., transfer: _Optional[bool] = ...) -> None: ...

class VoteReply(_message.Message):
    __slots__ = ("term", "granted", "pre")
    TERM_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    PRE_FIELD_NUMBER: _ClassVar[int]
    term: int
    granted: bool
    pre: bool
    def __init__(self, term: _Optional[int] = ..., granted: _Optional[bool] = ..., pre: _Optional[bool] = ...) -> None: ...

class AppendRequest(_message.Message):
    __slots__ = ("term", "previous_term", "previous_index", "terms", "payloads", "commit", "sent_at", "echo", "checksum")
    TERM_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_TERM_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_INDEX_FIELD_NUMBER: _ClassVar[int]
    TERMS_FIELD_NUMBER: _ClassVar[int]
    PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_FIELD_NUMBER: _ClassVar[int]
    ECHO_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    term: int
    previous_term: int
    previous_index: int
    terms: _containers.RepeatedScalarFieldContainer[int]
    payloads: _containers.RepeatedScalarFieldContainer[bytes]
    commit: int
    sent_at: int
    echo: int
    checksum: int
    def __init__(self, term: _Optional[int] = ..., previous_term: _Optional[int] = ..., previous_index: _Optional[int] = ..., terms: _Optional[_Iterable[int]] = ..., payloads: _Optional[_Iterable[bytes]] = ..., commit: _Optional[int] = ..., sent_at: _Optional[int] = ..., echo: _Optional[int] = ..., checksum: _Optional[int] = ...) -> None: ...

class AppendReply(_message.Message):
    __slots__ = ("term", "match", "sent_at", "at", "rejected", "hint_term", "hint_index", "recovering", "needs_snapshot")
    TERM_FIELD_NUMBER: _ClassVar[int]
    MATCH_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    HINT_TERM_FIELD_NUMBER: _ClassVar[int]
    HINT_INDEX_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_FIELD_NUMBER: _ClassVar[int]
    NEEDS_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    term: int
    match: int
    sent_at: int
    at: int
    rejected: int
    hint_term: int
    hint_index: int
    recovering: bool
    needs_snapshot: int
    def __init__(self, term: _Optional[int] = ..., match: _Optional[int] = ..., sent_at: _Optional[int] = ..., at: _Optional[int] = ..., rejected: _Optional[int] = ..., hint_term: _Optional[int] = ..., hint_index: _Optional[int] = ..., recovering: _Optional[bool] = ..., needs_snapshot: _Optional[int] = ...) -> None: ...

class Heartbeat(_message.Message):
    __slots__ = ("term", "commit", "sent", "sent_at", "context", "quiesce", "echo", "is_for_round")
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    SENT_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    QUIESCE_FIELD_NUMBER: _ClassVar[int]
    ECHO_FIELD_NUMBER: _ClassVar[int]
    IS_FOR_ROUND_FIELD_NUMBER: _ClassVar[int]
    term: int
    commit: int
    sent: int
    sent_at: int
    context: int
    quiesce: bool
    echo: int
    is_for_round: bool
    def __init__(self, term: _Optional[int] = ..., commit: _Optional[int] = ..., sent: _Optional[int] = ..., sent_at: _Optional[int] = ..., context: _Optional[int] = ..., quiesce: _Optional[bool] = ..., echo: _Optional[int] = ..., is_for_round: _Optional[bool] = ...) -> None: ...

class RoundConfirmed(_message.Message):
    __slots__ = ("term", "round")
    TERM_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    term: int
    round: int
    def __init__(self, term: _Optional[int] = ..., round: _Optional[int] = ...) -> None: ...

class HeartbeatReply(_message.Message):
    __slots__ = ("term", "sent_at", "at", "context", "received", "persisted", "commit", "missing", "quiesced", "recovering", "needs_snapshot", "lease_ms")
    TERM_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_FIELD_NUMBER: _ClassVar[int]
    PERSISTED_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    QUIESCED_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_FIELD_NUMBER: _ClassVar[int]
    NEEDS_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    term: int
    sent_at: int
    at: int
    context: int
    received: int
    persisted: int
    commit: int
    missing: bool
    quiesced: bool
    recovering: bool
    needs_snapshot: int
    lease_ms: int
    def __init__(self, term: _Optional[int] = ..., sent_at: _Optional[int] = ..., at: _Optional[int] = ..., context: _Optional[int] = ..., received: _Optional[int] = ..., persisted: _Optional[int] = ..., commit: _Optional[int] = ..., missing: _Optional[bool] = ..., quiesced: _Optional[bool] = ..., recovering: _Optional[bool] = ..., needs_snapshot: _Optional[int] = ..., lease_ms: _Optional[int] = ...) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ("term",)
    TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    def __init__(self, term: _Optional[int] = ...) -> None: ...

class SnapshotChunk(_message.Message):
    __slots__ = ("term", "mark", "cursor", "data", "next_cursor", "done", "sent_at", "configuration", "is_on_quorum", "landmarks")
    TERM_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    NEXT_CURSOR_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    IS_ON_QUORUM_FIELD_NUMBER: _ClassVar[int]
    LANDMARKS_FIELD_NUMBER: _ClassVar[int]
    term: int
    mark: LogEnd
    cursor: bytes
    data: bytes
    next_cursor: bytes
    done: bool
    sent_at: int
    configuration: bytes
    is_on_quorum: bool
    landmarks: _containers.RepeatedCompositeFieldContainer[Landmark]
    def __init__(self, term: _Optional[int] = ..., mark: _Optional[_Union[LogEnd, _Mapping]] = ..., cursor: _Optional[bytes] = ..., data: _Optional[bytes] = ..., next_cursor: _Optional[bytes] = ..., done: _Optional[bool] = ..., sent_at: _Optional[int] = ..., configuration: _Optional[bytes] = ..., is_on_quorum: _Optional[bool] = ..., landmarks: _Optional[_Iterable[_Union[Landmark, _Mapping]]] = ...) -> None: ...

class Landmark(_message.Message):
    __slots__ = ("position", "checksum")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    position: LogEnd
    checksum: int
    def __init__(self, position: _Optional[_Union[LogEnd, _Mapping]] = ..., checksum: _Optional[int] = ...) -> None: ...

class SnapshotReply(_message.Message):
    __slots__ = ("term", "mark", "cursor", "done", "sent_at", "at", "recovering")
    TERM_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_FIELD_NUMBER: _ClassVar[int]
    term: int
    mark: LogEnd
    cursor: bytes
    done: bool
    sent_at: int
    at: int
    recovering: bool
    def __init__(self, term: _Optional[int] = ..., mark: _Optional[_Union[LogEnd, _Mapping]] = ..., cursor: _Optional[bytes] = ..., done: _Optional[bool] = ..., sent_at: _Optional[int] = ..., at: _Optional[int] = ..., recovering: _Optional[bool] = ...) -> None: ...

class TermQuery(_message.Message):
    __slots__ = ("nonce",)
    NONCE_FIELD_NUMBER: _ClassVar[int]
    nonce: int
    def __init__(self, nonce: _Optional[int] = ...) -> None: ...

class TermReply(_message.Message):
    __slots__ = ("term", "nonce")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    term: int
    nonce: int
    def __init__(self, term: _Optional[int] = ..., nonce: _Optional[int] = ...) -> None: ...

class RecoveryQuery(_message.Message):
    __slots__ = ("term", "nonce")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    term: int
    nonce: int
    def __init__(self, term: _Optional[int] = ..., nonce: _Optional[int] = ...) -> None: ...

class RecoveryReply(_message.Message):
    __slots__ = ("term", "nonce", "commit")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    term: int
    nonce: int
    commit: int
    def __init__(self, term: _Optional[int] = ..., nonce: _Optional[int] = ..., commit: _Optional[int] = ...) -> None: ...

class NodeHeartbeat(_message.Message):
    __slots__ = ("incarnation", "boot", "wall", "formed", "recorded", "position", "starts", "seen", "extra", "newest_level", "holds_level", "members_epoch", "member_list", "has_recovered", "timeline", "disk_condition", "monotonic", "echo", "leader_zone", "pause_ms", "down", "busy_replica_sets", "timings", "is_avoided", "shortest_round_trip_ms", "hold_left_ms", "needed_level", "lacks_feeds", "is_disk_full", "running_time", "correction_ms", "disputes_jump")
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    WALL_FIELD_NUMBER: _ClassVar[int]
    FORMED_FIELD_NUMBER: _ClassVar[int]
    RECORDED_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    STARTS_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    EXTRA_FIELD_NUMBER: _ClassVar[int]
    NEWEST_LEVEL_FIELD_NUMBER: _ClassVar[int]
    HOLDS_LEVEL_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_EPOCH_FIELD_NUMBER: _ClassVar[int]
    MEMBER_LIST_FIELD_NUMBER: _ClassVar[int]
    HAS_RECOVERED_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    DISK_CONDITION_FIELD_NUMBER: _ClassVar[int]
    MONOTONIC_FIELD_NUMBER: _ClassVar[int]
    ECHO_FIELD_NUMBER: _ClassVar[int]
    LEADER_ZONE_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    DOWN_FIELD_NUMBER: _ClassVar[int]
    BUSY_REPLICA_SETS_FIELD_NUMBER: _ClassVar[int]
    TIMINGS_FIELD_NUMBER: _ClassVar[int]
    IS_AVOIDED_FIELD_NUMBER: _ClassVar[int]
    SHORTEST_ROUND_TRIP_MS_FIELD_NUMBER: _ClassVar[int]
    HOLD_LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    NEEDED_LEVEL_FIELD_NUMBER: _ClassVar[int]
    LACKS_FEEDS_FIELD_NUMBER: _ClassVar[int]
    IS_DISK_FULL_FIELD_NUMBER: _ClassVar[int]
    RUNNING_TIME_FIELD_NUMBER: _ClassVar[int]
    CORRECTION_MS_FIELD_NUMBER: _ClassVar[int]
    DISPUTES_JUMP_FIELD_NUMBER: _ClassVar[int]
    incarnation: int
    boot: int
    wall: int
    formed: bool
    recorded: int
    position: int
    starts: _containers.RepeatedScalarFieldContainer[int]
    seen: DiskSeen
    extra: bool
    newest_level: int
    holds_level: bool
    members_epoch: int
    member_list: bytes
    has_recovered: bool
    timeline: int
    disk_condition: int
    monotonic: int
    echo: int
    leader_zone: str
    pause_ms: int
    down: _containers.RepeatedScalarFieldContainer[str]
    busy_replica_sets: _containers.RepeatedScalarFieldContainer[int]
    timings: Timings
    is_avoided: bool
    shortest_round_trip_ms: int
    hold_left_ms: int
    needed_level: int
    lacks_feeds: bool
    is_disk_full: bool
    running_time: int
    correction_ms: int
    disputes_jump: bool
    def __init__(self, incarnation: _Optional[int] = ..., boot: _Optional[int] = ..., wall: _Optional[int] = ..., formed: _Optional[bool] = ..., recorded: _Optional[int] = ..., position: _Optional[int] = ..., starts: _Optional[_Iterable[int]] = ..., seen: _Optional[_Union[DiskSeen, _Mapping]] = ..., extra: _Optional[bool] = ..., newest_level: _Optional[int] = ..., holds_level: _Optional[bool] = ..., members_epoch: _Optional[int] = ..., member_list: _Optional[bytes] = ..., has_recovered: _Optional[bool] = ..., timeline: _Optional[int] = ..., disk_condition: _Optional[int] = ..., monotonic: _Optional[int] = ..., echo: _Optional[int] = ..., leader_zone: _Optional[str] = ..., pause_ms: _Optional[int] = ..., down: _Optional[_Iterable[str]] = ..., busy_replica_sets: _Optional[_Iterable[int]] = ..., timings: _Optional[_Union[Timings, _Mapping]] = ..., is_avoided: _Optional[bool] = ..., shortest_round_trip_ms: _Optional[int] = ..., hold_left_ms: _Optional[int] = ..., needed_level: _Optional[int] = ..., lacks_feeds: _Optional[bool] = ..., is_disk_full: _Optional[bool] = ..., running_time: _Optional[int] = ..., correction_ms: _Optional[int] = ..., disputes_jump: _Optional[bool] = ...) -> None: ...

class Timings(_message.Message):
    __slots__ = ("disk_us", "cpu_us", "links_us", "written_bytes")
    DISK_US_FIELD_NUMBER: _ClassVar[int]
    CPU_US_FIELD_NUMBER: _ClassVar[int]
    LINKS_US_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_BYTES_FIELD_NUMBER: _ClassVar[int]
    disk_us: int
    cpu_us: int
    links_us: int
    written_bytes: int
    def __init__(self, disk_us: _Optional[int] = ..., cpu_us: _Optional[int] = ..., links_us: _Optional[int] = ..., written_bytes: _Optional[int] = ...) -> None: ...

class Ping(_message.Message):
    __slots__ = ("channel", "sent_at", "is_reply")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_FIELD_NUMBER: _ClassVar[int]
    IS_REPLY_FIELD_NUMBER: _ClassVar[int]
    channel: int
    sent_at: int
    is_reply: bool
    def __init__(self, channel: _Optional[int] = ..., sent_at: _Optional[int] = ..., is_reply: _Optional[bool] = ...) -> None: ...

class DiskSeen(_message.Message):
    __slots__ = ("incarnation", "boot", "position")
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    incarnation: int
    boot: int
    position: int
    def __init__(self, incarnation: _Optional[int] = ..., boot: _Optional[int] = ..., position: _Optional[int] = ...) -> None: ...

class Forward(_message.Message):
    __slots__ = ("id", "deadline_ms", "call", "admin", "expires_at", "wall")
    ID_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    ADMIN_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    WALL_FIELD_NUMBER: _ClassVar[int]
    id: int
    deadline_ms: int
    call: _kv_pb2.Call
    admin: bytes
    expires_at: int
    wall: int
    def __init__(self, id: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., call: _Optional[_Union[_kv_pb2.Call, _Mapping]] = ..., admin: _Optional[bytes] = ..., expires_at: _Optional[int] = ..., wall: _Optional[int] = ...) -> None: ...

class RepeatedForward(_message.Message):
    __slots__ = ("forward", "boot")
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    forward: Forward
    boot: int
    def __init__(self, forward: _Optional[_Union[Forward, _Mapping]] = ..., boot: _Optional[int] = ...) -> None: ...

class ForwardReply(_message.Message):
    __slots__ = ("id", "reply", "admin_result")
    ID_FIELD_NUMBER: _ClassVar[int]
    REPLY_FIELD_NUMBER: _ClassVar[int]
    ADMIN_RESULT_FIELD_NUMBER: _ClassVar[int]
    id: int
    reply: _kv_pb2.Reply
    admin_result: bytes
    def __init__(self, id: _Optional[int] = ..., reply: _Optional[_Union[_kv_pb2.Reply, _Mapping]] = ..., admin_result: _Optional[bytes] = ...) -> None: ...

class Store(_message.Message):
    __slots__ = ("id", "keys", "versions", "owner", "tag", "replaced")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    REPLACED_FIELD_NUMBER: _ClassVar[int]
    id: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    versions: _containers.RepeatedScalarFieldContainer[bytes]
    owner: str
    tag: int
    replaced: Superseded
    def __init__(self, id: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., versions: _Optional[_Iterable[bytes]] = ..., owner: _Optional[str] = ..., tag: _Optional[int] = ..., replaced: _Optional[_Union[Superseded, _Mapping]] = ...) -> None: ...

class Superseded(_message.Message):
    __slots__ = ("digests", "runs", "has_siblings")
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    HAS_SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    digests: _containers.RepeatedScalarFieldContainer[int]
    runs: _containers.RepeatedScalarFieldContainer[int]
    has_siblings: bool
    def __init__(self, digests: _Optional[_Iterable[int]] = ..., runs: _Optional[_Iterable[int]] = ..., has_siblings: _Optional[bool] = ...) -> None: ...

class Stored(_message.Message):
    __slots__ = ("id", "is_idle")
    ID_FIELD_NUMBER: _ClassVar[int]
    IS_IDLE_FIELD_NUMBER: _ClassVar[int]
    id: int
    is_idle: bool
    def __init__(self, id: _Optional[int] = ..., is_idle: _Optional[bool] = ...) -> None: ...

class NotStored(_message.Message):
    __slots__ = ("id", "why")
    ID_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    id: int
    why: str
    def __init__(self, id: _Optional[int] = ..., why: _Optional[str] = ...) -> None: ...

class Fetch(_message.Message):
    __slots__ = ("id", "keys", "digests", "is_repair")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    IS_REPAIR_FIELD_NUMBER: _ClassVar[int]
    id: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    digests: bool
    is_repair: bool
    def __init__(self, id: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., digests: _Optional[bool] = ..., is_repair: _Optional[bool] = ...) -> None: ...

class Fetched(_message.Message):
    __slots__ = ("id", "answers", "recovering", "tag")
    ID_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    id: int
    answers: _containers.RepeatedScalarFieldContainer[bytes]
    recovering: bool
    tag: int
    def __init__(self, id: _Optional[int] = ..., answers: _Optional[_Iterable[bytes]] = ..., recovering: _Optional[bool] = ..., tag: _Optional[int] = ...) -> None: ...

class FetchPage(_message.Message):
    __slots__ = ("id", "start", "end", "limit", "bytes_max", "is_repair", "run_end", "run_digest", "index", "summary_digest")
    ID_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    IS_REPAIR_FIELD_NUMBER: _ClassVar[int]
    RUN_END_FIELD_NUMBER: _ClassVar[int]
    RUN_DIGEST_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_DIGEST_FIELD_NUMBER: _ClassVar[int]
    id: int
    start: bytes
    end: bytes
    limit: int
    bytes_max: int
    is_repair: bool
    run_end: bytes
    run_digest: int
    index: bytes
    summary_digest: bytes
    def __init__(self, id: _Optional[int] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., limit: _Optional[int] = ..., bytes_max: _Optional[int] = ..., is_repair: _Optional[bool] = ..., run_end: _Optional[bytes] = ..., run_digest: _Optional[int] = ..., index: _Optional[bytes] = ..., summary_digest: _Optional[bytes] = ...) -> None: ...

class PageFetched(_message.Message):
    __slots__ = ("id", "keys", "versions", "upto", "recovering", "tag", "skips_run", "refusal", "summary")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    SKIPS_RUN_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    id: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    versions: _containers.RepeatedScalarFieldContainer[bytes]
    upto: bytes
    recovering: bool
    tag: int
    skips_run: bool
    refusal: str
    summary: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, id: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., versions: _Optional[_Iterable[bytes]] = ..., upto: _Optional[bytes] = ..., recovering: _Optional[bool] = ..., tag: _Optional[int] = ..., skips_run: _Optional[bool] = ..., refusal: _Optional[str] = ..., summary: _Optional[_Iterable[bytes]] = ...) -> None: ...

class CompareTrees(_message.Message):
    __slots__ = ("id", "bits", "root")
    ID_FIELD_NUMBER: _ClassVar[int]
    BITS_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    id: int
    bits: int
    root: int
    def __init__(self, id: _Optional[int] = ..., bits: _Optional[int] = ..., root: _Optional[int] = ...) -> None: ...

class TreesCompared(_message.Message):
    __slots__ = ("id", "bits", "equal", "busy", "recovering", "hashes")
    ID_FIELD_NUMBER: _ClassVar[int]
    BITS_FIELD_NUMBER: _ClassVar[int]
    EQUAL_FIELD_NUMBER: _ClassVar[int]
    BUSY_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_FIELD_NUMBER: _ClassVar[int]
    HASHES_FIELD_NUMBER: _ClassVar[int]
    id: int
    bits: int
    equal: bool
    busy: bool
    recovering: bool
    hashes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, id: _Optional[int] = ..., bits: _Optional[int] = ..., equal: _Optional[bool] = ..., busy: _Optional[bool] = ..., recovering: _Optional[bool] = ..., hashes: _Optional[_Iterable[int]] = ...) -> None: ...

class FetchHashes(_message.Message):
    __slots__ = ("id", "depth", "nodes", "below")
    ID_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    BELOW_FIELD_NUMBER: _ClassVar[int]
    id: int
    depth: int
    nodes: _containers.RepeatedScalarFieldContainer[int]
    below: int
    def __init__(self, id: _Optional[int] = ..., depth: _Optional[int] = ..., nodes: _Optional[_Iterable[int]] = ..., below: _Optional[int] = ...) -> None: ...

class HashesFetched(_message.Message):
    __slots__ = ("id", "hashes")
    ID_FIELD_NUMBER: _ClassVar[int]
    HASHES_FIELD_NUMBER: _ClassVar[int]
    id: int
    hashes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, id: _Optional[int] = ..., hashes: _Optional[_Iterable[int]] = ...) -> None: ...

class ListLeaves(_message.Message):
    __slots__ = ("id", "leaves", "start", "limit")
    ID_FIELD_NUMBER: _ClassVar[int]
    LEAVES_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    id: int
    leaves: _containers.RepeatedScalarFieldContainer[int]
    start: bytes
    limit: int
    def __init__(self, id: _Optional[int] = ..., leaves: _Optional[_Iterable[int]] = ..., start: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class LeavesListed(_message.Message):
    __slots__ = ("id", "keys", "digests", "upto")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    id: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    digests: _containers.RepeatedScalarFieldContainer[int]
    upto: bytes
    def __init__(self, id: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., digests: _Optional[_Iterable[int]] = ..., upto: _Optional[bytes] = ...) -> None: ...

class Pull(_message.Message):
    __slots__ = ("id", "keys", "digests", "young")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    YOUNG_FIELD_NUMBER: _ClassVar[int]
    id: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    digests: _containers.RepeatedScalarFieldContainer[int]
    young: bool
    def __init__(self, id: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., digests: _Optional[_Iterable[int]] = ..., young: _Optional[bool] = ...) -> None: ...

class Pulled(_message.Message):
    __slots__ = ("id", "records", "tag")
    ID_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    id: int
    records: _containers.RepeatedScalarFieldContainer[bytes]
    tag: int
    def __init__(self, id: _Optional[int] = ..., records: _Optional[_Iterable[bytes]] = ..., tag: _Optional[int] = ...) -> None: ...

class Repair(_message.Message):
    __slots__ = ("id", "keys", "versions", "tag")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    id: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    versions: _containers.RepeatedScalarFieldContainer[bytes]
    tag: int
    def __init__(self, id: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., versions: _Optional[_Iterable[bytes]] = ..., tag: _Optional[int] = ...) -> None: ...

class Repaired(_message.Message):
    __slots__ = ("id", "changed")
    ID_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    id: int
    changed: int
    def __init__(self, id: _Optional[int] = ..., changed: _Optional[int] = ...) -> None: ...

class Propose(_message.Message):
    __slots__ = ("id", "round", "keys", "digests")
    ID_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    id: int
    round: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    digests: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, id: _Optional[int] = ..., round: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., digests: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Voted(_message.Message):
    __slots__ = ("id", "round", "agreed", "why")
    ID_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    AGREED_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    id: int
    round: int
    agreed: _containers.RepeatedScalarFieldContainer[int]
    why: str
    def __init__(self, id: _Optional[int] = ..., round: _Optional[int] = ..., agreed: _Optional[_Iterable[int]] = ..., why: _Optional[str] = ...) -> None: ...

class Collect(_message.Message):
    __slots__ = ("round", "keys", "digests")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    round: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    digests: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, round: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., digests: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Collected(_message.Message):
    __slots__ = ("round",)
    ROUND_FIELD_NUMBER: _ClassVar[int]
    round: int
    def __init__(self, round: _Optional[int] = ...) -> None: ...

class GcFloorRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: int
    def __init__(self, id: _Optional[int] = ...) -> None: ...

class GcFloorReply(_message.Message):
    __slots__ = ("id", "round")
    ID_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    id: int
    round: int
    def __init__(self, id: _Optional[int] = ..., round: _Optional[int] = ...) -> None: ...

class FetchOperations(_message.Message):
    __slots__ = ("id", "bound", "start", "page_factor")
    ID_FIELD_NUMBER: _ClassVar[int]
    BOUND_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    PAGE_FACTOR_FIELD_NUMBER: _ClassVar[int]
    id: int
    bound: int
    start: bytes
    page_factor: int
    def __init__(self, id: _Optional[int] = ..., bound: _Optional[int] = ..., start: _Optional[bytes] = ..., page_factor: _Optional[int] = ...) -> None: ...

class OperationsFetched(_message.Message):
    __slots__ = ("id", "runs", "upto", "stamp", "actor")
    ID_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    id: int
    runs: _containers.RepeatedScalarFieldContainer[int]
    upto: bytes
    stamp: int
    actor: int
    def __init__(self, id: _Optional[int] = ..., runs: _Optional[_Iterable[int]] = ..., upto: _Optional[bytes] = ..., stamp: _Optional[int] = ..., actor: _Optional[int] = ...) -> None: ...

class Commits(_message.Message):
    __slots__ = ("id", "commits", "proof", "is_deferred")
    ID_FIELD_NUMBER: _ClassVar[int]
    COMMITS_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    IS_DEFERRED_FIELD_NUMBER: _ClassVar[int]
    id: int
    commits: _containers.RepeatedScalarFieldContainer[bytes]
    proof: int
    is_deferred: bool
    def __init__(self, id: _Optional[int] = ..., commits: _Optional[_Iterable[bytes]] = ..., proof: _Optional[int] = ..., is_deferred: _Optional[bool] = ...) -> None: ...

class Applied(_message.Message):
    __slots__ = ("id", "vector", "wants_reply", "catching_up", "actor", "stable", "offline_digest", "progress", "confirmed_until", "is_idle", "lost_actor")
    ID_FIELD_NUMBER: _ClassVar[int]
    VECTOR_FIELD_NUMBER: _ClassVar[int]
    WANTS_REPLY_FIELD_NUMBER: _ClassVar[int]
    CATCHING_UP_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    STABLE_FIELD_NUMBER: _ClassVar[int]
    OFFLINE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_UNTIL_FIELD_NUMBER: _ClassVar[int]
    IS_IDLE_FIELD_NUMBER: _ClassVar[int]
    LOST_ACTOR_FIELD_NUMBER: _ClassVar[int]
    id: int
    vector: bytes
    wants_reply: bool
    catching_up: bool
    actor: int
    stable: bytes
    offline_digest: int
    progress: int
    confirmed_until: int
    is_idle: bool
    lost_actor: int
    def __init__(self, id: _Optional[int] = ..., vector: _Optional[bytes] = ..., wants_reply: _Optional[bool] = ..., catching_up: _Optional[bool] = ..., actor: _Optional[int] = ..., stable: _Optional[bytes] = ..., offline_digest: _Optional[int] = ..., progress: _Optional[int] = ..., confirmed_until: _Optional[int] = ..., is_idle: _Optional[bool] = ..., lost_actor: _Optional[int] = ...) -> None: ...

class Truncated(_message.Message):
    __slots__ = ("vector",)
    VECTOR_FIELD_NUMBER: _ClassVar[int]
    vector: bytes
    def __init__(self, vector: _Optional[bytes] = ...) -> None: ...

class FetchState(_message.Message):
    __slots__ = ("id", "start", "limit", "bytes_max", "leaves", "wants_operations")
    ID_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    LEAVES_FIELD_NUMBER: _ClassVar[int]
    WANTS_OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    id: int
    start: bytes
    limit: int
    bytes_max: int
    leaves: _containers.RepeatedScalarFieldContainer[int]
    wants_operations: bool
    def __init__(self, id: _Optional[int] = ..., start: _Optional[bytes] = ..., limit: _Optional[int] = ..., bytes_max: _Optional[int] = ..., leaves: _Optional[_Iterable[int]] = ..., wants_operations: _Optional[bool] = ...) -> None: ...

class FetchTree(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: int
    def __init__(self, id: _Optional[int] = ...) -> None: ...

class TreeFetched(_message.Message):
    __slots__ = ("id", "hashes", "vector", "catching_up")
    ID_FIELD_NUMBER: _ClassVar[int]
    HASHES_FIELD_NUMBER: _ClassVar[int]
    VECTOR_FIELD_NUMBER: _ClassVar[int]
    CATCHING_UP_FIELD_NUMBER: _ClassVar[int]
    id: int
    hashes: _containers.RepeatedScalarFieldContainer[int]
    vector: bytes
    catching_up: bool
    def __init__(self, id: _Optional[int] = ..., hashes: _Optional[_Iterable[int]] = ..., vector: _Optional[bytes] = ..., catching_up: _Optional[bool] = ...) -> None: ...

class StateFetched(_message.Message):
    __slots__ = ("id", "keys", "versions", "upto", "vector", "catching_up", "damaged", "goal", "collected_stamp", "operations")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    VECTOR_FIELD_NUMBER: _ClassVar[int]
    CATCHING_UP_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    GOAL_FIELD_NUMBER: _ClassVar[int]
    COLLECTED_STAMP_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    id: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    versions: _containers.RepeatedScalarFieldContainer[bytes]
    upto: bytes
    vector: bytes
    catching_up: bool
    damaged: _containers.RepeatedScalarFieldContainer[bytes]
    goal: bytes
    collected_stamp: int
    operations: bytes
    def __init__(self, id: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., versions: _Optional[_Iterable[bytes]] = ..., upto: _Optional[bytes] = ..., vector: _Optional[bytes] = ..., catching_up: _Optional[bool] = ..., damaged: _Optional[_Iterable[bytes]] = ..., goal: _Optional[bytes] = ..., collected_stamp: _Optional[int] = ..., operations: _Optional[bytes] = ...) -> None: ...
