"""Load generator for Valkey: `python -m bench.stores.valkey_load PLAN`, to the primary.

The calls, and the loop that makes them, are the same as for kvstore (`kvstore_load.py`). A write is sent together with
`WAITAOF 1 1 0`, and counts when the primary and one replica have synced it. WAITAOF blocks its connection, so each call
in progress has a connection of its own, as with a connection pool. With `pipeline` above 1, that many calls share a
connection and one WAITAOF, as with a client that pipelines.

A replica reports its sync when a waiting client makes the primary ask, and otherwise once a second. With few
connections the only question may come before the sync, and a write then takes a second (Valkey 9.1). So these loads
send `WAIT 1 0` before WAITAOF, which makes the primary ask twice.

A batch is one MSET. `rmw` is GET and `SET … IFEQ`, which takes a round trip less than WATCH and MULTI.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import chain

from bench.harness.workload import LoadFailed, LoadPlan, LoadResult, MeasuredWindow, OperationSource, as_loaded
from bench.stores.kvstore_load import (
    PRELOAD_OUTSTANDING,
    Call,
    check_read_after_write,
    main,
    measure,
    measure_calls,
    preload,
)

Reply = bytes | None
WAITAOF = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n"
WAIT = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"
FEW_CONNECTIONS = 8
_SET = b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
_GET = b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n"
_BULK, _ARRAY, _ERROR = b"$*-"


def encode(*words: bytes) -> bytes:
    """Encode a command in RESP2."""
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])


def parse(data: bytes, replies: list[Reply]) -> bytes:
    """Append the complete replies in `data`, and return the rest. Raises LoadFailed for an error reply.

    The elements of an array count as replies of their own.
    """
    start = 0
    while (end := data.find(b"\r\n", start)) >= 0:
        kind, line, end = data[start], data[start + 1 : end], end + 2
        if kind == _ERROR:
            raise LoadFailed(f"Valkey responded: {line.decode(errors='replace')}")
        if kind == _BULK:
            size = int(line)
            if len(data) < end + size + 2 and size >= 0:
                break
            replies.append(None if size < 0 else data[end : end + size])
            end += 0 if size < 0 else size + 2
        elif kind != _ARRAY:
            replies.append(line)
        start = end
    return data[start:]


class ValkeyConnection(asyncio.Protocol):
    """Sends some commands together, and answers their calls when all replies have arrived."""

    def __init__(self, idle: "deque[ValkeyConnection]") -> None:
        self._idle = idle
        self._calls: list[asyncio.Future[Reply]] = []
        self._replies: list[Reply] = []
        self._expected = 0
        self._rest = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport: asyncio.Transport = transport  # type: ignore[assignment]
        self._idle.append(self)

    def send(self, commands: list[bytes], calls: "list[asyncio.Future[Reply]]", waits: list[bytes]) -> None:
        """`waits` is empty, or ends with WAITAOF, whose reply has two elements."""
        self._calls, self._replies, self._expected = calls, [], len(calls) + len(waits) + bool(waits)
        self.transport.write(b"".join(commands + waits))

    def data_received(self, data: bytes) -> None:
        replies = self._replies
        try:
            self._rest = parse(self._rest + data, replies)
            if len(replies) < self._expected:
                return
            if b"0" in replies[len(self._calls) :]:
                raise LoadFailed("WAITAOF returned before the primary and a replica had synced the write")
        except LoadFailed as error:
            self.connection_lost(error)
            self.transport.abort()
            return
        self._idle.append(self)
        for call, reply in zip(self._calls, replies, strict=False):
            call.set_result(reply)

    def connection_lost(self, exc: Exception | None) -> None:
        for call in self._calls:
            if not call.done():
                call.set_exception(OSError(str(exc or "Valkey closed the connection")))


class Valkey:
    """A client with a pool of connections. Its calls raise OSError, which ends the load."""

    def __init__(self, outstanding: int, pipeline: int, needs_wait: bool = True) -> None:
        self._pipeline = pipeline
        waits = [WAIT, WAITAOF] if outstanding <= FEW_CONNECTIONS * pipeline else [WAITAOF]
        self._waits = waits if needs_wait else []
        self._loop = asyncio.get_running_loop()
        self._idle: deque[ValkeyConnection] = deque()
        self._commands: list[bytes] = []
        self._calls: list[asyncio.Future[Reply]] = []
        self._has_writes = False

    async def connect(self, endpoint: str, count: int) -> None:
        """Open a connection for each call that may be in progress."""
        host, _, port = endpoint.rpartition(":")
        for _ in range(count):
            await self._loop.create_connection(lambda: ValkeyConnection(self._idle), host, int(port))

    def close(self) -> None:
        for connection in self._idle:
            connection.transport.close()

    async def put(self, key: bytes, value: bytes, /) -> object:
        return await self._call(_SET % (len(key), key, len(value), value), is_write=True)

    async def get(self, key: bytes, /) -> bytes | None:
        return await self._call(_GET % (len(key), key), is_write=False)

    async def put_many(self, items: Mapping[bytes, bytes], /) -> object:
        return await self._call(encode(b"MSET", *chain.from_iterable(items.items())), is_write=True)

    async def rewrite(self, key: bytes, value: bytes, window: MeasuredWindow) -> None:
        """Read a key and write it if it is unchanged; repeat after a conflict."""
        while True:
            found = as_loaded(key, await self.get(key))
            if await self._call(encode(b"SET", key, value, b"IFEQ", found), is_write=True) is not None:
                return
            window.conflicted()

    def _call(self, command: bytes, *, is_write: bool) -> "asyncio.Future[Reply]":
        """Queue a command. It is sent when the pipeline is full, or after this turn of the event loop."""
        call: asyncio.Future[Reply] = self._loop.create_future()
        self._commands.append(command)
        self._calls.append(call)
        self._has_writes |= is_write
        if len(self._calls) == self._pipeline:
            self._send()
        elif len(self._calls) == 1:
            self._loop.call_soon(self._send)
        return call

    def _send(self) -> None:
        if self._calls:
            self._idle.pop().send(self._commands, self._calls, self._waits if self._has_writes else [])
            self._commands, self._calls, self._has_writes = [], [], False


def _rewrites(db: Valkey, workload: OperationSource, window: MeasuredWindow) -> Iterator[Call]:
    while not window.over:
        yield db.rewrite(workload.key(), workload.value(), window)


async def run(plan: LoadPlan, needs_wait: bool = True) -> LoadResult | None:
    """Run the whole load. Return None if there is nothing to measure. Raises OSError or LoadFailed."""
    workload = OperationSource(plan.op, plan.key_count, plan.seed)
    db = Valkey(plan.outstanding, plan.pipeline, needs_wait)
    try:
        await db.connect(plan.endpoints[0], max(plan.outstanding, PRELOAD_OUTSTANDING))
        if plan.preload:
            await preload(db, workload)
        if plan.seconds <= 0:
            return None
        await check_read_after_write(db, workload)
        if plan.op == "rmw":
            return await measure_calls(plan, lambda window: _rewrites(db, workload, window))
        return await measure(db, workload, plan)
    except ExceptionGroup as errors:  # of the calls that were in progress
        raise errors.exceptions[0] from None
    finally:
        db.close()


if __name__ == "__main__":
    raise SystemExit(main("Valkey", run))
