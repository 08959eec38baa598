"""A parameter server (Li et al., OSDI 2014) for asyncio: an array to which workers add, with a bound on their delay.

    NAME/layout      the settings (`parameter_blocks.py`)
    NAME/block/N     a range of the array, with the last push of each worker that it includes
    NAME/worker/N    the number of a worker's last push, with its edits; writing this key commits the push
    NAME/committed   for each worker, its last committed push; only with delay 0
    NAME/added       for each worker, its last push that all blocks have

In a push (`AsyncWorker.push`) a worker adds the amounts of one iteration to the array. Blocks ignore a push that they
already include. So a worker that starts again sends its last push again, which completes it.
"""

from asyncio import gather, sleep
from contextlib import suppress
from math import prod
from typing import Any, Final

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.view import KeyspaceView
from kvstore.client.arguments.keys import Key, encode_key
from kvstore.client.basics.deadlines import Duration
from kvstore.client.basics.scalars import plain_scalar
from kvstore.client.values import codecs
from kvstore.clocks.versions import Version
from kvstore.core import errors
from kvstore.data_model import edits
from kvstore.data_model.commands import edits_unavailable
from kvstore.data_model.vectors import NUMBER_BYTES, vector_of
from kvstore.layers.parameters.blocks import Array, Layout, Rows, import_numpy

Changes = dict[int, edits.AddVector]
"""The edits of one push, by block."""
_PUSHES: Final = msgspec.msgpack.Decoder(tuple[int, Changes])
_POLL_S_MIN = 0.002
_POLL_S_MAX = 0.1


class StoredParameters:
    """The keys of one array, and the steps of a push, which its parameters and their workers share."""

    def __init__(self, view: KeyspaceView[bytes], layout: Layout) -> None:
        self.view = view
        self.space = AsyncDataSpace(view)
        self.layout = layout

    async def counts(self, key: str, timeout: Duration | None) -> list[int]:
        """Return the push of each worker that the key `committed` or `added` has."""
        counts = vector_of(await self.space.get(key, timeout=timeout), "float32", 1).pushes
        return counts + [0] * (self.layout.workers - len(counts))

    async def wait_for(self, key: str, count: int, timeout: Duration | None) -> int:
        """Wait until all workers have reached a count. Return the lowest one."""
        clock = self.view.runtime.clock
        deadline = self.view.deadline(timeout)
        began = clock()

        while min(counts := await self.counts(key, timeout)) < count:
            pause = min(_POLL_S_MAX, max(_POLL_S_MIN, (clock() - began) / 8))
            if clock() + pause + _POLL_S_MAX >= deadline:
                late = [number for number, each in enumerate(counts) if each < count]
                raise errors.DeadlineExceeded(f"workers {late} have not made push {count}: start them, or wait longer")
            await sleep(pause)
        return min(counts)

    async def take_over(self, worker: int, timeout: Duration | None) -> tuple[int, Changes, Version]:
        """Commit the last push of a worker again. Return its number, its edits and the version of the commit.

        The next commit of an earlier holder then fails, because it needs the former version.
        """
        key = _key_of(worker)
        while True:
            last = await self.space.read(key, timeout=timeout)
            commit = msgspec.msgpack.encode((0, {})) if last.value is None else last.value
            try:
                push, changes = _PUSHES.decode(commit)
            except msgspec.DecodeError, UnicodeError:
                raise errors.WrongType(f"the key {key} of these parameters holds no push") from None

            with suppress(errors.PreconditionFailed):
                version = await self.space.put(key, commit, if_version=last, timeout=timeout)
                return push, changes, version

    async def complete(self, worker: int, push: int, changes: Changes, timeout: Duration | None) -> int:
        """Add a committed push to the blocks. Return the size of its edits. Raises ChangeIncomplete."""
        space = self.space
        # This edit adds no amounts. It only records the worker's push in a vector that serves as a table of counts.
        count = edits.AddVector("float32", 1, b"", b"", worker, push)
        try:
            if self.layout.delay == 0:  # no block changes before all workers have pulled for this iteration
                await space.edit("committed", count, timeout=timeout)
                await self.wait_for("committed", push, timeout)
            await gather(*(space.edit(f"block/{block}", edit, timeout=timeout) for block, edit in changes.items()))
            await space.edit("added", count, timeout=timeout)
        except errors.KvError as error:
            raise errors.ChangeIncomplete(
                f"push {push} of worker {worker} is committed; call `worker` again to complete it. It stopped at "
                f"{error.code}: {error}"
            ) from error
        return sum(len(edits.encode(edit)) for edit in changes.values())


def _key_of(worker: int) -> str:
    return f"worker/{worker}"


