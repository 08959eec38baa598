"""Watches as server-sent events. The id of an event is a cursor, so a browser resumes a watch by itself."""

from collections.abc import AsyncGenerator
from http import HTTPStatus
from time import monotonic
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from kvstore.access.rights import Right
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.values.results import Event, EventKind
from kvstore.core.errors import ClientClosed, KvError, NotReady
from kvstore.data_model.change_feed import Cursor
from kvstore.gateway.http.routing import Call, Content, Route
from kvstore.gateway.http.schema import (
    KEYSPACE_PATH,
    ApiProblem,
    BytesInUrl,
    Input,
    KeyInUrl,
    KeyspaceName,
    Record,
    Token,
    bytes_of,
)
from kvstore.server.http.messages import Response

EVENT_STREAM: Final = "text/event-stream"
CHECK_S: Final = 0.5
"""Seconds between two checks of the caller's right while no key changes."""
KEEP_ALIVE_S: Final = 15.0
"""Seconds without an event after which `progress` is sent, so that proxies keep the connection."""
CHUNK_BYTES: Final = 64 << 10
_LINE_BREAKS: Final = {chr(code).encode(): b"\\u%04x" % code for code in (0x85, 0x2028, 0x2029)}
"""JSON allows these characters in a string, but readers that use `str.splitlines` end a line at them."""
LastEventId = Annotated[str, Meta(description="The id of the last event that was received. It counts before `since`.")]


class WatchQuery(Input):
    key: KeyInUrl | None = None
    prefix: BytesInUrl = ""
    since: Token | None = None
    snapshot: bool = False
    expirations: bool = False


async def watch_keys(call: Call, keyspace: KeyspaceName, query: WatchQuery) -> Response:
    """Watch the changes to a key, to the keys with a prefix, or to all keys.

    The events `put`, `delete`, `conflict` and `snapshot` have a record as their data. `progress`, `lagging` and
    `compacted` concern the watch itself. `problem` is the last event after an error. `since` or Last-Event-ID continue
    after the event with that id. `snapshot` begins with all existing keys. `expirations` adds the event `expire`.
    """
    key = None if query.key is None else bytes_of(query.key)
    prefix = bytes_of(query.prefix)
    since = call.request.headers.get("last-event-id") or query.since
    space = call.client.keyspace(keyspace)
    watch = space.watch(
        key, prefix=prefix, since=since, snapshot=query.snapshot, progress=CHECK_S, expirations=query.expirations
    )
    call.caller.require(Right.READ, keyspace, key or prefix)
    await watch.begin()
    events = _events(call, keyspace, key or prefix, watch)
    headers = {"X-Accel-Buffering": "no"}  # nginx would buffer the stream
    return Response(events, content_type=f"{EVENT_STREAM}; charset=utf-8", headers=headers)


async def _events(call: Call, keyspace: str, prefix: bytes, watch: AsyncWatch[bytes]) -> AsyncGenerator[bytes]:
    try:
        yield _format(EventKind.PROGRESS, {}, watch.cursor)  # a client that reconnects at once misses nothing
        sent_at = monotonic()
        is_lagging = False
        is_in_snapshot = _is_in_snapshot(watch)

        while True:
            event = await anext(watch)
            call.caller.require(Right.READ, keyspace, prefix)

            # A notice without news is sent only to keep the connection alive.
            is_repeated = event.kind == EventKind.PROGRESS or (event.kind == EventKind.LAGGING and is_lagging)
            if not is_repeated or monotonic() - sent_at >= KEEP_ALIVE_S:
                yield _chunk(watch, event)
                sent_at = monotonic()
            is_lagging = event.kind == EventKind.LAGGING

            if is_in_snapshot or event.kind == EventKind.COMPACTED:
                is_in_snapshot = _is_in_snapshot(watch)
                if not is_in_snapshot:
                    yield _format(EventKind.PROGRESS, {"ends_snapshot": True}, watch.cursor)
    except ClientClosed:
        stopping = NotReady("the node is stopping: continue at another one, after the last id")
        yield _format("problem", ApiProblem.of(stopping, writes=False))
    except KvError as error:
        yield _format("problem", ApiProblem.of(error, writes=False))
    finally:
        watch.close()


def _is_in_snapshot(watch: AsyncWatch[bytes]) -> bool:
    return Cursor.parse(watch.cursor).scanned is not None


def _chunk(watch: AsyncWatch[bytes], event: Event[bytes]) -> bytes:
    """Format an event and those that wait behind it. Only the last has an id: a cursor grows with the partitions."""
    chunk = bytearray()
    text = _format(event.kind, _data_of(event))
    while len(chunk) + len(text) < CHUNK_BYTES and (following := watch.pop_event()) is not None:
        chunk += text
        event = following
        text = _format(following.kind, _data_of(following))
    return bytes(chunk) + f"id: {event.cursor}\n".encode() + text


def _data_of(event: Event[bytes]) -> object:
    if event.key:
        return Record.of_event(event)
    return {"behind_s": round(event.behind, 1)} if event.kind == EventKind.LAGGING else {}


def _format(name: str, data: object, cursor: str = "") -> bytes:
    """JSON has no line breaks, so the text of a value cannot begin a field of its own."""
    head = f"id: {cursor}\n" * bool(cursor) + f"event: {name}\n"
    line = msgspec.json.encode(data)
    for character, escape in _LINE_BREAKS.items():
        line = line.replace(character, escape)
    return head.encode() + b"data: " + line + b"\n\n"


ROUTES: Final = (
    Route(
        "GET",
        KEYSPACE_PATH + "/watch",
        watch_keys,
        headers={"Last-Event-ID": LastEventId},
        returns={HTTPStatus.OK: Content("Events, without an end.", {EVENT_STREAM: str})},
    ),
)
