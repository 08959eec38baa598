"""Finds the keys that have siblings. Nodes keep no list of them, and one replica may have only one of the values."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from math import inf
from typing import NamedTuple

from kvstore.client.arguments.options import Options
from kvstore.client.arguments.siblings import found
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.read_requests import PageRow, Row
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.scan import Range, ScanCursor
from kvstore.clocks.causality import Versions


class SearchBudget(NamedTuple):
    """How much a search reads before it stops."""

    keys: int
    size: int


class SiblingSearch(ScanCursor):
    """A scan that returns only the keys with several values, even equal ones. Only these count towards its limit."""

    def __init__(
        self,
        runtime: ClientRuntime,
        find_route: Callable[[float], Awaitable[Route]],
        what: Range,
        options: Options,
        until: Callable[[], float],
        budget: SearchBudget | None,
    ) -> None:
        searched = replace(what, limit=budget.keys + 1 if budget else 0, keys_only=False)  # one more is `resume`
        super().__init__(runtime, find_route, searched, options, until)
        self._results_left = what.limit or inf
        self._keys_left = budget.keys if budget else inf
        self._bytes_left = budget.size if budget else inf
        self.resume = b""
        """The first key that was not searched because of the limit or the budget; empty if there is none."""

    async def chunk(self) -> list[PageRow]:
        results: list[PageRow] = []
        while not results and (rows := await super().chunk()):
            for key, row in rows:
                if min(self._results_left, self._keys_left, self._bytes_left) <= 0:
                    self.resume = key
                    self.close()
                    return results

                values = _values_of(row)
                self._keys_left -= 1
                self._bytes_left -= len(key) + sum(map(len, values))
                if len(values) > 1:
                    self._results_left -= 1
                    results.append((key, row))
        return results


def _values_of(row: Row) -> list[bytes]:
    """Return the values that the record of a row has as its siblings."""
    return [each.value or b"" for each in found(row, None)] if isinstance(row, Versions) else [row.value]
