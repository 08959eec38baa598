"""Rules of the Redis port. The simulator has no gateways, so tests detect them."""

from collections.abc import Callable
from typing import Any, Final

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.gateway.redis.commands import cluster, multi
from kvstore.gateway.redis.connection import Connection
from kvstore.gateway.redis.session import Session

Function = Callable[..., Any]


def _ignore_earlier_keys(start_in_order: Function) -> Function:
    def broken(self: Connection, pending: Any) -> None:
        self._last_by_key.clear()
        start_in_order(self, pending)

    return broken


def _start_without_waiting(start_in_order: Function) -> Function:
    def broken(self: Connection, pending: Any) -> None:
        start_in_order(self, pending)
        if self._waiting is not None:
            self._waiting.start(self.session)
            self._waiting = None

    return broken


async def _succeed(*arguments: Any) -> bool:
    return True


async def _find_no_version(*arguments: Any) -> int:
    return 0


RULES: Final = (
    Rule(
        "redis-keys-in-order",
        "Commands of a pipeline that name the same key run one after the other.",
        wrap_with(Connection, "_start_in_order", _ignore_earlier_keys),
    ),
    Rule(
        "redis-keyless-commands-wait",
        "A command without keys waits for the earlier commands of its pipeline.",
        wrap_with(Connection, "_start_in_order", _start_without_waiting),
    ),
    Rule(
        "redis-watch-is-checked",
        "EXEC writes nothing if a watched key has changed.",
        replace_with(multi, "_is_unchanged", _succeed),
    ),
    Rule(
        "redis-watch-reads-history",
        "A watched key that was created and deleted again counts as changed.",
        replace_with(multi, "_last_stamp", _find_no_version),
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
)
