"""For the web console: opens a key, and saves what its user has edited.

The browser names the state that it has shown, and sends only what was changed. The node keeps the rest, so the clock of
the browser never decides when a key expires.
"""

from contextlib import suppress
from datetime import UTC, datetime
from typing import Annotated, Literal

import msgspec

from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.keys import replacing
from kvstore.client.arguments.times import ttl_ms_of
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.values import codecs, records
from kvstore.core.errors import InvalidRequest, KeyTooLarge, PermissionDenied, PreconditionFailed
from kvstore.core.text_format import quoted
from kvstore.data_model.typed_values import ValueType, escape, is_lock, to_plain_value, type_of
from kvstore.gateway.console.looking import space_for_looking
from kvstore.gateway.console.previews import find_lost_value
from kvstore.gateway.console.replicas import Key
from kvstore.gateway.http.routing import Call
from kvstore.gateway.http.schema import Data, KeyspaceName, OperationText, Record, bytes_of
from kvstore.layers.documents.causal import CausalCollection
from kvstore.layers.documents.entries import read_catalog
from kvstore.layers.documents.json_documents import JsonDocuments
from kvstore.layers.documents.layout import DocumentKey
from kvstore.layers.documents.stored_rows import (
    NEVER,
    StoredDocument,
    check_document,
    collections_among,
    possible_prefixes,
    put_stored,
)


class OpenedKey(msgspec.Struct, frozen=True):
    """A record with the type of its value. Only a string can be saved again: the other types are rendered as JSON."""

    record: Record
    type: ValueType | Literal["lock"]
    clock: str
    """The vector clock of the key, as text; empty in leader mode."""
    state: str
    """It differs once a value or an expiry has changed; empty if the key does not exist."""

    @classmethod
    def of(cls, stored: records.Record[bytes]) -> "OpenedKey":
        types = (type_of(each.value) for each in stored.siblings)
        kind: ValueType = next((each for each in types if each != "string"), "string")
        record = Record.of(stored.decoded(to_plain_value, stored.key))
        return cls(record, "lock" if is_lock(stored.content) else kind, str(stored.clock or ""), _state_of(stored))


class Change(Key):
    """What the user has changed in a key that had the state `seen`."""

    seen: str
    op: Literal["put", "delete"] = "put"
    value: Data | None = None
    sibling: Annotated[int, msgspec.Meta(ge=0)] | None = None
    """The concurrent value to keep, with its expiry."""
    lost: OperationText | None = None
    """The lost value to restore, with its expiry."""
    ttl: str | None = None
    """As it was typed: a duration, `never`, or empty for that of the keyspace. None: a key keeps its expiry."""


class Saved(msgspec.Struct, frozen=True):
    """With `current`, nothing was written, because the key is no longer as it was seen."""

    current: OpenedKey | None = None


def _state_of(record: records.Record[bytes]) -> str:
    # In multi-leader mode, a new expiry leaves the version as it is.
    return " ".join(map(str, (record.version, *(each.expires for each in record.siblings)))) if record.exists else ""


async def open_key(call: Call, keyspace: KeyspaceName, body: Key) -> OpenedKey:
    space = await space_for_looking(call.client, keyspace)
    return OpenedKey.of(await space.read(bytes_of(body.key)))


async def save_key(call: Call, keyspace: KeyspaceName, body: Change) -> Saved:
    """Without a leader there are no conditions: a write after the read becomes a sibling, or a lost value."""
    space = call.client.keyspace(keyspace).space(codec=codecs.stored)
    key = bytes_of(body.key)
    if body.ttl:
        body = msgspec.structs.replace(body, ttl=_checked_ttl(body.ttl))

    if (collection := await _collection_of(space, key)) is not None:
        return await space.run_transaction(_save_document, collection, body)

    # The condition alone checks that a key is new, so that adding one needs no right to read.
    needs_read = body.seen or (await space.info()).mode != "leader"
    record = await space.read(key) if needs_read else records.Record(key, False, None, None)
    if _state_of(record) != body.seen:
        return Saved(OpenedKey.of(record))

    try:
        if body.lost is not None:
            await _restore(space, record, body.lost)
        elif body.op == "delete":
            await space.delete(key, **replacing(record))
        else:
            await _put(space, record, body)
    except PreconditionFailed:
        return Saved(OpenedKey.of(await space.read(key)))
    return Saved()


