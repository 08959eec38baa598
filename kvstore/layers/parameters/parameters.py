"""A parameter server (Li et al., OSDI 2014) for asyncio: an array to which workers add, with a bound on their delay.

In a push (`AsyncWorker.push`) a worker adds the amounts of one iteration to the array. Blocks ignore a push that they
already include. So a worker that starts again sends its last push again, which completes it.
"""

from asyncio import gather, sleep
from contextlib import AbstractContextManager, suppress
from math import prod
from typing import Any, Final

import msgspec

from kvstore.client.arguments.keys import Key, encode_key
from kvstore.client.basics.deadlines import Duration
from kvstore.client.basics.deadlines import timeout as time_limit
from kvstore.client.basics.scalars import plain_scalar
from kvstore.client.foundation.foundation import Foundation
from kvstore.clocks.versions import Version
from kvstore.core import errors
from kvstore.data_model import edits
from kvstore.data_model.commands import edits_unavailable
from kvstore.data_model.vectors import NUMBER_BYTES, vector_of
from kvstore.layers.parameters.blocks import Array, Rows, Settings, import_numpy
from kvstore.layers.parameters.layout import ADDED, COMMITTED, SETTINGS, Block, LastPush

Changes = dict[int, edits.AddVector]
"""The edits of one push, by block."""
_PUSHES: Final = msgspec.msgpack.Decoder(tuple[int, Changes])
_POLL_S_MIN = 0.002
_POLL_S_MAX = 0.1


class StoredParameters:
    """The keys of one array, and the steps of a push, which its parameters and their workers share."""

    def __init__(self, base: Foundation[Any], settings: Settings) -> None:
        self.base = base
        self.keys = base.keys
        self.settings = settings

    def begin_call(self, timeout: Duration | None) -> AbstractContextManager[None]:
        """Return the common time limit for the steps of a call. Raises InvalidRequest inside a transaction."""
        self.base.check_plain_call()
        return time_limit(self.base.timeout_s if timeout is None else timeout)

    async def counts(self, key: bytes, timeout: Duration | None) -> list[int]:
        """Return the push of each worker that the key `COMMITTED` or `ADDED` has."""
        counts = vector_of(await self.keys.get(key, timeout=timeout), "float32", 1).pushes
        return counts + [0] * (self.settings.workers - len(counts))

    async def wait_for(self, key: bytes, count: int, timeout: Duration | None) -> int:
        """Wait until all workers have reached a count. Return the lowest one."""
        clock = self.base.clock
        deadline = self.base.deadline(timeout)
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
        key = LastPush(worker).encode()
        while True:
            last = await self.keys.read(key, timeout=timeout)
            commit = msgspec.msgpack.encode((0, {})) if last.value is None else last.value
            try:
                push, changes = _PUSHES.decode(commit)
            except msgspec.DecodeError, UnicodeError:
                raise errors.WrongType(f"the key {key.decode()} of these parameters holds no push") from None

            with suppress(errors.PreconditionFailed):
                version = await self.keys.put(key, commit, if_version=last, timeout=timeout)
                return push, changes, version

    async def complete(self, worker: int, push: int, changes: Changes, timeout: Duration | None) -> int:
        """Add a committed push to the blocks. Return the size of its edits. Raises ChangeIncomplete."""
        # This edit adds no amounts. It only records the worker's push in a vector that serves as a table of counts.
        count = edits.AddVector("float32", 1, b"", b"", worker, push)
        try:
            if self.settings.delay == 0:  # no block changes before all workers have pulled for this iteration
                await self.keys.edit(COMMITTED, count, timeout=timeout)
                await self.wait_for(COMMITTED, push, timeout)
            by_key = {Block(number).encode(): edit for number, edit in changes.items()}
            await gather(*(self.keys.edit(key, edit, timeout=timeout) for key, edit in by_key.items()))
            await self.keys.edit(ADDED, count, timeout=timeout)
        except errors.KvError as error:
            raise errors.ChangeIncomplete(
                f"push {push} of worker {worker} is committed; call `worker` again to complete it. It stopped at "
                f"{error.code}: {error}"
            ) from error
        return sum(len(edits.encode(edit)) for edit in changes.values())


