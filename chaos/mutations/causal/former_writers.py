"""Rules by which multileader positions and log entries leave out former writers (`clocks/short_vectors.py`)."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.clocks.causality import Context
from kvstore.core.ids import Index
from kvstore.node.multileader import client_positions
from kvstore.replication.multileader.log import Log


def _compare_no_peers(find_common_writes: Callable[..., Any]) -> Callable[..., Any]:
    def find(vectors: Sequence[Context], present_actors: Collection[int]) -> Any:
        return find_common_writes(vectors[:1], present_actors)

    return find


def _ignore_unnamed_actors(self: Log, position: Context, actors: Collection[int], upto: Index) -> Index | None:
    return self.find_position(position, position.keys() & actors, upto)


_rule = partial(Rule, mode="multileader")

RULES = (
    _rule(
        "only-common-writes-are-omitted",
        "A position leaves out an actor only if all replicas have applied its writes.",
        wrap_with(client_positions, "find_common_writes", _compare_no_peers),
    ),
    _rule(
        "short-cursors-omit-no-new-writer",
        "A leader that continues a short cursor tells the omitted actors from those that began to write later.",
        replace_with(Log, "find_cursor", _ignore_unnamed_actors),
    ),
    _rule(
        "log-keeps-the-base-of-its-vectors",
        "A leader's log is cut only at an entry with a whole vector.",
        replace_with(Log, "base_of", lambda self, index: index),
    ),
)
