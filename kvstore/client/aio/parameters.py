"""A parameter server (Li et al., OSDI 2014) for asyncio: an array to which workers add, with a bound on their delay.

    NAME/layout      the settings
    NAME/block/N     a range of the array, with the last push of each worker that it includes
    NAME/worker/N    the number of a worker's last push, with its edits; writing this key commits the push
    NAME/committed   for each worker, its last committed push; only with delay 0
    NAME/added       for each worker, its last push that all blocks have

Blocks ignore a push that they include. So a worker that starts again sends its last push again, which completes it.
"""

from asyncio import gather, sleep
from contextlib import suppress
from math import prod
from typing import Any, Final

import msgspec

from kvstore.client import codecs
from kvstore.client.aio.data_space import AsyncDataSpace, subspace
from kvstore.client.aio.view import time_limit_of
from kvstore.client.deadlines import Duration
from kvstore.client.keys import Key, encode_key
from kvstore.client.parameter_blocks import Array, Layout, Rows, import_numpy
from kvstore.core import edits, errors
from kvstore.core.commands import edits_unavailable
from kvstore.core.format_levels import Feature
from kvstore.core.vectors import NUMBER_BYTES, vector_of
from kvstore.core.versions import Version

_PUSHES: Final = msgspec.msgpack.Decoder(tuple[int, dict[int, edits.AddVector]])
_POLL_S_MIN = 0.002
_POLL_S_MAX = 0.1


class AsyncParameters:
    """A numpy array that begins as zeros, divided into blocks over the partitions. Created by `parameters`."""

    def __init__(self, space: AsyncDataSpace[bytes], layout: Layout) -> None:
        self._space = space
        self._layout = layout
        self.bytes_pulled: int = 0
        """Size of the blocks that this object and its workers have read."""
        self.bytes_pushed: int = 0
        """Size of the commits and edits that its workers have sent, without retries."""

    async def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) as they are now. Reads only their blocks, each at an instant of its own."""
        positions = self._layout.positions_of(rows)
        keys = {block: b"block/%d" % block for block, _ in self._layout.by_block(positions.ravel())}
        values = await self._space.get_many(keys.values(), timeout=timeout)
        self.bytes_pulled += sum(map(len, values.values()))
        return self._layout.gather(positions, {block: values.get(key) for block, key in keys.items()})

    async def iterations(self, *, timeout: Duration | None = None) -> list[int]:
        """Return for each worker the number of its pushes that are completely added."""
        return await self._counts("added", timeout)

    async def worker(self, number: int, *, timeout: Duration | None = None) -> "AsyncWorker":
        """Start or restart a worker: complete its last push, and make an earlier holder of the number fail."""
        if type(number) is not int or not 0 <= number < self._layout.workers:
            raise errors.InvalidRequest(f"workers have the numbers 0 to {self._layout.workers - 1}, got {number!r}")
        worker = AsyncWorker(self, number)
        with time_limit_of(self._space, timeout):
            await worker._take_over(timeout)
        return worker

    async def _counts(self, key: str, timeout: Duration | None) -> list[int]:
        counts = vector_of(await self._space.get(key, timeout=timeout), "float32", 1).pushes
        return counts + [0] * (self._layout.workers - len(counts))

    async def _wait_for(self, key: str, count: int, timeout: Duration | None) -> int:
        """Wait until all workers have reached a count. Return the lowest one."""
        clock = self._space._runtime.clock
        deadline = self._space._deadline(timeout)
        began = clock()
        while min(counts := await self._counts(key, timeout)) < count:
            pause = min(_POLL_S_MAX, max(_POLL_S_MIN, (clock() - began) / 8))
            if clock() + pause + _POLL_S_MAX >= deadline:
                late = [number for number, each in enumerate(counts) if each < count]
                raise errors.DeadlineExceeded(f"workers {late} have not made push {count}: start them, or wait longer")
            await sleep(pause)
        return min(counts)


class AsyncWorker:
    """One worker of the parameters, for one thread or task. Created by `worker`. Each iteration ends with one push.

    Calls wait while the slowest worker is more than `delay` iterations behind, at most until their timeout.
    """

    def __init__(self, parameters: AsyncParameters, number: int) -> None:
        self._parameters = parameters
        self._space = parameters._space
        self._layout = parameters._layout
        self._number = number
        self._key = f"worker/{number}"
        self._slowest = 0
        self._version: Version | None = None
        self.iteration: int = 0
        """The number of its pushes, also of those before a restart."""

    async def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) with its own pushes, and the first `iteration - delay` of every other worker."""
        with time_limit_of(self._space, timeout):
            await self._wait_for_slowest(timeout)
            return await self._parameters.pull(rows, timeout=timeout)

    async def push(self, amounts: Array, rows: Rows = None, *, timeout: Duration | None = None) -> None:
        """Add to rows (default: all), and count one iteration. Both happen once, or neither does.

        After an error with `maybe_applied`, call `worker` again and continue at its `iteration`. Raises LockLost if
        the worker was started again meanwhile, and NotANumber, NumberOutOfRange or ValueTooLarge before any write.
        """
        push = self.iteration + 1
        changes = self._layout.edits_of(self._layout.positions_of(rows), amounts, self._number, push)
        commit = msgspec.msgpack.encode((push, changes))
        with time_limit_of(self._space, timeout):
            await self._wait_for_slowest(timeout)
            try:
                version = await self._space.put(self._key, commit, if_version=self._version, timeout=timeout)
            except errors.PreconditionFailed:
                raise errors.LockLost(
                    f"worker {self._number} was started again, or its last push failed; nothing was written: stop, "
                    "or call `worker` again"
                ) from None
            self._parameters.bytes_pushed += len(commit)
            await self._complete(push, changes, version, timeout)

    async def _take_over(self, timeout: Duration | None) -> None:
        while True:
            last = await self._space.read(self._key, timeout=timeout)
            commit = msgspec.msgpack.encode((0, {})) if last.value is None else last.value
            try:
                push, changes = _PUSHES.decode(commit)
            except (msgspec.DecodeError, UnicodeError):
                raise errors.WrongType(f"the key {self._key} of these parameters holds no push") from None
            with suppress(errors.PreconditionFailed):
                version = await self._space.put(
                    self._key, commit, if_absent=not last.exists, if_version=last.version, timeout=timeout
                )
                return await self._complete(push, changes, version, timeout)

    async def _complete(
        self, push: int, changes: dict[int, edits.AddVector], version: Version, timeout: Duration | None
    ) -> None:
        """Add a committed push. Only then does the worker keep the version, without which no further push commits."""
        space = self._space
        count = edits.AddVector("float32", 1, b"", b"", self._number, push)
        try:
            if self._layout.delay == 0:  # no block changes before all workers have pulled for this iteration
                await space.edit("committed", count, timeout=timeout)
                await self._parameters._wait_for("committed", push, timeout)
            await gather(*(space.edit(f"block/{block}", edit, timeout=timeout) for block, edit in changes.items()))
            await space.edit("added", count, timeout=timeout)
        except errors.KvError as error:
            raise errors.ChangeIncomplete(
                f"push {push} of worker {self._number} is committed; call `worker` again to complete it. It stopped at "
                f"{error.code}: {error}"
            ) from error
        self._parameters.bytes_pushed += sum(len(edits.encode(edit)) for edit in changes.values())
        self.iteration = push
        self._version = version

    async def _wait_for_slowest(self, timeout: Duration | None) -> None:
        if self._layout.delay is not None and self._slowest < self.iteration - self._layout.delay:
            self._slowest = await self._parameters._wait_for("added", self.iteration - self._layout.delay, timeout)