class AsyncParameters:
    """A numpy array that begins as zeros, divided into blocks over the partitions. Created by `parameters`.

    A push must fit into one value, and its amounts must be finite and at most 1e30. Workers that wait for others poll.
    """

    def __init__(self, stored: StoredParameters) -> None:
        self._stored = stored
        self._settings = stored.settings
        self.bytes_pulled: int = 0
        """Size of the blocks that this object and its workers have read."""
        self.bytes_pushed: int = 0
        """Size of the commits and edits that its workers have sent, without retries."""

    async def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) as they are now. Reads only their blocks, each at an instant of its own."""
        positions = self._settings.positions_of(rows)
        keys = {block: Block(block).encode() for block, _ in self._settings.by_block(positions.ravel())}

        self._stored.base.check_plain_call()
        values = await self._stored.keys.get_many(keys.values(), timeout=timeout)
        self.bytes_pulled += sum(map(len, values.values()))
        return self._settings.gather(positions, {block: values.get(key) for block, key in keys.items()})

    async def iterations(self, *, timeout: Duration | None = None) -> list[int]:
        """Return for each worker the number of its pushes that are completely added."""
        self._stored.base.check_plain_call()
        return await self._stored.counts(ADDED, timeout)

    async def worker(self, number: int, *, timeout: Duration | None = None) -> "AsyncWorker":
        """Start or restart a worker: complete its last push, and make an earlier holder of the number fail."""
        number = plain_scalar(number)
        if type(number) is not int or not 0 <= number < self._settings.workers:
            raise errors.InvalidRequest(f"workers have the numbers 0 to {self._settings.workers - 1}, got {number!r}")

        with self._stored.begin_call(timeout):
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
        self._settings = stored.settings
        self._number = number
        self._slowest = 0
        """The fewest pushes of any worker, as read last."""
        self._version = version
        """The version of its key after its last completed push, on which the next commit is conditional."""
        self.iteration: int = iteration
        """The number of its pushes, also of those before a restart."""

    async def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) with its own pushes, and the first `iteration - delay` of every other worker."""
        with self._stored.begin_call(timeout):
            await self._wait_for_slowest(timeout)
            return await self._parameters.pull(rows, timeout=timeout)

    async def push(self, amounts: Array, rows: Rows = None, *, timeout: Duration | None = None) -> None:
        """Add to rows (default: all), and count one iteration. Both happen once, or neither does.

        After an error with `maybe_applied`, call `worker` again and continue at its `iteration`. Raises LockLost if
        the worker was started again meanwhile, and NotANumber, NumberOutOfRange or ValueTooLarge before any write.
        """
        push = self.iteration + 1
        changes = self._settings.edits_of(self._settings.positions_of(rows), amounts, self._number, push)
        commit = msgspec.msgpack.encode((push, changes))
        key = LastPush(self._number).encode()

        with self._stored.begin_call(timeout):
            await self._wait_for_slowest(timeout)
            try:
                version = await self._stored.keys.put(key, commit, if_version=self._version, timeout=timeout)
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
        if self._settings.delay is None:
            return

        needed = self.iteration - self._settings.delay
        if self._slowest < needed:
            self._slowest = await self._stored.wait_for(ADDED, needed, timeout)


async def open_parameters(base: Foundation[Any], name: Key, **arguments: Any) -> AsyncParameters:
    """Do what `AsyncSpace.parameters` describes."""
    import_numpy()
    try:
        settings = msgspec.convert(arguments, Settings)
    except msgspec.ValidationError as error:
        raise errors.InvalidRequest(f"not valid for parameters: {error}") from None
    settings = msgspec.structs.replace(settings, block=min(settings.block, prod(settings.shape)))

    stored = StoredParameters(base.durable("parameters").below(encode_key(name) + b"/"), settings)
    info = await stored.keys.info()
    if info.is_leaderless:
        raise edits_unavailable(info.mode)
    if info.ttl_ms:
        raise errors.InvalidRequest(f"keyspace {info.name!r} has a default ttl, so blocks would expire: use another")
    # Besides its numbers, a block has a header, and a push count of up to 9 bytes for each worker.
    if (size := settings.block * NUMBER_BYTES[settings.dtype] + 9 * settings.workers + 32) > info.value_bytes_max:
        raise errors.ValueTooLarge(f"a block has {size} bytes, the limit is {info.value_bytes_max}: lower `block`")

    # The first client decides the settings, and all others must have the same.
    base.check_plain_call()
    wanted = msgspec.json.encode(settings)
    while (found := await stored.keys.get(SETTINGS)) is None:
        with suppress(errors.PreconditionFailed):
            await stored.keys.put(SETTINGS, wanted, if_absent=True)
    if found != wanted:
        raise errors.WrongType(f"parameters {name!r} exist with {found[:200]!r}: use these settings, or another name")
    return AsyncParameters(stored)
