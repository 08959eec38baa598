"""A collection of documents, whose indexes must agree with it beside plain writes, expiry, backfills and restores.

    put, swap, update, delete, expire, persist, clear   write documents; `swap` is one transaction on two of them
    create-index, drop-index                            the key is the name of the index
    restore                                             takes a backup, and replaces the keyspace by it a little later
    neighbour                                           a plain write beside the collection; the input is the call
    audit                                               reads all keys and runs queries, see `chaos.checkers.indexes`

A restore takes acknowledged writes back, so no check looks for lost documents.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec

from chaos.checkers import indexes
from chaos.checkers.indexes import Answer, Snapshot
from chaos.history import Operation
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig, check_readable, read_back
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.core.errors import DuplicateValue, InvalidRequest
from kvstore.layers.documents.documents import AsyncDocuments

PREFIX: Final = "users/"
KEYS: Final = tuple(f"u{number}" for number in range(10))
VALUES: Final = {
    "email": tuple(f"e{number}" for number in range(12)),
    "badge": tuple(f"b{number}" for number in range(20)),  # so many that the backfill of its unique index may succeed
    "city": ("Lima", "Oslo"),
    "rank": ("a", "ab", "b"),
    "tags": ("new", "old", "red"),
}
UNIQUE_FIELDS: Final = ("email", "badge")
LASTING_INDEXES: Final = (("email",), ("tags",), ("city", "-rank"))
PASSING_INDEXES: Final = (("badge",), ("tags", "rank"))
"""Clients create and drop these. They only rebuild the others."""
NEIGHBOURS: Final = ("users", "users/doc", "users/notes", "users0")
TTLS_S: Final = (0.2, 1.0, 600.0)
PAGE_SIZE: Final = 3
SETUP_TIMEOUT_S: Final = 30.0
MAINTENANCE_TIMEOUT_S: Final = 5.0
BACKUP_AGE_S_MAX: Final = 1.0


class User(msgspec.Struct):
    email: str | None
    badge: str | None
    city: str
    rank: str
    tags: list[str]


class Documents(Workload):
    """Each client does everything, so that backfills, drops and restores meet each other, too."""

    name = "documents"
    about = "indexes agree with their documents beside plain writes, expiry, backfills and restores"
    modes = (LEADER,)
    clients = 4
    pause_s = 0.25
    provoked_errors = (InvalidRequest,)  # another client drops an index while it is built
    mix = (
        ("put", 30), ("swap", 6), ("update", 6), ("delete", 3), ("expire", 6), ("persist", 4), ("clear", 1),
        ("create-index", 8), ("drop-index", 5), ("restore", 4), ("neighbour", 3), ("audit", 8),
    )  # fmt: skip

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._restoring = asyncio.Lock()

    async def begin(self, me: RecordingClient) -> None:
        users = me.db.with_options(timeout=SETUP_TIMEOUT_S).documents(PREFIX, User)
        for columns in LASTING_INDEXES:
            await users.create_index(columns, unique=columns[0] in UNIQUE_FIELDS)

    async def turn(self, me: RecordingClient) -> None:
        match kind := self.draw_kind(me):
            case "audit":
                await self._audit(me, PREFIX)
            case "create-index" | "drop-index":
                await _change_index(me, kind)
            case "neighbour":
                await _write_plainly(me, kind, me.rng.choice(NEIGHBOURS).encode())
            case "restore":
                # Calls in flight may fail at a restore, and a second one would drop the keyspace that the first fills.
                if not self.config.uses_defaults and not self._restoring.locked():
                    async with self._restoring:
                        await _record(me, kind, None, None, _back_up_and_restore(me))
            case _:
                key = me.rng.choice(KEYS)
                await _record(me, kind, key, None, _write_document(me, kind, key))

    async def _audit(self, me: RecordingClient, prefix: str) -> CallResult | None:
        async def read(tx: AsyncTransaction[bytes]) -> CallResult:
            space = tx.space(prefix)
            keys = [key async for key in space.scan(keys_only=True)]
            stored = await asyncio.gather(*map(space.read_stored, keys))
            rows = {key: (row.value, row.expires) for key, row in zip(keys, stored, strict=True) if row is not None}

            users = tx.documents(prefix, User)
            answers = [await _query(users, each.columns, me.rng) for each in indexes.indexes_in(rows) if each.is_ready]
            return CallResult(Snapshot(tuple(rows.items()), tuple(answers)))

        return await me.call("audit", prefix, None, me.db.run_transaction(read, strategy="optimistic"))

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, [PREFIX], self._audit)

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        for name, verdict in indexes.check(history, LASTING_INDEXES).items():
            yield CheckResult(check=name, verdict=verdict)


# --- calls ------------------------------------------------------------------------------------------------------------


async def _record(me: RecordingClient, kind: str, key: Hashable, input: Hashable, write: Awaitable[object]) -> None:
    """Record a write. The refusals that the workload provokes are its output."""

    async def result() -> CallResult:
        try:
            await write
        except DuplicateValue:
            return CallResult("duplicate")
        return CallResult()

    await me.call(kind, key, input, result())


def _draw_user(rng: Random) -> User:
    email, badge = (rng.choice(VALUES[field]) if rng.random() < 0.8 else None for field in UNIQUE_FIELDS)
    tags = rng.choices(VALUES["tags"], k=rng.randint(0, 2))
    return User(email, badge, rng.choice(VALUES["city"]), rng.choice(VALUES["rank"]), tags)


async def _write_document(me: RecordingClient, kind: str, key: str) -> None:
    rng = me.rng
    users = me.db.documents(PREFIX, User)
    user = _draw_user(rng)

    async def swap(tx: AsyncTransaction[bytes], keys: list[str]) -> None:
        found = await tx.documents(PREFIX, User).get_many(keys)
        await tx.documents(PREFIX, User).put_many(dict(zip(found, reversed(found.values()), strict=True)))

    match kind:
        case "put":
            await users.put(key, user, ttl=rng.choice((None, None, None, *TTLS_S)))
        case "swap":
            await me.db.run_transaction(
                swap,
                rng.sample(KEYS, 2),
                strategy=rng.choice(("optimistic", "pessimistic")),
                level=rng.choice(("serializable", "snapshot")),
            )
        case "update":
            await users.update(key, lambda old: msgspec.structs.replace(old or user, tags=user.tags), keep_ttl=True)
        case "delete":
            await users.delete(key)
        case "expire":
            await users.expire(key, rng.choice(TTLS_S))
        case "persist":
            await users.persist(key)
        case "clear":
            await users.clear()


async def _change_index(me: RecordingClient, kind: str) -> None:
    users = me.db.documents(PREFIX, User)
    rebuilds = kind == "create-index" and me.rng.random() < 0.25
    columns = me.rng.choice(LASTING_INDEXES + PASSING_INDEXES if rebuilds else PASSING_INDEXES)

    if kind == "drop-index":
        change = users.drop_index(columns)
    else:
        change = users.create_index(columns, unique=columns[0] in UNIQUE_FIELDS, rebuild=rebuilds)
    await _record(me, kind, ", ".join(columns), "rebuild" if rebuilds else None, change)


async def _write_plainly(me: RecordingClient, kind: str, key: bytes) -> None:
    db = me.db
    value = msgspec.json.encode(_draw_user(me.rng))

    async def put_in(tx: AsyncTransaction[bytes]) -> None:
        await tx.put(key, value)

    calls: dict[str, Callable[[], Awaitable[Any]]] = {
        "put": lambda: db.put(key, value),
        "transaction": lambda: db.run_transaction(put_in),
        "delete": lambda: db.delete(key),
        "expire": lambda: db.expire(key, me.rng.choice(TTLS_S)),
        "persist": lambda: db.persist(key),
        "delete_range": lambda: db.delete_range(start=key, end=key + b"\0", atomic=me.rng.random() < 0.5),
    }
    name = me.rng.choice(list(calls))
    await _record(me, kind, key, name, calls[name]())


async def _back_up_and_restore(me: RecordingClient) -> None:
    with TemporaryDirectory(prefix="kvstore-documents-") as folder:
        await me.client.backup(folder, keyspaces=[me.keyspace], timeout=MAINTENANCE_TIMEOUT_S)
        await asyncio.sleep(me.rng.uniform(0, BACKUP_AGE_S_MAX))
        await me.client.restore(folder, keyspaces=[me.keyspace], replace=True, timeout=MAINTENANCE_TIMEOUT_S)


async def _query(users: AsyncDocuments[User], columns: tuple[str, ...], rng: Random) -> Answer:
    """Look up a value of an index: with `find`, or page by page in the order of its second column."""
    field = columns[0]
    where = {field: rng.choice(VALUES[field])}
    if len(columns) == 1:
        return Answer(field, where[field], "", tuple(await users.find(**where)))

    page = await users.page(where, order_by=columns[1], limit=PAGE_SIZE)
    keys = list(page)
    while page.cursor is not None:
        page = await users.page(where, order_by=columns[1], limit=PAGE_SIZE, after=page.cursor)
        keys += page
    return Answer(field, where[field], columns[1], tuple(keys))
