"""The backup worker: a process that takes one backup and prunes the target. Its standard input leads to its node."""

import asyncio
import os
import re
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.prune import Prune
from kvstore.client.backup.take import BackupOptions, take_backup
from kvstore.client.backup.targets import open_target
from kvstore.client.rpc.admin_calls import fetch_ring
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import Listener, decode_error
from kvstore.client.values.results import MAINTENANCE_TIMEOUT_S
from kvstore.core.errors import DeadlineExceeded, KvError
from kvstore.core.text_format import shortened
from kvstore.gateway.backups.messages import REPLY_TYPES, Call, Job, Outcome, Progress, Reply, receive, send
from kvstore.v1 import admin_pb2, kv_pb2, ring_pb2

RING_S: Final = 5.0
SHARE: Final = 0.05
TEXT_BYTES_MAX: Final = 600
WARNINGS_MAX: Final = 10
SECRET_CHARACTERS_MIN: Final = 4
_SECRET_NAME: Final = re.compile("SECRET|PASSWORD|TOKEN|KEY|CONNECTION_STRING", re.IGNORECASE)
_URL: Final = re.compile(r"://(?:\S*@)?([^\s?]*)(?:\?[^\s\"']*)?")


class NodeLink:
    """The calls of the worker to its node."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._numbers = count()
        self._waiting: dict[int, asyncio.Future[Reply]] = {}

    async def call(self, request: Message, timeout_s: float) -> Any:
        """Raises KvError."""
        number = next(self._numbers)
        self._waiting[number] = asyncio.get_running_loop().create_future()
        timeout_ms = max(1, int(timeout_s * 1000))
        send(self._writer, Call(number, type(request).__name__, request.SerializeToString(), timeout_ms))
        try:
            async with asyncio.timeout(timeout_s):
                reply = await self._waiting[number]
        except TimeoutError:
            raise DeadlineExceeded("the node has not answered in time") from None
        finally:
            del self._waiting[number]
        if reply.is_failure:
            raise decode_error(kv_pb2.Failure.FromString(reply.body))
        return REPLY_TYPES[type(request)].FromString(reply.body)

    async def read_replies(self) -> None:
        """End the process when the node closes the link or dies, even if a thread hangs in the target."""
        try:
            while isinstance(reply := await receive(self._reader), Reply):
                waiting = self._waiting.get(reply.number)
                if waiting is not None and not waiting.done():
                    waiting.set_result(reply)
        finally:
            os._exit(0)


class LinkTransport:
    """A `Transport` for calls of administration only. All addresses lead to the worker's node, which forwards them."""

    writable = True

    def __init__(self, link: NodeLink, address: str) -> None:
        self._link = link
        self._address = address

    def open(self, hello: kv_pb2.SessionHello, listener: Listener) -> None:
        self._listener = listener
        self._opening = asyncio.create_task(self._welcome(listener))

    async def _welcome(self, listener: Listener) -> None:
        try:
            ring = await self.get_ring(MAINTENANCE_TIMEOUT_S)
        except KvError as error:
            listener.on_lost(error)
        else:
            welcome = kv_pb2.SessionWelcome(node=self._address, cluster=ring.cluster, timeline=ring.timeline)
            listener.on_reply(kv_pb2.SessionReply(welcome=welcome, ring=ring))

    def send(self, request: kv_pb2.SessionRequest) -> None:
        """Answer pings at once: there is no other node to which the client could turn."""
        assert not any(call.WhichOneof("body") for call in request.calls), "the worker makes no reads or writes"
        answers = [kv_pb2.Reply(id=call.id) for call in request.calls]
        asyncio.get_running_loop().call_soon(self._listener.on_reply, kv_pb2.SessionReply(replies=answers))

    async def close(self) -> None:
        self._opening.cancel()

    async def get_ring(self, timeout_s: float, *, latest: bool = False) -> ring_pb2.Ring:
        ring: ring_pb2.Ring = await self._link.call(admin_pb2.GetRingRequest(latest=latest, compact=True), timeout_s)
        return ring

    async def call_admin(self, request: Message, timeout_s: float) -> Any:
        return await self._link.call(request, timeout_s)


async def run_job(runtime: ClientRuntime, job: Job, on_progress: Callable[[], None]) -> Outcome:
    """Take a backup, and prune. The prune also follows a failure, whose cause may be a full target."""
    settings = job.settings
    options = BackupOptions(
        keyspaces=(),
        incremental=True,
        follow_s=0,
        bytes_per_s=settings.bytes_per_s,
        share=SHARE,
        patience_s=MAINTENANCE_TIMEOUT_S,
        progress=lambda _: on_progress(),
        full_every_s=(settings.full_every_ms - settings.every_ms / 2) / 1000,  # the run that is nearest to that time
    )

    def new_prune() -> Prune:
        return Prune(Catalog(open_target(settings.target)), settings.keep_ms, job.origin, on_progress)

    try:
        info = await take_backup(runtime, settings.target, options)
    except Exception as error:
        with suppress(KvError):
            await asyncio.to_thread(lambda: new_prune().run())
        return _failed(error)

    try:
        prune = await asyncio.to_thread(new_prune)
        pruned = await asyncio.to_thread(prune.run)
        is_damaged = prune.has_found_damage(info.name)
    except Exception as error:
        return _failed(error, info.name)

    if is_damaged:  # the new backup cannot be restored, so a full one follows
        try:
            info = await take_backup(runtime, settings.target, options._replace(incremental=False))
        except Exception as error:
            return _failed(error)

    warnings = (*info.warnings, *pruned.problems)[:WARNINGS_MAX]
    return Outcome(info.name, tuple(public_text(warning, os.environ) for warning in warnings))


def _failed(error: Exception, backup: str = "") -> Outcome:
    text = str(error) if isinstance(error, KvError) else repr(error)
    if backup:
        text = f"the backup is complete, but old ones were not removed: {text}"
    return Outcome(backup, error_code=type(error).__name__, error=public_text(text, os.environ))


def public_text(text: str, environment: Mapping[str, str]) -> str:
    """Return a message as one short line, without the credentials that a storage's library may have put into it.

    >>> public_text("hunter2 is refused by https://ada:pw@host/b?sig=1 now", {"FSSPEC_FTP_PASSWORD": "hunter2"})
    '... is refused by https://host/b now'
    """
    for name, value in environment.items():
        if _SECRET_NAME.search(name) and len(value) >= SECRET_CHARACTERS_MIN:
            text = text.replace(value, "...")
    return shortened(" ".join(_URL.sub(r"://\1", text).split()), TEXT_BYTES_MAX)


async def _follow_ring(runtime: ClientRuntime) -> None:
    """Replicas may move during a long backup, and the link brings no news by itself."""
    while True:
        await asyncio.sleep(RING_S)
        with suppress(KvError):
            await fetch_ring(runtime, runtime.clock() + RING_S)


async def main() -> None:
    reader, writer = await asyncio.open_unix_connection(sock=socket.socket(fileno=0))
    job = await receive(reader)
    assert isinstance(job, Job), "the first message of the node"
    link = NodeLink(reader, writer)
    runtime = ClientRuntime(["this-node:1"], partial(LinkTransport, link))
    loop = asyncio.get_running_loop()

    def on_progress() -> None:
        loop.call_soon_threadsafe(send, writer, Progress())

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(link.read_replies())
        tasks.create_task(_follow_ring(runtime))
        send(writer, await run_job(runtime, job, on_progress))


if __name__ == "__main__":
    asyncio.run(main())
