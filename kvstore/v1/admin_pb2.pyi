from kvstore.v1 import access_pb2 as _access_pb2
from kvstore.v1 import ring_pb2 as _ring_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GetRingRequest(_message.Message):
    __slots__ = ("latest", "compact")
    LATEST_FIELD_NUMBER: _ClassVar[int]
    COMPACT_FIELD_NUMBER: _ClassVar[int]
    latest: bool
    compact: bool
    def __init__(self, latest: _Optional[bool] = ..., compact: _Optional[bool] = ...) -> None: ...

class CreateKeyspaceRequest(_message.Message):
    __slots__ = ("name", "mode", "replicas", "partitions", "value_bytes_max", "history_versions", "history_seconds", "acks", "if_absent", "read_quorum", "write_quorum", "sloppy", "conflicts", "topology", "hub", "transactions", "ttl_ms", "quota_bytes", "is_incomplete", "hash_tags", "feed_retention_ms", "feed_bytes_max", "expires_at")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    HISTORY_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    IF_ABSENT_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    TOPOLOGY_FIELD_NUMBER: _ClassVar[int]
    HUB_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_INCOMPLETE_FIELD_NUMBER: _ClassVar[int]
    HASH_TAGS_FIELD_NUMBER: _ClassVar[int]
    FEED_RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    FEED_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    name: str
    mode: str
    replicas: int
    partitions: int
    value_bytes_max: int
    history_versions: int
    history_seconds: int
    acks: str
    if_absent: bool
    read_quorum: int
    write_quorum: int
    sloppy: bool
    conflicts: str
    topology: str
    hub: str
    transactions: str
    ttl_ms: int
    quota_bytes: int
    is_incomplete: bool
    hash_tags: bool
    feed_retention_ms: int
    feed_bytes_max: int
    expires_at: int
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[str] = ..., replicas: _Optional[int] = ..., partitions: _Optional[int] = ..., value_bytes_max: _Optional[int] = ..., history_versions: _Optional[int] = ..., history_seconds: _Optional[int] = ..., acks: _Optional[str] = ..., if_absent: _Optional[bool] = ..., read_quorum: _Optional[int] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[bool] = ..., conflicts: _Optional[str] = ..., topology: _Optional[str] = ..., hub: _Optional[str] = ..., transactions: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., is_incomplete: _Optional[bool] = ..., hash_tags: _Optional[bool] = ..., feed_retention_ms: _Optional[int] = ..., feed_bytes_max: _Optional[int] = ..., expires_at: _Optional[int] = ...) -> None: ...

class AlterKeyspaceRequest(_message.Message):
    __slots__ = ("name", "value_bytes_max", "history_versions", "history_seconds", "acks", "read_quorum", "write_quorum", "sloppy", "conflicts", "topology", "hub", "transactions", "force", "ttl_ms", "quota_bytes", "id", "hash_tags", "feed_retention_ms", "feed_bytes_max", "is_fenced", "expires_at")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    HISTORY_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    TOPOLOGY_FIELD_NUMBER: _ClassVar[int]
    HUB_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    HASH_TAGS_FIELD_NUMBER: _ClassVar[int]
    FEED_RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    FEED_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    IS_FENCED_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    name: str
    value_bytes_max: int
    history_versions: int
    history_seconds: int
    acks: str
    read_quorum: int
    write_quorum: int
    sloppy: bool
    conflicts: str
    topology: str
    hub: str
    transactions: str
    force: bool
    ttl_ms: int
    quota_bytes: int
    id: int
    hash_tags: bool
    feed_retention_ms: int
    feed_bytes_max: int
    is_fenced: bool
    expires_at: int
    def __init__(self, name: _Optional[str] = ..., value_bytes_max: _Optional[int] = ..., history_versions: _Optional[int] = ..., history_seconds: _Optional[int] = ..., acks: _Optional[str] = ..., read_quorum: _Optional[int] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[bool] = ..., conflicts: _Optional[str] = ..., topology: _Optional[str] = ..., hub: _Optional[str] = ..., transactions: _Optional[str] = ..., force: _Optional[bool] = ..., ttl_ms: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., id: _Optional[int] = ..., hash_tags: _Optional[bool] = ..., feed_retention_ms: _Optional[int] = ..., feed_bytes_max: _Optional[int] = ..., is_fenced: _Optional[bool] = ..., expires_at: _Optional[int] = ...) -> None: ...