def _checked_ttl(typed: str) -> str:
    if typed.lower() == NEVER:
        return NEVER

    try:
        ttl_ms_of(typed)
    except InvalidRequest:
        advice = "enter never, or a duration of up to ten years, such as 30s, 10m, 2h or 7d"
        raise InvalidRequest(f"the expiry {quoted(typed)} is not valid: {advice}") from None
    return typed


def _document_prefixes(key: bytes) -> list[bytes]:
    return [prefix for prefix in possible_prefixes(key) if key.startswith(prefix + DocumentKey.PREFIX)]


async def _check_causal_document(space: AsyncSpace[bytes], key: bytes, value: bytes) -> None:
    """Raise InvalidRequest if a collection without a leader could not read the value. Only its indexes reveal it."""
    prefixes = _document_prefixes(key)
    if not prefixes or not (info := await space.info()).is_leaderless or info.merges:
        return

    for prefix in prefixes:
        with suppress(PermissionDenied, KeyTooLarge):  # a user who cannot read a catalog cannot query its collection
            if await CausalCollection(Foundation.of(space).below(prefix), info, codecs.raw).catalog():
                check_document(prefix, key.removeprefix(prefix + DocumentKey.PREFIX), value)


async def _collection_of(space: AsyncSpace[bytes], key: bytes) -> bytes | None:
    """Return the prefix of the collection in which a key is a document."""
    prefixes = _document_prefixes(key)
    if not prefixes or (await space.info()).is_leaderless:
        return None

    claim = await space.claim_of(key)
    return min(await collections_among(space, () if claim is None else (claim,), prefixes), key=len, default=None)


async def _save_document(tx: AsyncTransaction[bytes], prefix: bytes, change: Change) -> Saved:
    collection = tx.space(prefix, codec=codecs.raw)
    await read_catalog(collection, for_write=True)  # all writers lock the catalog before their document

    record = await tx.read(bytes_of(change.key))
    if _state_of(record) != change.seen:
        return Saved(OpenedKey.of(record))

    key = record.key.removeprefix(prefix + DocumentKey.PREFIX)
    if change.op == "delete":
        await JsonDocuments(collection).delete(key)
    else:
        value, expires = _value_and_expiry(record, change)
        expiry = (expires or NEVER) if record.exists and change.ttl is None else (change.ttl or None)
        await put_stored(collection, {key: StoredDocument(value, expiry)}, checks_kinds=True)
    return Saved()


async def _put(space: AsyncSpace[bytes], record: records.Record[bytes], change: Change) -> None:
    value, expires = _value_and_expiry(record, change)
    await _check_causal_document(space, record.key, value)

    if change.ttl == NEVER or (record.exists and change.ttl is None):
        await space._put_until(record.key, value, None if change.ttl else expires, record)  # noqa: SLF001
    else:
        await space.put(record.key, value, ttl=change.ttl or None, **replacing(record))


async def _restore(space: AsyncSpace[bytes], record: records.Record[bytes], id: str) -> None:
    """Replace only the record that was seen, whereas `conflicts.restore` replaces whatever the key has."""
    lost = (await find_lost_value(space, record.key, id)).loser
    if lost.value is None:
        await space.delete(record.key, **replacing(record))
    elif lost.expires is not None and lost.expires <= datetime.now(UTC):
        raise InvalidRequest("this lost value has expired: download it, and save it with a new expiry")
    else:
        await _check_causal_document(space, record.key, lost.value)
        await space._put_until(record.key, lost.value, lost.expires, record)  # noqa: SLF001


def _value_and_expiry(record: records.Record[bytes], change: Change) -> tuple[bytes, datetime | None]:
    """Return the value to store, and the expiry that it has unless the change names another."""
    if change.value is not None:
        return escape(bytes_of(change.value)), record.expires

    values = record.siblings
    index = 0 if change.sibling is None and len(values) == 1 else change.sibling
    if index is None or index >= len(values):
        raise InvalidRequest("the key has no such value to keep; nothing was written")
    return values[index].value, values[index].expires
