"""Rules of the Redis port. The simulator has no gateways, so tests detect them."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final
from unittest.mock import ANY

from chaos.mutations.patching import Rule, replace_with, return_false, wrap_with
from kvstore.client.rpc.read_requests import MultiGetCall
from kvstore.client.transactions.read_ahead import ReadAhead
from kvstore.data_model.commands import Kind
from kvstore.gateway.redis import connection, keys, pipelines
from kvstore.gateway.redis.commands import cluster, multi
from kvstore.gateway.redis.connection import Connection
from kvstore.gateway.redis.pipelines import Finish, Pending
from kvstore.gateway.redis.session import Session
from kvstore.gateway.redis.steps import SteppedWrites
from kvstore.node.leader.state import transactions
from kvstore.server.call_queue import CallQueue

Function = Callable[..., Any]


async def _run_side_by_side(session: Session, commands: Sequence[Pending], finish: Finish) -> None:
    await asyncio.gather(*(pipelines.run_in_order(session, [each], finish) for each in commands))


def _start_without_waiting(start_waiting: Function) -> Function:
    def broken(self: Connection) -> None:
        running = 0
        while self._waiting:
            start_waiting(self)
            running += self._running
        self._running = running

    return broken


async def _succeed(*arguments: Any) -> bool:
    return True


async def _find_no_version(*arguments: Any) -> int:
    return 0


def _trust_any_snapshot(take: Function) -> Function:
    async def broken(self: ReadAhead, *arguments: Any) -> Any:
        fetched = await take(self, *arguments)
        return fetched and fetched._replace(as_of=ANY)

    return broken


def _forget_earlier_writes(writes_of: Function) -> Function:
    def broken(branch: Any, rows: Any, timestamp: int, positions: Iterable[int]) -> Any:
        writes = writes_of(branch, rows, timestamp, positions)
        if not isinstance(writes, list):
            return writes
        return [each for each in writes if each.kind != Kind.DELETE or rows.timestamp_of(each.key)]

    return broken


RULES: Final = (
    Rule(
        "redis-steps-keep-writes",
        "Each command or script that shares a commit has the events of its own writes.",
        replace_with(SteppedWrites, "end_step", lambda self: 0),
    ),
    Rule(
        "commits-delete-their-own-puts",
        "A delete removes a key that an earlier write of the same commit has created.",
        wrap_with(transactions, "writes_of", _forget_earlier_writes),
    ),
    Rule(
        "redis-reads-ahead-in-snapshot",
        "A row that was read ahead is used only if it is of the transaction's snapshot.",
        wrap_with(ReadAhead, "take", _trust_any_snapshot),
    ),
    Rule(
        "redis-keys-in-order",
        "Commands of a pipeline that start together take effect in order, or at one instant.",
        replace_with(connection, "run_in_order", _run_side_by_side),
    ),
    Rule(
        "redis-commands-wait",
        "A command starts only after the running commands of its connection have ended.",
        wrap_with(Connection, "_start_waiting", _start_without_waiting),
    ),
    Rule(
        "redis-reads-undivided",
        "The reads of a pipeline are not sent in one call for each partition.",
        replace_with(keys, "_UndividedReads", MultiGetCall),
    ),
    Rule(
        "redis-watch-is-checked",
        "EXEC writes nothing if a watched key has changed.",
        replace_with(multi, "_is_unchanged", _succeed),
    ),
    Rule(
        "redis-watch-reads-history",
        "A watched key that was created and deleted again counts as changed.",
        replace_with(multi, "_last_timestamp", _find_no_version),
    ),
    Rule(
        "redis-wait-asks-replicas",
        "WAIT counts more than a majority only after all replicas have the writes.",
        replace_with(cluster, "_reaches_all", _succeed),
    ),
    Rule(
        "redis-logins-end",
        "A connection is closed when its login has ended.",
        replace_with(Session, "has_lost_login", False),
    ),
    Rule(
        "flooded-ports-refuse",
        "The Redis and HTTP ports refuse the late calls of a flood.",
        replace_with(CallQueue, "_note_late", return_false),
    ),
)