class SplitKeyspaceRequest(_message.Message):
    __slots__ = ("name", "partitions", "hash_tags", "dry_run", "request_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    HASH_TAGS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    partitions: int
    hash_tags: bool
    dry_run: bool
    request_id: int
    def __init__(self, name: _Optional[str] = ..., partitions: _Optional[int] = ..., hash_tags: _Optional[bool] = ..., dry_run: _Optional[bool] = ..., request_id: _Optional[int] = ...) -> None: ...

class ShowSplitRequest(_message.Message):
    __slots__ = ("name", "number")
    NAME_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    name: str
    number: int
    def __init__(self, name: _Optional[str] = ..., number: _Optional[int] = ...) -> None: ...

class CancelSplitRequest(_message.Message):
    __slots__ = ("name", "number")
    NAME_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    name: str
    number: int
    def __init__(self, name: _Optional[str] = ..., number: _Optional[int] = ...) -> None: ...

class SplitReply(_message.Message):
    __slots__ = ("view_json",)
    VIEW_JSON_FIELD_NUMBER: _ClassVar[int]
    view_json: bytes
    def __init__(self, view_json: _Optional[bytes] = ...) -> None: ...

class AcceptKeyspaceRequest(_message.Message):
    __slots__ = ("name", "id", "expires_at")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    expires_at: int
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., expires_at: _Optional[int] = ...) -> None: ...

class AcceptKeyspaceReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class HoldFeedRequest(_message.Message):
    __slots__ = ("keyspace_id", "consumer_group")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_GROUP_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    consumer_group: str
    def __init__(self, keyspace_id: _Optional[int] = ..., consumer_group: _Optional[str] = ...) -> None: ...

class HoldFeedReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Claim(_message.Message):
    __slots__ = ("prefix", "layer", "is_checked")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LAYER_FIELD_NUMBER: _ClassVar[int]
    IS_CHECKED_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    layer: str
    is_checked: bool
    def __init__(self, prefix: _Optional[bytes] = ..., layer: _Optional[str] = ..., is_checked: _Optional[bool] = ...) -> None: ...

class ListClaimsRequest(_message.Message):
    __slots__ = ("keyspace", "start", "end")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    start: bytes
    end: bytes
    def __init__(self, keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class ListClaimsReply(_message.Message):
    __slots__ = ("claims",)
    CLAIMS_FIELD_NUMBER: _ClassVar[int]
    claims: _containers.RepeatedCompositeFieldContainer[Claim]
    def __init__(self, claims: _Optional[_Iterable[_Union[Claim, _Mapping]]] = ...) -> None: ...

class ChangeClaimsRequest(_message.Message):
    __slots__ = ("keyspace", "added", "removed", "expires_at")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    ADDED_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    added: _containers.RepeatedCompositeFieldContainer[Claim]
    removed: _containers.RepeatedCompositeFieldContainer[Claim]
    expires_at: int
    def __init__(self, keyspace: _Optional[str] = ..., added: _Optional[_Iterable[_Union[Claim, _Mapping]]] = ..., removed: _Optional[_Iterable[_Union[Claim, _Mapping]]] = ..., expires_at: _Optional[int] = ...) -> None: ...

class ChangeClaimsReply(_message.Message):
    __slots__ = ("is_on_all_nodes",)
    IS_ON_ALL_NODES_FIELD_NUMBER: _ClassVar[int]
    is_on_all_nodes: bool
    def __init__(self, is_on_all_nodes: _Optional[bool] = ...) -> None: ...

class SwitchKeyspacesRequest(_message.Message):
    __slots__ = ("switches",)
    SWITCHES_FIELD_NUMBER: _ClassVar[int]
    switches: _containers.RepeatedCompositeFieldContainer[KeyspaceSwitch]
    def __init__(self, switches: _Optional[_Iterable[_Union[KeyspaceSwitch, _Mapping]]] = ...) -> None: ...

class KeyspaceSwitch(_message.Message):
    __slots__ = ("name", "id", "replaced_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    REPLACED_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    replaced_id: int
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., replaced_id: _Optional[int] = ...) -> None: ...

class SwitchKeyspacesReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DropKeyspaceRequest(_message.Message):
    __slots__ = ("name", "id", "force", "keep_grants")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    KEEP_GRANTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    force: bool
    keep_grants: bool
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., force: _Optional[bool] = ..., keep_grants: _Optional[bool] = ...) -> None: ...

class DropKeyspaceReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("request",)
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    request: bytes
    def __init__(self, request: _Optional[bytes] = ...) -> None: ...

class JoinReply(_message.Message):
    __slots__ = ("member_list",)
    MEMBER_LIST_FIELD_NUMBER: _ClassVar[int]
    member_list: bytes
    def __init__(self, member_list: _Optional[bytes] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("whole_cluster", "may_stop", "sizes_of")
    WHOLE_CLUSTER_FIELD_NUMBER: _ClassVar[int]
    MAY_STOP_FIELD_NUMBER: _ClassVar[int]
    SIZES_OF_FIELD_NUMBER: _ClassVar[int]
    whole_cluster: bool
    may_stop: str
    sizes_of: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, whole_cluster: _Optional[bool] = ..., may_stop: _Optional[str] = ..., sizes_of: _Optional[_Iterable[str]] = ...) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ("nodes_json", "stop_check")
    NODES_JSON_FIELD_NUMBER: _ClassVar[int]
    STOP_CHECK_FIELD_NUMBER: _ClassVar[int]
    nodes_json: _containers.RepeatedScalarFieldContainer[bytes]
    stop_check: StopCheck
    def __init__(self, nodes_json: _Optional[_Iterable[bytes]] = ..., stop_check: _Optional[_Union[StopCheck, _Mapping]] = ...) -> None: ...

class StopCheck(_message.Message):
    __slots__ = ("obstacles",)
    OBSTACLES_FIELD_NUMBER: _ClassVar[int]
    obstacles: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, obstacles: _Optional[_Iterable[str]] = ...) -> None: ...

class TransferLeaderRequest(_message.Message):
    __slots__ = ("group", "to", "hand_over", "expires_at")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    HAND_OVER_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    group: int
    to: str
    hand_over: bool
    expires_at: int
    def __init__(self, group: _Optional[int] = ..., to: _Optional[str] = ..., hand_over: _Optional[bool] = ..., expires_at: _Optional[int] = ...) -> None: ...

class TransferLeaderReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PlanRequest(_message.Message):
    __slots__ = ("leave", "replace", "weight", "replicas", "rebalance", "commit", "clear", "paused", "cancel", "drain", "undrain", "balancing", "gather", "spread", "expires_at")
    LEAVE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    REBALANCE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    CLEAR_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    DRAIN_FIELD_NUMBER: _ClassVar[int]
    UNDRAIN_FIELD_NUMBER: _ClassVar[int]
    BALANCING_FIELD_NUMBER: _ClassVar[int]
    GATHER_FIELD_NUMBER: _ClassVar[int]
    SPREAD_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    leave: str
    replace: ReplaceNode
    weight: NodeWeight
    replicas: KeyspaceReplicas
    rebalance: bool
    commit: CommitPlan
    clear: bool
    paused: bool
    cancel: bool
    drain: str
    undrain: str
    balancing: bool
    gather: str
    spread: str
    expires_at: int
    def __init__(self, leave: _Optional[str] = ..., replace: _Optional[_Union[ReplaceNode, _Mapping]] = ..., weight: _Optional[_Union[NodeWeight, _Mapping]] = ..., replicas: _Optional[_Union[KeyspaceReplicas, _Mapping]] = ..., rebalance: _Optional[bool] = ..., commit: _Optional[_Union[CommitPlan, _Mapping]] = ..., clear: _Optional[bool] = ..., paused: _Optional[bool] = ..., cancel: _Optional[bool] = ..., drain: _Optional[str] = ..., undrain: _Optional[str] = ..., balancing: _Optional[bool] = ..., gather: _Optional[str] = ..., spread: _Optional[str] = ..., expires_at: _Optional[int] = ...) -> None: ...

