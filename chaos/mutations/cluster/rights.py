"""Rules of rights and fairness. tests/server/access detects them."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from chaos.mutations.patching import Break, Patch, Rule, combine, do_nothing, replace_with, return_true, wrap_with
from kvstore.node.feeds import change_search
from kvstore.node.upkeep.group_shares import ShareSizes
from kvstore.server.access import data_rules, guard, sync_rules, timestamps, views
from kvstore.server.access.caller import Caller
from kvstore.server.access.data_rules import DataRules
from kvstore.server.access.fairness import Share
from kvstore.server.access.gate import Gate
from kvstore.server.access.guard import Guard
from kvstore.server.admin import api as admin

Function = Callable[..., Any]


def _with_rule(table: str, replaced: Function, rule: Function) -> Break:
    """Replace one function in a table of `data_rules`."""

    def patched(rules: dict[type, Function]) -> dict[type, Function]:
        return {kind: rule if each is replaced else each for kind, each in rules.items()}

    return Break([Patch(data_rules, table, patched)])


def _first_branch_only(self: DataRules, keyspace: str, commit: Any) -> None:
    self.commit(keyspace, replace(commit, branches=commit.branches[:1]))


def _without_lock(self: DataRules, keyspace: str, request: Any) -> None:
    self.read(keyspace, replace(request, lock=b""))


def _as_one_key(self: DataRules, keyspace: str, request: Any) -> None:
    self.feed(keyspace, replace(request, prefix=request.prefix + b":"))


def _start_only(require_range: Function) -> Function:
    return lambda self, right, keyspace, start, end: self.require(right, keyspace, start)


RULES = (
    Rule(
        "every-branch-needs-rights",
        "Each branch of a transaction is checked against the keyspace of its own partition.",
        _with_rule("BATCH_RULES", DataRules.commit, _first_branch_only),
    ),
    Rule(
        "conditions-need-read",
        "A write whose result depends on the stored value needs the right to read.",
        replace_with(data_rules, "_reads", lambda command: False),
    ),
    Rule(
        "locks-need-write",
        "A read that locks its keys needs the right to write them.",
        _with_rule("REQUEST_RULES", DataRules.read, _without_lock),
    ),
    Rule(
        "ranges-are-allowed-whole",
        "A range is allowed only if all its keys are.",
        wrap_with(Caller, "require_range", _start_only),
    ),
    Rule(
        "watches-are-allowed-whole",
        "A watch of a prefix that is shorter than the granted one is refused.",
        _with_rule("REQUEST_RULES", DataRules.feed, _as_one_key),
    ),
    Rule(
        "positions-hide-keys",
        "The position of a watch of expirations has no key outside the watch.",
        replace_with(change_search, "without_foreign_key", lambda position, key_filter: position),
    ),
    Rule(
        "operation-ids-have-a-user",
        "The same operation id of two users names two operations.",
        replace_with(guard, "with_ids_of", lambda user, request: request),
    ),
    Rule(
        "waiting-reads-are-revoked",
        "A waiting read fails when its right is taken away.",
        replace_with(Guard, "check_waiting", do_nothing),
    ),
    Rule(
        "expired-tokens-end-streams",
        "The streams of a token end when it expires.",
        replace_with(Gate, "_expiring_callers", lambda self: []),
    ),
    Rule(
        "offline-change-sets-need-rights",
        "The commits of an offline leader are checked against its user's rights.",
        replace_with(sync_rules, "_check_change_set", do_nothing),
    ),
    Rule(
        "offline-actors-need-proofs",
        "An offline leader whose user has only a prefix writes only as an actor whose proof it has.",
        replace_with(sync_rules, "_check_actor", do_nothing),
    ),
    Rule(
        "offline-ids-have-a-user",
        "The writes of an offline leader with a prefix cannot have the operation ids of another user.",
        replace_with(sync_rules, "change_set_with_ids_of", lambda user, data: data),
    ),
    Rule(
        "users-do-not-advance-clocks",
        "The timestamp of a user's request is accepted only once the clock of a node has reached it.",
        replace_with(timestamps, "ms_ahead", lambda node, wall, timestamp: 0),
    ),
    Rule(
        "rings-hide-keyspaces",
        "A ring has only the keyspaces in which its user has a right.",
        combine(replace_with(views, "restrict_ring", do_nothing), replace_with(admin, "visible_keyspaces", do_nothing)),
    ),
    Rule(
        "readers-fill-only-their-share",
        "A reader that fills the state of consumer groups stops no group that it may not use.",
        replace_with(ShareSizes, "_share_of", lambda self, key: None),
    ),
    Rule(
        "connections-take-turns",
        "A connection adds only its share of work to a step.",
        replace_with(Share, "take_turn", return_true),
    ),
)
