"""Single keys: GET, PUT and DELETE, with the conditions of HTTP. The entity tag of a key is its version."""

import re
from collections.abc import Awaitable, Callable
from dataclasses import replace
from http import HTTPStatus
from typing import Annotated, Final, Literal, NamedTuple

import msgspec
from msgspec import Meta

from kvstore.client.aio.view import view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.basics.omitted import or_omitted
from kvstore.client.values import records
from kvstore.clocks.versions import CausalVersion, Version
from kvstore.core.errors import ConflictError, InvalidRequest, NotFound, PreconditionFailed, WrongMode
from kvstore.core.mode_names import transaction_advice
from kvstore.gateway.http.routing import Call, Content, Route, decode_json
from kvstore.gateway.http.schema import (
    KEYSPACE_PATH,
    Data,
    Duration,
    Input,
    KeyInUrl,
    KeyspaceName,
    OperationText,
    Output,
    ReadOptions,
    Record,
    Timed,
    Token,
    WriteOptions,
    bytes_of,
    space_of,
    token_of,
)
from kvstore.server.http.messages import JSON, Request, Response

RAW: Final = "application/octet-stream"
JSON_FORM: Final = "application/vnd.kvstore+json"
"""A body of the type `application/json` is a value like any other, so the JSON form has a type of its own."""
ANY: Final = "*"
_TAG: Final = r'(?:(?:W/)?"[!#-~]*"|[A-Za-z0-9_-]+)'
"""The quotes are optional, because they are awkward in a shell."""
Tags = Annotated[
    str,
    Meta(
        pattern=f"^([*]|{_TAG}( *, *{_TAG})*)$",
        examples=[ANY],
        description="It takes versions as in the header ETag, separated by commas; or * for any version.",
    ),
]


class GetQuery(ReadOptions):
    format: Literal["raw", "json"] = "raw"


class DeleteQuery(WriteOptions):
    context: Annotated[Token, Meta(title="Outside leader mode: the version whose values are replaced")] | None = None
    level: Annotated[Literal["causal"], Meta(title="Multileader: one leader tests the condition")] | None = None


class PutQuery(DeleteQuery):
    ttl: Duration | None = None
    replace: Annotated[bool, Meta(title="Overwrite all values of the key, in every mode")] = False


class NewValue(Input):
    """The JSON form of a value."""

    value: Data


class Written(Output):
    """The result of a put."""

    version: Token


class Deleted(Output):
    """The result of a delete: whether the key existed."""

    deleted: bool


class Outcome(Output):
    """Whether a write has taken effect. One that is `not_seen` may still be on its way."""

    verdict: records.Verdict
    version: Token | None = None


# ── conditions ───────────────────────────────────────────────────────────────────────────────────────────────────────


class Conditions(NamedTuple):
    """The entity tags of If-Match and If-None-Match, with their quotes. Empty if the header is absent."""

    match: tuple[str, ...]
    none_match: tuple[str, ...]

    @classmethod
    def of(cls, request: Request) -> "Conditions":
        none_match = tuple(tag.removeprefix("W/") for tag in _tags_of(request, "if-none-match"))
        return cls(_tags_of(request, "if-match"), none_match)

    def check_match(self, record: records.Record[bytes]) -> None:
        if self.match and not _is_among(record, self.match):
            message = "the key does not meet If-Match; nothing was written"
            if any(tag.startswith("W/") for tag in self.match):
                message += ". A weak ETag (W/) never matches: a proxy must not compress responses"
            raise PreconditionFailed(message, current=record)

    def causal_version(self) -> str | None:
        """Return the context that a write at the level causal expects; None: the key is absent."""
        if self == ((), (ANY,)):
            return None
        if self.none_match or len(self.match) != 1 or not self.match[0].startswith('"'):
            raise InvalidRequest("level=causal needs If-Match with one Kvstore-Context, or for PUT If-None-Match: *")
        return self.match[0].strip('"')

    def is_excluded(self, record: records.Record[bytes]) -> bool:
        return _is_among(record, self.none_match)


