"""Rules by which watches skip what others have examined (`node/feeds/examined_keys.py`)."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, replace_with, return_false, wrap_with
from kvstore.node.feeds import examined_keys
from kvstore.node.feeds.examined_keys import ExaminedKeys
from kvstore.node.feeds.feed import LogOffset

Function = Callable[..., Any]


def _from_the_beginning(add: Function) -> Function:
    return lambda self, now, span: add(self, now, span._replace(start=LogOffset(0, 0)))


RULES = (
    Rule(
        "span-with-a-match-is-read",
        "A watch skips a part of the log only if none of its keys was written there.",
        replace_with(examined_keys.Span, "has_match", return_false),
    ),
    Rule(
        "span-is-entered-from-within",
        "A watch skips a part of the log only when it has read up to its start.",
        wrap_with(ExaminedKeys, "add", _from_the_beginning),
    ),
)
