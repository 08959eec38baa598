"""For the web console: lists of keys and of lost values, with only the beginning of each value.

An open page asks for its list every two seconds, and a value may have megabytes.
"""

from datetime import datetime
from typing import Annotated, Final

import msgspec

from kvstore.client.api.space import AsyncSpace
from kvstore.client.values import results
from kvstore.core.errors import InvalidRequest
from kvstore.gateway.console.looking import read_without_repair
from kvstore.gateway.console.replicas import Key
from kvstore.gateway.http.conflicts import LostValue
from kvstore.gateway.http.ranges import RangeQuery, list_keys
from kvstore.gateway.http.routing import Call
from kvstore.gateway.http.schema import BytesInUrl, Data, Input, KeyspaceName, OperationText, Record, bytes_of, data_of

PREVIEW_LENGTH: Final = 121
"""One character or byte more than the page shows, so that it can tell that the value goes on."""
PAGE_ROWS: Final = 25
LOST_OFFSET_MAX: Final = 1_000


class KeyRow(msgspec.Struct, frozen=True):
    """A key with the beginning of its first value. `size` counts the bytes of all its `values`."""

    key: Data
    preview: Data
    values: int
    size: int
    written: datetime | None
    expires: datetime | None

    @classmethod
    def of(cls, record: Record) -> "KeyRow":
        values = [each.value for each in record.siblings] if record.siblings else [record.value or ""]
        size = sum(len(bytes_of(value)) for value in values)
        return cls(record.key, _beginning_of(values[0]), len(values), size, record.written, record.expires)


class KeyRows(msgspec.Struct, frozen=True):
    """As the page of `/v1/keyspaces/{keyspace}/keys`."""

    records: list[KeyRow]
    next: str | None


def _beginning_of(value: Data) -> Data:
    return value[:PREVIEW_LENGTH] if isinstance(value, str) else data_of(bytes_of(value)[:PREVIEW_LENGTH])


async def preview_keys(call: Call, keyspace: KeyspaceName, query: RangeQuery) -> KeyRows:
    read = await read_without_repair(call.client, keyspace)
    page = await list_keys(call, keyspace, msgspec.structs.replace(query, read=read))
    return KeyRows([KeyRow.of(record) for record in page.records], page.next)


class LostQuery(Input):
    prefix: BytesInUrl = ""
    offset: Annotated[int, msgspec.Meta(ge=0, le=LOST_OFFSET_MAX)] = 0


class LostRows(msgspec.Struct, frozen=True):
    """Lost values, the newest first, each with whether its key has that value again."""

    values: list[tuple[LostValue, bool]]
    next: int | None
    """The offset of the next page."""
    has_older: bool
    silent: tuple[str, ...]


async def preview_lost_values(call: Call, keyspace: KeyspaceName, query: LostQuery) -> LostRows:
    space = call.client.keyspace(keyspace).with_options(read=await read_without_repair(call.client, keyspace))
    end = query.offset + PAGE_ROWS
    lost = await space.conflicts.list(bytes_of(query.prefix), limit=end)
    listed = lost.values[query.offset :]
    present = await space.read_many({each.key for each in listed})

    rows = []
    for each in listed:
        values = [sibling.value for sibling in present[each.key].siblings]
        is_back = values == ([] if each.loser.value is None else [each.loser.value])
        rows.append((_shortened(LostValue.of(each)), is_back))
    return LostRows(rows, end if lost.more and end <= LOST_OFFSET_MAX else None, lost.more, lost.silent)


def _shortened(lost: LostValue) -> LostValue:
    for version in (lost.loser, lost.winner):
        if version is not None and version.value is not None:
            version.value = _beginning_of(version.value)
    return lost


class LostKey(Key):
    id: OperationText


async def open_lost_value(call: Call, keyspace: KeyspaceName, body: LostKey) -> LostValue:
    return LostValue.of(await find_lost_value(call.client.keyspace(keyspace), bytes_of(body.key), body.id))


async def find_lost_value(space: AsyncSpace[bytes], key: bytes, id: str) -> results.LostValue[bytes]:
    lost = await space.conflicts.list(key, limit=LOST_OFFSET_MAX + PAGE_ROWS)
    found = next((each for each in lost.values if (each.key, str(each.id)) == (key, id)), None)
    if found is None:
        raise InvalidRequest("this lost value is no longer kept")
    return found