class ReplaceNode(_message.Message):
    __slots__ = ("node", "successor")
    NODE_FIELD_NUMBER: _ClassVar[int]
    SUCCESSOR_FIELD_NUMBER: _ClassVar[int]
    node: str
    successor: str
    def __init__(self, node: _Optional[str] = ..., successor: _Optional[str] = ...) -> None: ...

class NodeWeight(_message.Message):
    __slots__ = ("node", "weight")
    NODE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    node: str
    weight: int
    def __init__(self, node: _Optional[str] = ..., weight: _Optional[int] = ...) -> None: ...

class KeyspaceReplicas(_message.Message):
    __slots__ = ("keyspace", "replicas")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    replicas: int
    def __init__(self, keyspace: _Optional[str] = ..., replicas: _Optional[int] = ...) -> None: ...

class CommitPlan(_message.Message):
    __slots__ = ("force", "version")
    FORCE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    force: bool
    version: int
    def __init__(self, force: _Optional[bool] = ..., version: _Optional[int] = ...) -> None: ...

class PlanReply(_message.Message):
    __slots__ = ("plan_json",)
    PLAN_JSON_FIELD_NUMBER: _ClassVar[int]
    plan_json: bytes
    def __init__(self, plan_json: _Optional[bytes] = ...) -> None: ...

class MoveReplicasRequest(_message.Message):
    __slots__ = ("group", "replicas")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    group: int
    replicas: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, group: _Optional[int] = ..., replicas: _Optional[_Iterable[str]] = ...) -> None: ...

class MoveReplicasReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ForgetLeaderRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ForgetLeaderReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class HoldLevelRequest(_message.Message):
    __slots__ = ("held", "ends_after_ms", "expires_at")
    HELD_FIELD_NUMBER: _ClassVar[int]
    ENDS_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    held: bool
    ends_after_ms: int
    expires_at: int
    def __init__(self, held: _Optional[bool] = ..., ends_after_ms: _Optional[int] = ..., expires_at: _Optional[int] = ...) -> None: ...

class HoldLevelReply(_message.Message):
    __slots__ = ("silent",)
    SILENT_FIELD_NUMBER: _ClassVar[int]
    silent: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, silent: _Optional[_Iterable[str]] = ...) -> None: ...

class AcknowledgeLossRequest(_message.Message):
    __slots__ = ("expires_at",)
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    expires_at: int
    def __init__(self, expires_at: _Optional[int] = ...) -> None: ...

class AcknowledgeLossReply(_message.Message):
    __slots__ = ("silent",)
    SILENT_FIELD_NUMBER: _ClassVar[int]
    silent: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, silent: _Optional[_Iterable[str]] = ...) -> None: ...

class RecoverRequest(_message.Message):
    __slots__ = ("lost_nodes", "execute")
    LOST_NODES_FIELD_NUMBER: _ClassVar[int]
    EXECUTE_FIELD_NUMBER: _ClassVar[int]
    lost_nodes: _containers.RepeatedScalarFieldContainer[str]
    execute: bool
    def __init__(self, lost_nodes: _Optional[_Iterable[str]] = ..., execute: _Optional[bool] = ...) -> None: ...