def _tags_of(request: Request, name: str) -> tuple[str, ...]:
    text = request.headers.get(name, "")
    return (ANY,) if text == ANY else tuple(tag if '"' in tag else f'"{tag}"' for tag in re.findall(_TAG, text))


def _is_among(record: records.Record[bytes], tags: tuple[str, ...]) -> bool:
    return record.exists and (ANY in tags or _version_headers(record.version).get("ETag") in tags)


def _version_headers(version: Version | None) -> dict[str, str]:
    """Return the header with a version. A causal context is no entity tag: it stays the same when a sibling expires."""
    if isinstance(version, CausalVersion):
        return {"Kvstore-Context": str(version)}
    return {} if version is None else {"ETag": f'"{version}"'}


def record_headers(record: records.Record[bytes]) -> dict[str, str]:
    expiry = {} if record.expires is None else {"Kvstore-Expires": msgspec.to_builtins(record.expires)}
    return _version_headers(record.version) | expiry


async def _check_mode(space: AsyncSpace[bytes], conditions: Conditions, query: DeleteQuery) -> None:
    """Refuse conditions that nothing could test atomically: no leader, no transactions, and no `level=causal`."""
    if any(conditions) and not query.level and (info := await space.info()).is_leaderless and not info.has_intents:
        raise WrongMode(
            f"keyspace {info.name!r} is {info.mode}: replicas accept writes independently, so "
            f"{'If-Match' if conditions.match else 'If-None-Match'} is not possible; " + transaction_advice(info.mode)
        )


async def _write_if[T](
    space: AsyncSpace[bytes],
    key: bytes,
    conditions: Conditions,
    write: Callable[[Version | str | None], Awaitable[T]],
) -> T:
    """Call `write` with a version of the key that meets the conditions (None: the key is absent).

    The usual conditions need no read. The others are tested on a read, and the write fails if the key has changed.
    """
    if conditions == ((), (ANY,)):  # only `If-None-Match: *`
        return await write(None)

    has_one_strong_tag = len(conditions.match) == 1 and conditions.match[0].startswith('"')
    if has_one_strong_tag and not conditions.none_match:
        try:
            return await write(conditions.match[0].strip('"'))
        except InvalidRequest as error:  # a tag that is no version of this key simply does not match
            if error.maybe_applied:
                raise

    with view_of(space).time_limit():
        while True:
            record = await space.read(key)
            if isinstance(record.version, CausalVersion) and conditions != ((ANY,), ()):
                raise InvalidRequest(
                    "If-Match takes * or one Kvstore-Context of this key here, and If-None-Match only *"
                )
            conditions.check_match(record)
            if conditions.is_excluded(record):
                raise PreconditionFailed("the key does not meet If-None-Match; nothing was written", current=record)

            try:
                return await write(record.version if record.exists else None)
            except PreconditionFailed:
                continue


# ── routes ───────────────────────────────────────────────────────────────────────────────────────────────────────────


async def get_key(call: Call, keyspace: KeyspaceName, key: KeyInUrl, query: GetQuery) -> Response:
    """Read a key.

    The response is the value itself; with `format=json` or `Accept: application/vnd.kvstore+json` it is a record.
    Only a record can show siblings.
    """
    conditions = Conditions.of(call.request)
    record = await space_of(call, keyspace, query).read(bytes_of(key))
    if not record.exists:
        raise NotFound
    conditions.check_match(record)

    headers = record_headers(record)
    if conditions.is_excluded(record):
        return Response(b"", HTTPStatus.NOT_MODIFIED, headers=headers)
    if query.format == "json" or call.request.accepts(JSON_FORM):
        content_type = JSON if query.format == "json" else JSON_FORM
        return Response(msgspec.json.encode(Record.of(record)), content_type=content_type, headers=headers)
    if record.has_conflict:
        remedy = "put one value with ?replace=true, or with ?context= and current.version"
        raise ConflictError(f"the key has {len(record.siblings)} siblings: {remedy}", record=record)
    return Response(record.content or b"", content_type=RAW, headers=headers)


