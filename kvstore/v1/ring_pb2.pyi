from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Ring(_message.Message):
    __slots__ = ("epoch", "cluster", "timeline", "nodes", "keyspaces", "level", "raft_groups", "next_keyspace", "base_epoch", "dropped", "restricted_to", "staged", "slow_part", "too_distant")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    RAFT_GROUPS_FIELD_NUMBER: _ClassVar[int]
    NEXT_KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    BASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    DROPPED_FIELD_NUMBER: _ClassVar[int]
    RESTRICTED_TO_FIELD_NUMBER: _ClassVar[int]
    STAGED_FIELD_NUMBER: _ClassVar[int]
    SLOW_PART_FIELD_NUMBER: _ClassVar[int]
    TOO_DISTANT_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    cluster: str
    timeline: int
    nodes: _containers.RepeatedCompositeFieldContainer[RingNode]
    keyspaces: _containers.RepeatedCompositeFieldContainer[RingKeyspace]
    level: int
    raft_groups: _containers.RepeatedCompositeFieldContainer[RingPartition]
    next_keyspace: int
    base_epoch: int
    dropped: _containers.RepeatedScalarFieldContainer[int]
    restricted_to: RingRestriction
    staged: _containers.RepeatedCompositeFieldContainer[RingKeyspace]
    slow_part: str
    too_distant: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, epoch: _Optional[int] = ..., cluster: _Optional[str] = ..., timeline: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[RingNode, _Mapping]]] = ..., keyspaces: _Optional[_Iterable[_Union[RingKeyspace, _Mapping]]] = ..., level: _Optional[int] = ..., raft_groups: _Optional[_Iterable[_Union[RingPartition, _Mapping]]] = ..., next_keyspace: _Optional[int] = ..., base_epoch: _Optional[int] = ..., dropped: _Optional[_Iterable[int]] = ..., restricted_to: _Optional[_Union[RingRestriction, _Mapping]] = ..., staged: _Optional[_Iterable[_Union[RingKeyspace, _Mapping]]] = ..., slow_part: _Optional[str] = ..., too_distant: _Optional[_Iterable[str]] = ...) -> None: ...

class RingRestriction(_message.Message):
    __slots__ = ("user", "keyspaces")
    USER_FIELD_NUMBER: _ClassVar[int]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    user: str
    keyspaces: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, user: _Optional[str] = ..., keyspaces: _Optional[_Iterable[str]] = ...) -> None: ...

class RingNode(_message.Message):
    __slots__ = ("id", "zone", "client_address", "http_address", "peer_address", "is_joining", "is_leaving")
    ID_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    HTTP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    IS_JOINING_FIELD_NUMBER: _ClassVar[int]
    IS_LEAVING_FIELD_NUMBER: _ClassVar[int]
    id: str
    zone: str
    client_address: str
    http_address: str
    peer_address: str
    is_joining: bool
    is_leaving: bool
    def __init__(self, id: _Optional[str] = ..., zone: _Optional[str] = ..., client_address: _Optional[str] = ..., http_address: _Optional[str] = ..., peer_address: _Optional[str] = ..., is_joining: _Optional[bool] = ..., is_leaving: _Optional[bool] = ...) -> None: ...

class RingKeyspace(_message.Message):
    __slots__ = ("id", "name", "mode", "replicas", "value_bytes_max", "history_versions", "history_seconds", "acks", "partitions", "read_quorum", "write_quorum", "sloppy", "conflicts", "topology", "hub", "transactions", "first_partition", "raft_groups", "ttl_ms", "quota_bytes", "is_incomplete", "hash_tags", "ancestors", "is_offline_leader", "feed_retention_ms", "feed_bytes_max")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    HISTORY_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ACKS_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    READ_QUORUM_FIELD_NUMBER: _ClassVar[int]
    WRITE_QUORUM_FIELD_NUMBER: _ClassVar[int]
    SLOPPY_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    TOPOLOGY_FIELD_NUMBER: _ClassVar[int]
    HUB_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    FIRST_PARTITION_FIELD_NUMBER: _ClassVar[int]
    RAFT_GROUPS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_INCOMPLETE_FIELD_NUMBER: _ClassVar[int]
    HASH_TAGS_FIELD_NUMBER: _ClassVar[int]
    ANCESTORS_FIELD_NUMBER: _ClassVar[int]
    IS_OFFLINE_LEADER_FIELD_NUMBER: _ClassVar[int]
    FEED_RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    FEED_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    mode: str
    replicas: int
    value_bytes_max: int
    history_versions: int
    history_seconds: int
    acks: str
    partitions: _containers.RepeatedCompositeFieldContainer[RingPartition]
    read_quorum: int
    write_quorum: int
    sloppy: bool
    conflicts: str
    topology: str
    hub: str
    transactions: str
    first_partition: int
    raft_groups: _containers.RepeatedScalarFieldContainer[int]
    ttl_ms: int
    quota_bytes: int
    is_incomplete: bool
    hash_tags: bool
    ancestors: _containers.RepeatedCompositeFieldContainer[RingAncestor]
    is_offline_leader: bool
    feed_retention_ms: int
    feed_bytes_max: int
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ..., mode: _Optional[str] = ..., replicas: _Optional[int] = ..., value_bytes_max: _Optional[int] = ..., history_versions: _Optional[int] = ..., history_seconds: _Optional[int] = ..., acks: _Optional[str] = ..., partitions: _Optional[_Iterable[_Union[RingPartition, _Mapping]]] = ..., read_quorum: _Optional[int] = ..., write_quorum: _Optional[int] = ..., sloppy: _Optional[bool] = ..., conflicts: _Optional[str] = ..., topology: _Optional[str] = ..., hub: _Optional[str] = ..., transactions: _Optional[str] = ..., first_partition: _Optional[int] = ..., raft_groups: _Optional[_Iterable[int]] = ..., ttl_ms: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., is_incomplete: _Optional[bool] = ..., hash_tags: _Optional[bool] = ..., ancestors: _Optional[_Iterable[_Union[RingAncestor, _Mapping]]] = ..., is_offline_leader: _Optional[bool] = ..., feed_retention_ms: _Optional[int] = ..., feed_bytes_max: _Optional[int] = ...) -> None: ...

class RingAncestor(_message.Message):
    __slots__ = ("id", "first_partition", "partitions")
    ID_FIELD_NUMBER: _ClassVar[int]
    FIRST_PARTITION_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    id: int
    first_partition: int
    partitions: int
    def __init__(self, id: _Optional[int] = ..., first_partition: _Optional[int] = ..., partitions: _Optional[int] = ...) -> None: ...

class RingPartition(_message.Message):
    __slots__ = ("group", "replicas", "leader")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    group: int
    replicas: _containers.RepeatedScalarFieldContainer[str]
    leader: str
    def __init__(self, group: _Optional[int] = ..., replicas: _Optional[_Iterable[str]] = ..., leader: _Optional[str] = ...) -> None: ...
