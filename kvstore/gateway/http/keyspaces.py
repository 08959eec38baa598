"""Creates, lists and drops keyspaces."""

from http import HTTPStatus
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from kvstore.client.values.records import KeyspaceInfo
from kvstore.core.feed_retention import FEED_BYTES_LIMIT
from kvstore.core.limits import PARTITIONS_MAX, VALUE_BYTES_MAX
from kvstore.gateway.http.routing import Call, Route
from kvstore.gateway.http.schema import INTEGER_MAX, KEYSPACE_PATH, Input, Integer, KeyspaceName, Output, Ttl
from kvstore.partitioning.keyspaces import HISTORY_SECONDS_MAX, HISTORY_VERSIONS_MAX, REPLICAS_MAX

ReplicaCount = Annotated[Integer, Meta(ge=1, le=REPLICAS_MAX)]


class Settings(Input):
    """The settings of a new keyspace, as those of `kvstore keyspace create`. All have defaults."""

    mode: Literal["leader", "multileader", "leaderless"] | None = None
    replicas: ReplicaCount | None = None
    partitions: Annotated[Integer, Meta(ge=1, le=PARTITIONS_MAX, description="A power of two.")] | None = None
    hash_tags: Annotated[bool, Meta(description="Keys with the same text in braces share a partition.")] | None = None
    value_bytes_max: Annotated[Integer, Meta(ge=1, le=VALUE_BYTES_MAX)] | None = None
    history_versions: Annotated[Integer, Meta(ge=0, le=HISTORY_VERSIONS_MAX)] | None = None
    history_seconds: Annotated[Integer, Meta(ge=0, le=HISTORY_SECONDS_MAX)] | None = None
    acks: Literal["leader", "majority", "all"] | None = None
    read_quorum: ReplicaCount | None = None
    write_quorum: ReplicaCount | None = None
    sloppy: bool | None = None
    conflicts: Annotated[str, Meta(description="siblings, lww, crdt, crdt:TYPE or merge:NAME@VERSION")] | None = None
    topology: Literal["all-to-all", "ring", "star"] | None = None
    hub: str | None = None
    transactions: Literal["optimistic", "pessimistic", "serializable"] | bool | None = None
    ttl: Ttl | None = None
    quota_bytes: Annotated[Integer, Meta(ge=0, le=INTEGER_MAX)] | None = None
    feed_retention: Ttl | None = None
    feed_bytes_max: Annotated[Integer, Meta(ge=0, le=FEED_BYTES_LIMIT)] | None = None


class DropOptions(Input):
    """The options of a drop."""

    force: Annotated[
        bool,
        Meta(description="Drop it although nodes do not answer. Their writes, or parts of commits, may be lost."),
    ] = False
    keep_grants: Annotated[bool, Meta(description="Let its grants hold for the next keyspace of this name.")] = False


class Keyspaces(Output):
    """Keyspaces in the order of their names."""

    keyspaces: list[KeyspaceInfo]


async def list_keyspaces(call: Call) -> Keyspaces:
    """List the keyspaces."""
    return Keyspaces(keyspaces=await call.client.list_keyspaces())


async def get_keyspace(call: Call, keyspace: KeyspaceName) -> KeyspaceInfo:
    """Read the settings of a keyspace."""
    return await call.client.describe_keyspace(keyspace)


async def create_keyspace(call: Call, keyspace: KeyspaceName, body: Settings) -> KeyspaceInfo:
    """Create a keyspace."""
    given = {name: value for name, value in msgspec.structs.asdict(body).items() if value is not None}
    times = ("ttl", "feed_retention")
    counts = {name: int(value) for name, value in given.items() if isinstance(value, float) and name not in times}
    given.update(counts)
    return await call.client.create_keyspace(keyspace, **given)


async def drop_keyspace(call: Call, keyspace: KeyspaceName, query: DropOptions) -> None:
    """Delete a keyspace with all its data."""
    await call.client.drop_keyspace(keyspace, force=query.force, keep_grants=query.keep_grants)


ROUTES: Final = (
    Route("GET", "/v1/keyspaces", list_keyspaces),
    Route("GET", KEYSPACE_PATH, get_keyspace),
    Route("PUT", KEYSPACE_PATH, create_keyspace, HTTPStatus.CREATED),
    Route("DELETE", KEYSPACE_PATH, drop_keyspace, HTTPStatus.NO_CONTENT),
)