async def put_key(call: Call, keyspace: KeyspaceName, key: KeyInUrl, query: PutQuery) -> Response:
    """Write a key.

    The body is stored as it is, unless its type is `application/vnd.kvstore+json`. In a leaderless or multileader
    keyspace, the value replaces all that a read finds (`replace`) or those that `context` covers, and becomes a sibling
    of all others.
    """
    space = space_of(call, keyspace, query)
    stored = bytes_of(key)
    conditions = Conditions.of(call.request)
    await _check_mode(space, conditions, query)
    value = await call.request.read_body()
    if call.request.content_type == JSON_FORM:
        value = bytes_of(decode_json(value, NewValue).value)

    def put_if(version: Version | str | None) -> Awaitable[Version]:
        return space.put(
            stored,
            value,
            replace=query.replace,
            if_absent=version is None,
            if_version=version,
            level=query.level,
            context=query.context,
            ttl=query.ttl,
        )

    if query.level:
        version = await put_if(conditions.causal_version())
    elif any(conditions):
        version = await _write_if(space, stored, conditions, put_if)
    else:
        version = await space.put(stored, value, replace=query.replace, context=query.context, ttl=query.ttl)
    body = msgspec.json.encode(Written(version=str(version)))
    return Response(body, content_type=JSON, headers=_version_headers(version))


async def delete_key(call: Call, keyspace: KeyspaceName, key: KeyInUrl, query: DeleteQuery) -> Deleted:
    """Delete a key.

    In a leaderless or multileader keyspace, it deletes the values that `context` covers; by default those that a read
    finds.
    """
    space = space_of(call, keyspace, query)
    stored = bytes_of(key)
    conditions = Conditions.of(call.request)
    await _check_mode(space, conditions, query)

    async def delete_if(version: Version | str | None) -> bool:
        if version is not None:
            return await space.delete(stored, if_version=version, context=query.context)
        if (record := await space.read(stored)).exists:
            raise PreconditionFailed(current=record)
        return False

    if query.level:
        seen = conditions.causal_version()
        return Deleted(
            deleted=await space.delete(stored, if_version=or_omitted(seen), level=query.level, context=query.context)
        )
    if any(conditions):
        return Deleted(deleted=await _write_if(space, stored, conditions, delete_if))
    return Deleted(deleted=await space.delete(stored, context=query.context))


class OutcomeQuery(Timed):
    key: KeyInUrl | None = None


async def get_outcome(call: Call, keyspace: KeyspaceName, operation: OperationText, query: OutcomeQuery) -> Outcome:
    """Look up whether a write has taken effect.

    `operation` is from a problem with `maybe_applied`. The outcome is known for at least 10 minutes. Without `key`
    all partitions are queried.
    """
    key = None if query.key is None else bytes_of(query.key)
    outcome = await space_of(call, keyspace, query).outcome(operation, key=key)
    return Outcome(verdict=outcome.verdict, version=token_of(outcome.version))


_KEY: Final = Route(
    "DELETE",
    KEYSPACE_PATH + "/keys/{key}",
    delete_key,
    headers={"If-Match": Tags, "If-None-Match": Tags},
)
ROUTES: Final = (
    replace(
        _KEY,
        method="GET",
        handler=get_key,
        returns={
            HTTPStatus.OK: Content(
                "The value. Its version is in ETag, or outside leader mode in Kvstore-Context.",
                {RAW: bytes, JSON: Record, JSON_FORM: Record},
            ),
            HTTPStatus.NOT_MODIFIED: Content("The key has a version of If-None-Match."),
        },
    ),
    replace(
        _KEY,
        method="PUT",
        handler=put_key,
        takes=Content("The value.", {RAW: bytes, JSON_FORM: NewValue}),
        returns={HTTPStatus.OK: Content("The new version.", {JSON: Written})},
    ),
    _KEY,
    Route("GET", KEYSPACE_PATH + "/operations/{operation}", get_outcome),
)
