"""Rules of snapshot reads from any replica. tests/client/snapshots detects them."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, wrap_with
from kvstore.client.snapshots import partitions
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.session_token import LOG

Function = Callable[..., Any]


def _from_the_first_entry(probe: Function) -> Function:
    async def broken(*arguments: Any) -> Any:
        return dict.fromkeys(await probe(*arguments), encode_context({LOG: 1}))

    return broken


def _without_the_present(probe: Function) -> Function:
    async def broken(view: Any, route: Any, what: Any, as_of: int) -> Any:
        return await probe(view, route, what, as_of) if as_of else {}

    return broken


RULES = (
    Rule(
        "snapshot-pages-need-the-position",
        "A follower serves a page of a snapshot only from the position on at which the leader has served it.",
        wrap_with(partitions, "_probe", _from_the_first_entry),
    ),
    Rule(
        "instant-is-from-all-leaders",
        "The instant of a table is not before any write that a leader has acknowledged.",
        wrap_with(partitions, "_probe", _without_the_present),
    ),
)
