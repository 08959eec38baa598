"""Rules of CRDTs: joining of siblings, dots of updates, and the context of removals."""

from collections.abc import Callable
from functools import partial
from typing import Any

from chaos.mutations.patching import Rule, do_nothing, replace_with, wrap_with
from kvstore.client.rpc.write_requests import UnretriableWrites
from kvstore.clocks.causality import Versions
from kvstore.crdt.state import EMPTY_STATE, Refusal, State, decode
from kvstore.replication.leaderless import crdt_updates, writes
from kvstore.replication.leaderless.crdt_updates import ReplacementValue
from kvstore.replication.leaderless.record_store import merge_versions
from kvstore.replication.leaderless.state import ReplicaState


def _first_sibling(known: Versions) -> State:
    values = [each.value for each in known.siblings if each.value is not None]
    return decode(values[0]) if values else EMPTY_STATE


def _merge_as_plain_values(
    self: ReplicaState, key: bytes, known: Versions, received: Versions, new_writes: Any
) -> Versions:
    return merge_versions(self.table, known, received, new_writes)


def _reuse_dot(value_instead: Callable[..., ReplacementValue | Refusal]) -> Callable[..., ReplacementValue | Refusal]:
    def broken(known: Any, command: Any, context: Any, origin: Any, *others: Any) -> ReplacementValue | Refusal:
        return value_instead(known, command, context, origin._replace(dot=(origin.dot[0], 1)), *others)

    return broken


_crdt_rule = partial(Rule, mode="crdt")

RULES = (
    _crdt_rule(
        "siblings-are-joined",
        "An update joins all siblings.",
        replace_with(crdt_updates, "merge_states", _first_sibling),
    ),
    _crdt_rule(
        "updates-take-dots", "Every update has a dot of its own.", wrap_with(writes, "replacement_for", _reuse_dot)
    ),
    _crdt_rule(
        "tries-do-not-give-way",
        "Two tries of an update do not replace each other, since each value also contains other updates.",
        replace_with(ReplicaState, "merge_versions", _merge_as_plain_values),
    ),
    _crdt_rule(
        "removals-have-heard",
        "A removal is rejected while its coordinator lacks updates that the client has seen.",
        replace_with(writes, "check_contexts", do_nothing),
    ),
    _crdt_rule(
        "counts-are-not-repeated",
        "An add to a counter that may have happened is not repeated.",
        replace_with(UnretriableWrites, "is_unretriable", False),
    ),
)