class AsyncParameters:
    """A numpy array that begins as zeros, divided into blocks over the partitions. Created by `parameters`.

    A push must fit into one value, and its amounts must be finite and at most 1e30. Workers that wait for others poll.
    """

    def __init__(self, stored: StoredParameters) -> None:
        self._stored = stored
        self._layout = stored.layout
        self.bytes_pulled: int = 0
        """Size of the blocks that this object and its workers have read."""
        self.bytes_pushed: int = 0
        """Size of the commits and edits that its workers have sent, without retries."""

    async def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) as they are now. Reads only their blocks, each at an instant of its own."""
        positions = self._layout.positions_of(rows)
        keys = {block: b"block/%d" % block for block, _ in self._layout.by_block(positions.ravel())}
        values = await self._stored.space.get_many(keys.values(), timeout=timeout)
        self.bytes_pulled += sum(map(len, values.values()))
        return self._layout.gather(positions, {block: values.get(key) for block, key in keys.items()})

    async def iterations(self, *, timeout: Duration | None = None) -> list[int]:
        """Return for each worker the number of its pushes that are completely added."""
        return await self._stored.counts("added", timeout)

    async def worker(self, number: int, *, timeout: Duration | None = None) -> "AsyncWorker":
        """Start or restart a worker: complete its last push, and make an earlier holder of the number fail."""
        number = plain_scalar(number)
        if type(number) is not int or not 0 <= number < self._layout.workers:
            raise errors.InvalidRequest(f"workers have the numbers 0 to {self._layout.workers - 1}, got {number!r}")

        with self._stored.view.time_limit(timeout):
            push, changes, version = await self._stored.take_over(number, timeout)
            size = await self._stored.complete(number, push, changes, timeout)
        self.bytes_pushed += size
        return AsyncWorker(self, self._stored, number, push, version)


class AsyncWorker:
    """One worker of the parameters, for one thread or task. Created by `worker`. Each iteration ends with one push.

    Calls wait while the slowest worker is more than `delay` iterations behind, at most until their timeout.
    """

    def __init__(
        self, parameters: AsyncParameters, stored: StoredParameters, number: int, iteration: int, version: Version
    ) -> None:
        self._parameters = parameters
        self._stored = stored
        self._layout = stored.layout
        self._number = number
        self._slowest = 0
        """The fewest pushes of any worker, as read last."""
        self._version = version
        """The version of its key after its last completed push, on which the next commit is conditional."""
        self.iteration: int = iteration
        """The number of its pushes, also of those before a restart."""

    async def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) with its own pushes, and the first `iteration - delay` of every other worker."""
        with self._stored.view.time_limit(timeout):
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
        key = _key_of(self._number)

        with self._stored.view.time_limit(timeout):
            await self._wait_for_slowest(timeout)
            try:
                version = await self._stored.space.put(key, commit, if_version=self._version, timeout=timeout)
            except errors.PreconditionFailed:
                raise errors.LockLost(
                    f"worker {self._number} was started again, or its last push failed; nothing was written: stop, "
                    "or call `worker` again"
                ) from None
            self._parameters.bytes_pushed += len(commit)
            size = await self._stored.complete(self._number, push, changes, timeout)

        # The version is kept only now, so no further push commits after an incomplete one.
        self._parameters.bytes_pushed += size
        self.iteration = push
        self._version = version

    async def _wait_for_slowest(self, timeout: Duration | None) -> None:
        if self._layout.delay is None:
            return

        needed = self.iteration - self._layout.delay
        if self._slowest < needed:
            self._slowest = await self._stored.wait_for("added", needed, timeout)


async def open_parameters(view: KeyspaceView[Any], name: Key, **settings: Any) -> AsyncParameters:
    """Do what `AsyncSpace.parameters` describes."""
    import_numpy()
    try:
        layout = msgspec.convert(settings, Layout)
    except msgspec.ValidationError as error:
        raise errors.InvalidRequest(f"not valid for parameters: {error}") from None
    layout = msgspec.structs.replace(layout, block=min(layout.block, prod(layout.shape)))

    durable = view.with_options(view.options.durable("parameters"))
    stored = StoredParameters(durable.below(encode_key(name) + b"/", codecs.raw), layout)
    info = await stored.space.info()
    if info.is_leaderless:
        raise edits_unavailable(info.mode)
    if info.ttl_ms:
        raise errors.InvalidRequest(f"keyspace {info.name!r} has a default ttl, so blocks would expire: use another")
    # Besides its numbers, a block has a header, and a push count of up to 9 bytes for each worker.
    if (size := layout.block * NUMBER_BYTES[layout.dtype] + 9 * layout.workers + 32) > info.value_bytes_max:
        raise errors.ValueTooLarge(f"a block has {size} bytes, the limit is {info.value_bytes_max}: lower `block`")

    # The first client decides the layout, and all others must have the same.
    wanted = msgspec.json.encode(layout)
    while (found := await stored.space.get("layout")) is None:
        with suppress(errors.PreconditionFailed):
            await stored.space.put("layout", wanted, if_absent=True)
    if found != wanted:
        raise errors.WrongType(f"parameters {name!r} exist with {found[:200]!r}: use these settings, or another name")
    return AsyncParameters(stored)