async def open_parameters(view: AsyncDataSpace[Any], name: Key, **settings: Any) -> AsyncParameters:
    """Do what `AsyncSpace.parameters` describes."""
    import_numpy()
    try:
        layout = msgspec.convert(settings, Layout)
    except msgspec.ValidationError as error:
        raise errors.InvalidRequest(f"not valid for parameters: {error}") from None
    layout = msgspec.structs.replace(layout, block=min(layout.block, prod(layout.shape)))
    if view._options.snapshot is not None:
        raise errors.InvalidRequest("parameters have no snapshots: open them without as_of")

    keys = view._raw_space(view._options.durable("parameters"))
    space = subspace(keys, codecs.raw, encode_key(name) + b"/")
    info = await space.info()
    wanted = msgspec.json.encode(layout)
    if info.is_leaderless or not Feature.EDITS.is_at(space._runtime.cluster_map.level):
        raise edits_unavailable(info.mode)
    if info.ttl_ms:
        raise errors.InvalidRequest(f"keyspace {info.name!r} has a default ttl, so blocks would expire: use another")
    if (size := layout.block * NUMBER_BYTES[layout.dtype] + 9 * layout.workers + 32) > info.value_bytes_max:
        raise errors.ValueTooLarge(f"a block has {size} bytes, the limit is {info.value_bytes_max}: lower `block`")
    while (stored := await space.get("layout")) is None:
        with suppress(errors.PreconditionFailed):
            await space.put("layout", wanted, if_absent=True)
    if stored != wanted:
        raise errors.WrongType(f"parameters {name!r} exist with {stored[:200]!r}: use these settings, or another name")
    return AsyncParameters(space, layout)
