"""Rules of merge functions: which siblings are merged, and which of them the context of a write covers."""

from collections.abc import Iterable
from functools import partial

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with
from kvstore.clocks.causality import Context, Dot, Versions
from kvstore.crdt.merge_functions.merge_tree import MergeTree, PartialResults
from kvstore.replication.leaderless import plain_puts, writes


def _return_last(self: MergeTree, values: Iterable[bytes]) -> bytes:
    return list(values)[-1]


def _whole_context(after: Versions, dot: Dot) -> Context:
    return after.context


_merge_rule = partial(Rule, mode="merge")

RULES = (
    _merge_rule(
        "all-siblings-are-merged",
        "A merge function receives all siblings.",
        replace_with(MergeTree, "merge", _return_last),
    ),
    _merge_rule(
        "merges-continue",
        "A merge that is too long for one turn continues at the next attempt, so that the key stays readable.",
        replace_with(PartialResults, "add", do_nothing),
    ),
    _merge_rule(
        "writers-have-not-seen-the-pile",
        "The context returned for a write covers no sibling of it, merged or not.",
        combine(
            replace_with(writes, "context_for_writer", _whole_context),
            replace_with(plain_puts, "context_for_writer", _whole_context),
        ),
    ),
)
