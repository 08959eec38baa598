"""A collection of documents without a leader, whose queries must agree with scans.

put, update, resolve, delete, expire, persist   write documents
add                                             a plain put, which adds a sibling
create-index, drop-index                        the key is the name of the index
audit                                           scans and queries, see `chaos.checkers.queries`
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from chaos.checkers import queries
from chaos.checkers.queries import Audit, Result
from chaos.history import Operation
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.documents import PAGE_SIZE, PREFIX, SETUP_TIMEOUT_S, TTLS_S, VALUES, User, draw_user, record_write
from chaos.workloads.workload import LEADERLESS, MULTILEADER, Workload, WorkloadConfig, check_readable, read_back
from kvstore.client.values.records import Record
from kvstore.core.errors import SiblingsExceeded
from kvstore.layers.documents.documents import AsyncDocuments

KEYS: Final = tuple(f"u{number}" for number in range(30))
"""So many that most of them stay as they are during an audit."""
LASTING_INDEXES: Final = (("tags",), ("city", "-rank"))
PASSING_INDEX: Final = "badge"
EXPIRY_WAIT_S: Final = 1.1
"""Longer than the short ttls, so that all final reads find the same documents."""
STORED: Final = PREFIX + "doc/"


class CausalDocuments(Workload):
    """Queries run beside the writes, so that the replicas keep their indexes through all faults."""

    name = "documents"
    about = "queries of documents agree with scans, also with siblings, merged values and expiry"
    modes = (LEADERLESS, MULTILEADER)
    clients = 4
    devices = ("tablet", "phone")
    pause_s = 0.1
    provoked_errors = (SiblingsExceeded,)
    mix = (
        ("put", 30), ("add", 15), ("update", 6), ("resolve", 4), ("delete", 5), ("expire", 5), ("persist", 3),
        ("create-index", 2), ("drop-index", 2), ("audit", 12),
    )  # fmt: skip

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._conflicts = config.rng.choice(("siblings", "siblings", "lww", "merge:json-union@1"))

    @property
    def settings(self) -> Mapping[str, Any]:
        return {**super().settings, "conflicts": self._conflicts}

    async def begin(self, me: RecordingClient) -> None:
        users = me.db.with_options(timeout=SETUP_TIMEOUT_S, write="all").documents(PREFIX, User)
        for columns in LASTING_INDEXES if not self.config.has_older_nodes else ():
            await users.create_index(columns)

    async def turn(self, me: RecordingClient) -> None:
        users = me.db.documents(PREFIX, User)
        match kind := self.draw_kind(me):
            case "audit":
                await self._audit(me, PREFIX)
            case "create-index" | "drop-index":
                if not self.config.has_older_nodes:  # they derive no indexes
                    change = users.create_index if kind == "create-index" else users.drop_index
                    await record_write(me, kind, PASSING_INDEX, None, change(PASSING_INDEX))
            case _:
                key = me.rng.choice(KEYS)
                await record_write(me, kind, key, None, _write_document(me, kind, key))

    async def finish(self, me: RecordingClient) -> None:
        await asyncio.sleep(EXPIRY_WAIT_S)
        await read_back(me, [PREFIX], self._audit)

    async def _audit(self, me: RecordingClient, prefix: str) -> CallResult | None:
        async def scan() -> dict[bytes, Record[bytes]]:
            return {record.key: record async for record in me.db.space(STORED).scan_records()}

        async def read() -> CallResult:
            before = await scan()
            results = tuple([await _query(me.db.documents(prefix, User), *each) for each in self._queries()])
            after = await scan()

            steady = [each for key, each in before.items() if self._is_steady(each, after.get(key), me)]
            siblings = tuple((each.key, _values_of(each)) for each in steady)
            return CallResult(Audit(siblings, results))

        return await me.call("audit", prefix, None, read())

    def _queries(self) -> Iterable[tuple[tuple[str, ...], str]]:
        indexes = LASTING_INDEXES if not self.config.has_older_nodes else ()
        return ((columns, value) for columns in indexes for value in VALUES[columns[0]])

    def _is_steady(self, record: Record[bytes], later: Record[bytes] | None, me: RecordingClient) -> bool:
        """Return whether all reads between the two scans that have found these records must find the first, too."""
        if me.is_final:  # no client writes, but a version still changes when replicas collect what is deleted
            return later is not None and _values_of(later) == _values_of(record)
        if later != record:
            return False

        config = self.config
        # Reads of a device or of a majority never go back, but a value may expire between two of them.
        has_majority = config.mode == LEADERLESS and 2 * config.read_quorum > config.copies
        is_monotonic = me.is_on_device or (has_majority and not config.alters_quorums)
        return is_monotonic and all(each.expires is None for each in record.siblings)

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        for name, verdict in queries.check(history).items():
            yield CheckResult(check=name, verdict=verdict)


def _values_of(record: Record[bytes]) -> tuple[bytes, ...]:
    return tuple(sibling.value for sibling in record.siblings)


async def _write_document(me: RecordingClient, kind: str, key: str) -> None:
    users = me.db.documents(PREFIX, User)
    user = draw_user(me.rng)
    ttl = me.rng.choice((None,) * 9 + TTLS_S)

    match kind:
        case "put":
            await users.put(key, user, replace=True, ttl=ttl)
        case "add":
            await me.db.put(STORED + key, msgspec.json.encode(user), ttl=ttl)
        case "update":
            await users.update(
                key, lambda old: msgspec.structs.replace(old or user, tags=user.tags), keep_ttl=True, resolver="lww"
            )
        case "resolve":
            if (record := await users.read(key)).has_conflict:
                await users.resolve(record, me.rng.choice(record.siblings))
        case "delete":
            await users.delete(key)
        case "expire":
            await users.expire(key, me.rng.choice(TTLS_S))
        case "persist":
            await users.persist(key)


async def _query(users: AsyncDocuments[User], columns: tuple[str, ...], value: str) -> Result:
    """Look up a value of an index: with `find`, or page by page in the order of its second column."""
    field, *order = columns
    page = await (
        users.page({field: value}, order_by=order, limit=PAGE_SIZE) if order else users.find(**{field: value})
    )
    found = list(page.items())
    while page.cursor is not None:
        page = await users.page({field: value}, order_by=order, limit=PAGE_SIZE, after=page.cursor)
        found += page.items()

    documents = tuple((key, msgspec.json.encode(user)) for key, user in found)
    return Result(field, value, "".join(order).removeprefix("-"), documents)
