"""The conflict ledger: values that were dropped because of a concurrent write."""

from datetime import datetime
from typing import Final

from kvstore.client.values import results
from kvstore.gateway.http.routing import Call, Route
from kvstore.gateway.http.schema import (
    KEYSPACE_PATH,
    BytesInUrl,
    Data,
    KeyspaceName,
    Limit,
    OperationText,
    Output,
    Timed,
    Token,
    WriteOptions,
    bytes_of,
    count_on_page,
    data_of,
    optional_data_of,
    space_of,
    token_of,
)


class ConflictsQuery(Timed):
    prefix: BytesInUrl = ""
    limit: Limit = 100


class LostVersion(Output):
    """One of the two writes of a conflict. A delete has no value."""

    written: datetime
    value: Data | None = None
    expires: datetime | None = None

    @classmethod
    def of(cls, version: results.LostVersion[bytes]) -> "LostVersion":
        return cls(written=version.written, value=optional_data_of(version.value), expires=version.expires)


class LostValue(Output):
    """A dropped write, and the write that the key kept. `reason` is lww, merge, siblings or clock."""

    id: OperationText
    key: Data
    reason: str
    noted: datetime
    node: str
    loser: LostVersion
    winner: LostVersion | None = None

    @classmethod
    def of(cls, lost: results.LostValue[bytes]) -> "LostValue":
        return cls(
            id=str(lost.id),
            key=data_of(lost.key),
            reason=lost.reason,
            noted=lost.noted,
            node=lost.node,
            loser=LostVersion.of(lost.loser),
            winner=None if lost.winner is None else LostVersion.of(lost.winner),
        )


class LostValues(Output):
    """Dropped values, newest first. `more`: whether there are older ones. `silent`: nodes that did not respond."""

    values: list[LostValue]
    more: bool
    silent: tuple[str, ...]


class Restored(Output):
    """The key that was written, and its new version unless there was nothing to delete."""

    key: Data
    version: Token | None = None


async def list_conflicts(call: Call, keyspace: KeyspaceName, query: ConflictsQuery) -> LostValues:
    """List the values that conflicts dropped.

    Keys whose siblings wait for a decision are listed by `keys?siblings_only=true`.
    """
    lost = await space_of(call, keyspace, query).conflicts.list(bytes_of(query.prefix), limit=query.limit)
    count = count_on_page(sum(len(one.value or b"") for one in (each.loser, each.winner) if one) for each in lost)
    values = [LostValue.of(each) for each in lost.values[:count]]
    return LostValues(values=values, more=lost.more or count < len(lost), silent=lost.silent)


async def restore_conflict(call: Call, keyspace: KeyspaceName, id: OperationText, query: WriteOptions) -> Restored:
    """Write a dropped value again, in place of all current values of its key."""
    written = await space_of(call, keyspace, query).conflicts.restore(id)
    return Restored(key=data_of(written.key), version=token_of(written.version))


ROUTES: Final = (
    Route("GET", KEYSPACE_PATH + "/conflicts", list_conflicts),
    Route("POST", KEYSPACE_PATH + "/conflicts/{id}/restore", restore_conflict),
)
