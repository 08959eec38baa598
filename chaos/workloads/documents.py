"""A collection of documents, whose indexes must agree with it beside plain writes, expiry, backfills and restores.

    put, swap, update, delete, expire, persist, clear   write documents; `swap` is one transaction on two of them
    create-index, drop-index                            the key is the name of the index
    restore                                             takes a backup, and replaces the keyspace by it a little later
    trespass                                            a plain write to keys of the collection; the input is the call
    neighbour                                           the same beside those keys
    audit                                               reads all keys and runs queries, see `chaos.checkers.indexes`

The output of a write is CLAIMED if it was refused with KeyClaimed. A restore takes acknowledged writes back, so no
check looks for lost documents.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec

from chaos.checkers import indexes
from chaos.checkers.indexes import Answer, Snapshot
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig, check_readable, read_back
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.core.errors import DuplicateValue, InvalidRequest, KeyClaimed
from kvstore.layers.documents.documents import AsyncDocuments

ONLY_CLAIMED: Final = "exactly the plain writes to claimed keys are refused"
CLAIMED: Final = "claimed"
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
        ("create-index", 8), ("drop-index", 5), ("restore", 4), ("trespass", 25), ("neighbour", 3), ("audit", 8),
    )  # fmt: skip

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._restoring = asyncio.Lock()
        self._entries = [b"index/"]
        """The index entries that the last audit has found, and a key that does not exist."""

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
            case "trespass":
                if not self.config.has_older_nodes:  # they know no claims
                    await _write_plainly(me, kind, PREFIX.encode() + self._draw_claimed_key(me.rng))
            case "restore":
                # Calls in flight may fail at a restore, and a second one would drop the keyspace that the first fills.
                if not self.config.uses_defaults and not self._restoring.locked():
                    async with self._restoring:
                        await record_write(me, kind, None, None, _back_up_and_restore(me))
            case _:
                key = me.rng.choice(KEYS)
                await record_write(me, kind, key, None, _write_document(me, kind, key))

    def _draw_claimed_key(self, rng: Random) -> bytes:
        documents = [f"doc/{key}".encode() for key in KEYS]
        return rng.choice(rng.choice((documents, documents, self._entries, [b"indexes", b"dropped"])))

    async def _audit(self, me: RecordingClient, prefix: str) -> CallResult | None:
        async def read(tx: AsyncTransaction[bytes]) -> CallResult:
            space = tx.space(prefix)
            keys = [key async for key in space.scan(keys_only=True)]
            stored = await asyncio.gather(*map(space.read_stored, keys))
            rows = {key: (row.value, row.expires) for key, row in zip(keys, stored, strict=True) if row is not None}
            self._entries[1:] = [key for key in keys if key.startswith(b"index/")]

            users = tx.documents(prefix, User)
            answers = [await _query(users, each.columns, me.rng) for each in indexes.indexes_in(rows) if each.is_ready]
            return CallResult(Snapshot(tuple(rows.items()), tuple(answers)))

        return await me.call("audit", prefix, None, me.db.run_transaction(read, strategy="optimistic"))

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, [PREFIX], self._audit)

    def looked_up_output(self, operation: Operation, written: bool) -> Hashable:
        return CLAIMED if operation.kind == "trespass" and not written else None

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        for name, verdict in indexes.check(history, LASTING_INDEXES).items():
            yield CheckResult(check=name, verdict=verdict)
        yield CheckResult(check=ONLY_CLAIMED, verdict=check_refusals(history))


def check_refusals(history: Sequence[Operation]) -> Verdict:
    """Check that each trespass with an answer was refused with KeyClaimed, and that no other write was."""
    answered = [each for each in history if each.kind != "audit" and each.outcome is Outcome.OK]
    wrong = [each for each in answered if (each.kind == "trespass") != (each.output == CLAIMED)]
    findings = tuple(f"{'refused' if each.output == CLAIMED else 'accepted'}: {each}" for each in wrong)
    return verdict_of(findings, checked=Checked(len(answered), "write"))


# --- calls ------------------------------------------------------------------------------------------------------------


async def record_write(
    me: RecordingClient, kind: str, key: Hashable, input: Hashable, write: Awaitable[object]
) -> None:
    """Record a write. The refusals that the workload provokes are its output."""

    async def result() -> CallResult:
        try:
            await write
        except KeyClaimed:
            return CallResult(CLAIMED)
        except DuplicateValue:
            return CallResult("duplicate")
        return CallResult()

    await me.call(kind, key, input, result())


def draw_user(rng: Random) -> User:
    email, badge = (rng.choice(VALUES[field]) if rng.random() < 0.8 else None for field in UNIQUE_FIELDS)
    tags = rng.choices(VALUES["tags"], k=rng.randint(0, 2))
    return User(email, badge, rng.choice(VALUES["city"]), rng.choice(VALUES["rank"]), tags)


async def _write_document(me: RecordingClient, kind: str, key: str) -> None:
    rng = me.rng
    users = me.db.documents(PREFIX, User)
    user = draw_user(rng)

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
    await record_write(me, kind, ", ".join(columns), "rebuild" if rebuilds else None, change)


async def _write_plainly(me: RecordingClient, kind: str, key: bytes) -> None:
    """Write past the layer. If the nodes accept that, the value is one that the layer and the checker can read."""
    db = me.db
    value = {b"indexes": b"{}", b"dropped": b"[]"}.get(key.removeprefix(PREFIX.encode()))
    value = value or msgspec.json.encode(draw_user(me.rng))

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
    if kind == "trespass":
        calls["delete_prefix"] = lambda: db.delete_range(key[: me.rng.randint(len(PREFIX) + 1, len(key))])
    name = me.rng.choice(list(calls))
    await record_write(me, kind, key, name, calls[name]())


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