class RecoverReply(_message.Message):
    __slots__ = ("plan_json",)
    PLAN_JSON_FIELD_NUMBER: _ClassVar[int]
    plan_json: bytes
    def __init__(self, plan_json: _Optional[bytes] = ...) -> None: ...

class RepairRequest(_message.Message):
    __slots__ = ("keyspace", "partition", "check")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    partition: int
    check: bool
    def __init__(self, keyspace: _Optional[str] = ..., partition: _Optional[int] = ..., check: _Optional[bool] = ...) -> None: ...

class RepairReply(_message.Message):
    __slots__ = ("pairs",)
    PAIRS_FIELD_NUMBER: _ClassVar[int]
    pairs: _containers.RepeatedCompositeFieldContainer[ComparedPair]
    def __init__(self, pairs: _Optional[_Iterable[_Union[ComparedPair, _Mapping]]] = ...) -> None: ...

class ComparedPair(_message.Message):
    __slots__ = ("keyspace", "partition", "asker", "peer", "failed", "differing", "pulled", "pushed", "skipped", "bytes", "ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    ASKER_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    DIFFERING_FIELD_NUMBER: _ClassVar[int]
    PULLED_FIELD_NUMBER: _ClassVar[int]
    PUSHED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    partition: int
    asker: str
    peer: str
    failed: str
    differing: int
    pulled: int
    pushed: int
    skipped: int
    bytes: int
    ms: int
    def __init__(self, keyspace: _Optional[str] = ..., partition: _Optional[int] = ..., asker: _Optional[str] = ..., peer: _Optional[str] = ..., failed: _Optional[str] = ..., differing: _Optional[int] = ..., pulled: _Optional[int] = ..., pushed: _Optional[int] = ..., skipped: _Optional[int] = ..., bytes: _Optional[int] = ..., ms: _Optional[int] = ...) -> None: ...

class ScrubRequest(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: str
    def __init__(self, node: _Optional[str] = ...) -> None: ...

class ScrubReply(_message.Message):
    __slots__ = ("nodes",)
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[ScrubbedNode]
    def __init__(self, nodes: _Optional[_Iterable[_Union[ScrubbedNode, _Mapping]]] = ...) -> None: ...

class ScrubbedNode(_message.Message):
    __slots__ = ("node", "failed", "rows", "bytes", "damaged", "mending", "ms")
    NODE_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    MENDING_FIELD_NUMBER: _ClassVar[int]
    MS_FIELD_NUMBER: _ClassVar[int]
    node: str
    failed: str
    rows: int
    bytes: int
    damaged: int
    mending: int
    ms: int
    def __init__(self, node: _Optional[str] = ..., failed: _Optional[str] = ..., rows: _Optional[int] = ..., bytes: _Optional[int] = ..., damaged: _Optional[int] = ..., mending: _Optional[int] = ..., ms: _Optional[int] = ...) -> None: ...

class BackupMarkRequest(_message.Message):
    __slots__ = ("group", "node", "closes", "level")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    CLOSES_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    group: int
    node: str
    closes: int
    level: int
    def __init__(self, group: _Optional[int] = ..., node: _Optional[str] = ..., closes: _Optional[int] = ..., level: _Optional[int] = ...) -> None: ...

class BackupPageRequest(_message.Message):
    __slots__ = ("group", "node", "start", "end", "bytes_max", "after", "digest", "others", "level")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    group: int
    node: str
    start: bytes
    end: bytes
    bytes_max: int
    after: bytes
    digest: bytes
    others: bytes
    level: int
    def __init__(self, group: _Optional[int] = ..., node: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., bytes_max: _Optional[int] = ..., after: _Optional[bytes] = ..., digest: _Optional[bytes] = ..., others: _Optional[bytes] = ..., level: _Optional[int] = ...) -> None: ...

class BackupLogRequest(_message.Message):
    __slots__ = ("group", "node", "after", "level")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    group: int
    node: str
    after: bytes
    level: int
    def __init__(self, group: _Optional[int] = ..., node: _Optional[str] = ..., after: _Optional[bytes] = ..., level: _Optional[int] = ...) -> None: ...

class BackupMarksRequest(_message.Message):
    __slots__ = ("requests",)
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    requests: _containers.RepeatedCompositeFieldContainer[BackupMarkRequest]
    def __init__(self, requests: _Optional[_Iterable[_Union[BackupMarkRequest, _Mapping]]] = ...) -> None: ...

class BackupLogsRequest(_message.Message):
    __slots__ = ("requests",)
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    requests: _containers.RepeatedCompositeFieldContainer[BackupLogRequest]
    def __init__(self, requests: _Optional[_Iterable[_Union[BackupLogRequest, _Mapping]]] = ...) -> None: ...

class BackupReplies(_message.Message):
    __slots__ = ("replies",)
    class RepliesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: BackupReply
        def __init__(self, key: _Optional[int] = ..., value: _Optional[_Union[BackupReply, _Mapping]] = ...) -> None: ...
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    replies: _containers.MessageMap[int, BackupReply]
    def __init__(self, replies: _Optional[_Mapping[int, BackupReply]] = ...) -> None: ...

class RestorePageRequest(_message.Message):
    __slots__ = ("group", "node", "rows", "after")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    group: int
    node: str
    rows: bytes
    after: bytes
    def __init__(self, group: _Optional[int] = ..., node: _Optional[str] = ..., rows: _Optional[bytes] = ..., after: _Optional[bytes] = ...) -> None: ...

class BackupReply(_message.Message):
    __slots__ = ("position", "stamp", "data", "count", "upto", "more", "digest", "operations", "boot", "uptime_ms", "is_late")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    IS_LATE_FIELD_NUMBER: _ClassVar[int]
    position: bytes
    stamp: int
    data: bytes
    count: int
    upto: bytes
    more: bool
    digest: bytes
    operations: int
    boot: int
    uptime_ms: int
    is_late: bool
    def __init__(self, position: _Optional[bytes] = ..., stamp: _Optional[int] = ..., data: _Optional[bytes] = ..., count: _Optional[int] = ..., upto: _Optional[bytes] = ..., more: _Optional[bool] = ..., digest: _Optional[bytes] = ..., operations: _Optional[int] = ..., boot: _Optional[int] = ..., uptime_ms: _Optional[int] = ..., is_late: _Optional[bool] = ...) -> None: ...

class ReadReplicaRequest(_message.Message):
    __slots__ = ("keyspace", "key", "node")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    node: str
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., node: _Optional[str] = ...) -> None: ...

class ReadReplicaReply(_message.Message):
    __slots__ = ("is_replica", "hints_for", "is_repair_paused", "versions", "position", "value", "stamp", "applied_index", "term", "is_leader")
    IS_REPLICA_FIELD_NUMBER: _ClassVar[int]
    HINTS_FOR_FIELD_NUMBER: _ClassVar[int]
    IS_REPAIR_PAUSED_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    IS_LEADER_FIELD_NUMBER: _ClassVar[int]
    is_replica: bool
    hints_for: _containers.RepeatedScalarFieldContainer[str]
    is_repair_paused: bool
    versions: bytes
    position: bytes
    value: bytes
    stamp: int
    applied_index: int
    term: int
    is_leader: bool
    def __init__(self, is_replica: _Optional[bool] = ..., hints_for: _Optional[_Iterable[str]] = ..., is_repair_paused: _Optional[bool] = ..., versions: _Optional[bytes] = ..., position: _Optional[bytes] = ..., value: _Optional[bytes] = ..., stamp: _Optional[int] = ..., applied_index: _Optional[int] = ..., term: _Optional[int] = ..., is_leader: _Optional[bool] = ...) -> None: ...

class WhyNotGcRequest(_message.Message):
    __slots__ = ("keyspace", "key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class WhyNotGcReply(_message.Message):
    __slots__ = ("state", "objections")
    STATE_FIELD_NUMBER: _ClassVar[int]
    OBJECTIONS_FIELD_NUMBER: _ClassVar[int]
    state: str
    objections: _containers.RepeatedCompositeFieldContainer[Objection]
    def __init__(self, state: _Optional[str] = ..., objections: _Optional[_Iterable[_Union[Objection, _Mapping]]] = ...) -> None: ...

class Objection(_message.Message):
    __slots__ = ("node", "why")
    NODE_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    node: str
    why: str
    def __init__(self, node: _Optional[str] = ..., why: _Optional[str] = ...) -> None: ...

class ListConflictsRequest(_message.Message):
    __slots__ = ("keyspace", "prefix", "limit", "before", "operation")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    prefix: bytes
    limit: int
    before: int
    operation: str
    def __init__(self, keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ..., limit: _Optional[int] = ..., before: _Optional[int] = ..., operation: _Optional[str] = ...) -> None: ...

class ListConflictsReply(_message.Message):
    __slots__ = ("values", "upto", "silent")
    VALUES_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedCompositeFieldContainer[LostValue]
    upto: int
    silent: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, values: _Optional[_Iterable[_Union[LostValue, _Mapping]]] = ..., upto: _Optional[int] = ..., silent: _Optional[_Iterable[str]] = ...) -> None: ...

class LostValue(_message.Message):
    __slots__ = ("operation", "key", "reason", "partition", "node", "noted", "loser", "winner")
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NOTED_FIELD_NUMBER: _ClassVar[int]
    LOSER_FIELD_NUMBER: _ClassVar[int]
    WINNER_FIELD_NUMBER: _ClassVar[int]
    operation: str
    key: bytes
    reason: str
    partition: int
    node: str
    noted: int
    loser: LostVersion
    winner: LostVersion
    def __init__(self, operation: _Optional[str] = ..., key: _Optional[bytes] = ..., reason: _Optional[str] = ..., partition: _Optional[int] = ..., node: _Optional[str] = ..., noted: _Optional[int] = ..., loser: _Optional[_Union[LostVersion, _Mapping]] = ..., winner: _Optional[_Union[LostVersion, _Mapping]] = ...) -> None: ...

class LostVersion(_message.Message):
    __slots__ = ("value", "stamp", "expires_ms")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    stamp: int
    expires_ms: int
    def __init__(self, value: _Optional[bytes] = ..., stamp: _Optional[int] = ..., expires_ms: _Optional[int] = ...) -> None: ...

class CountConflictsRequest(_message.Message):
    __slots__ = ("keyspace", "prefix")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    prefix: bytes
    def __init__(self, keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ...) -> None: ...

class CountConflictsReply(_message.Message):
    __slots__ = ("reasons", "silent")
    class ReasonsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    REASONS_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    reasons: _containers.ScalarMap[str, int]
    silent: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, reasons: _Optional[_Mapping[str, int]] = ..., silent: _Optional[_Iterable[str]] = ...) -> None: ...

class CompactRequest(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: str
    def __init__(self, node: _Optional[str] = ...) -> None: ...

class CompactReply(_message.Message):
    __slots__ = ("node", "bytes_before", "bytes_after", "data_bytes")
    NODE_FIELD_NUMBER: _ClassVar[int]
    BYTES_BEFORE_FIELD_NUMBER: _ClassVar[int]
    BYTES_AFTER_FIELD_NUMBER: _ClassVar[int]
    DATA_BYTES_FIELD_NUMBER: _ClassVar[int]
    node: str
    bytes_before: int
    bytes_after: int
    data_bytes: int
    def __init__(self, node: _Optional[str] = ..., bytes_before: _Optional[int] = ..., bytes_after: _Optional[int] = ..., data_bytes: _Optional[int] = ...) -> None: ...
