"""Runs commands: directly, in a transaction of their own, or as part of MULTI or of a script."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.arguments.options import TransactionStrategy
from kvstore.client.basics.deadlines import timeout
from kvstore.core.errors import KvError, PermissionDenied, TransactionConflict, TransactionExpired, WrongType
from kvstore.data_model.commands import StoredValue
from kvstore.gateway.redis.keys import FetchedKeys, Keys, NoKeys, TransactionKeys
from kvstore.gateway.redis.replies import RedisError, Reply, wrong_type_reply
from kvstore.gateway.redis.session import Session
from kvstore.gateway.redis.table import Call, Command, Flag, find_command
from kvstore.server.access.audit import client_address

TRANSACTION_S_MAX: Final = 10.0
"""Seconds for a transaction with all its attempts."""
RETRIES: Final = 200
TURN_S_MAX: Final = 2.0
PREFETCH_KEYS: Final = 500
_BLIND_WRITES: Final = ("setex", "psetex", "mset")


class KeyTurns:
    """Runs this node's transactions one after the other if they write the same keys.

    This makes conflicts rare. Correctness does not depend on it.
    """

    def __init__(self) -> None:
        self._last: dict[Hashable, asyncio.Future[None]] = {}

    @asynccontextmanager
    async def turn(self, names: Iterable[Hashable]) -> AsyncIterator[None]:
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        mine = dict.fromkeys(names, ended)
        earlier = {self._last[name] for name in mine if name in self._last}
        self._last.update(mine)
        try:
            if earlier:
                await asyncio.wait(earlier, timeout=TURN_S_MAX)
            yield
        finally:
            ended.set_result(None)
            for name in mine:
                if self._last.get(name) is ended:
                    del self._last[name]


async def run_command(session: Session, command: Command, words: list[bytes]) -> Reply:
    """Run a command of a connection. Raises RedisError or KvError."""
    arguments = words[command.name_words :]
    keys = words[command.keys]
    flags = command.flags
    client_address.set(session.origin.address)
    if Flag.BEFORE_LOGIN in flags:
        return await command.run(Call(session, NoKeys()), *arguments)

    has_many_keys = Flag.MANY_KEYS in flags and len(keys) > 1
    if has_many_keys and not command.writes:
        database = await session.open_database()
        if (rows := await database.read_at_once(list(dict.fromkeys(keys)))) is not None:
            return await command.run(Call(session, FetchedKeys(database, rows)), *arguments)
    if Flag.TRANSACTION in flags or has_many_keys:
        return await run_in_transaction(session, lambda call: command.run(call, *arguments), keys, Flag.WRITE in flags)
    return await command.run(Call(session, Keys(await session.open_database())), *arguments)


async def run_in_transaction(
    session: Session,
    work: Callable[[Call], Awaitable[Reply]],
    keys: Sequence[bytes],
    writes: bool,
    strategy: TransactionStrategy | None = None,
) -> Reply:
    """Run `work` in a serializable transaction, and again after a conflict. If it raises, nothing is written.

    `keys` are those that it is known to use.
    """
    database = await session.open_database()
    await database.require_leader()
    is_committing = False
    access: TransactionKeys | None = None

    async def attempt(transaction: AsyncTransaction[bytes]) -> Reply:
        nonlocal is_committing, access
        is_committing = False
        access = TransactionKeys(database, transaction, writes)
        reply = await work(Call(session, access))
        is_committing = True
        return reply

    async def run(strategy: TransactionStrategy | None) -> Reply:
        run_with = partial(database.run_transaction, attempt, retries=RETRIES, timeout=TRANSACTION_S_MAX)
        try:
            return await run_with(strategy=strategy)
        except PermissionDenied:
            if access is None or not access.takes_locks:
                raise
        # a lock needs both rights, also on a key that is only read or only written
        return await run_with(strategy="optimistic")

    async with session.server.turns.turn((session.caller, database.name, key) for key in keys if writes):
        try:
            with timeout(TRANSACTION_S_MAX):
                reply = await run(strategy)
        except KvError as error:
            # Before the commit nothing can have been written, so even a timeout becomes a definite error.
            if isinstance(error, TransactionExpired) or not (is_committing or error.definite):
                raise TransactionConflict(f"the transaction did not reach its commit: {error}") from error
            raise

    assert access is not None, "an attempt has committed"
    await access.after_commit()
    return reply


async def run_nested(call: Call, words: list[bytes]) -> Reply:
    """Run a command within the transaction of `call`.

    An error that Redis has, too, is returned, and the transaction can continue. Any other KvError is raised, such as
    that of a limit: the command may have made a part of its writes.
    """
    try:
        command = find_command(words)
        if not command.may_nest:
            raise RedisError(f"ERR '{command.name}' is not allowed inside a transaction or a script")
        return await command.run(call, *words[command.name_words :])
    except RedisError as error:
        return error
    except WrongType as error:
        return wrong_type_reply(error)


def is_blind_write(command: Command, words: list[bytes]) -> bool:
    """Return whether a command writes its keys without reading them."""
    if command.name == "set":
        return len(words) == 3 or (len(words) == 5 and words[3].upper() in (b"EX", b"PX"))
    return command.name in _BLIND_WRITES


def keys_to_read(commands: Sequence[tuple[Command, list[bytes]]]) -> list[bytes]:
    """Return the keys whose present values the commands of a transaction need."""
    # The order is reversed, so that the first command of each key decides.
    is_read = {key: not is_blind_write(each, words) for each, words in reversed(commands) for key in words[each.keys]}
    return [key for key in is_read if is_read[key]]


async def read_all[T](
    keys: Keys, names: Sequence[bytes], part_of: Callable[[StoredValue | None], T], *, describes: bool = False
) -> list[T]:
    """Read many keys with few round trips. Return only a part of each row, because all rows may not fit in memory.

    With `describes`, the rows are those of `Keys.describe`.
    """
    row_of = keys.describe if describes else keys.read

    async def read(name: bytes) -> T:
        return part_of(await row_of(name))

    if len(names) == 1 or keys.expect(names):
        return [await read(name) for name in names]
    parts: list[T] = []
    for start in range(0, len(names), PREFETCH_KEYS):
        for part in await asyncio.gather(*map(read, names[start : start + PREFETCH_KEYS]), return_exceptions=True):
            if isinstance(part, BaseException):
                raise part
            parts.append(part)
    return parts


async def count_existing(keys: Keys, names: Sequence[bytes]) -> int:
    """Return the number of keys that exist."""
    return sum(await read_all(keys, names, lambda row: row is not None, describes=True))


async def prefetch(keys: Keys, names: Sequence[bytes]) -> None:
    """Let the next commands of a transaction read these keys without a request for each. With locks, lock them now."""
    if not keys.expect(names):
        await count_existing(keys, names)
