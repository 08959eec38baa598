"""Rules for looking at the replicas of a key."""

from typing import Any

from chaos.mutations.patching import Break, Patch, Rule, do_nothing, replace_with
from kvstore.node.replicas.registry import Replicas
from kvstore.server.access import admin_rules


def _for_any_user(rules: dict[str, Any]) -> dict[str, Any]:
    return rules | {"ReadReplica": rules["WhoAmI"]}


RULES = (
    Rule(
        "copies-need-the-read-right",
        "Reading the copies of a key needs the right to read that key.",
        Break([Patch(admin_rules, "RULES", _for_any_user)]),
    ),
    Rule(
        "paused-repair-sends-nothing",
        "While repair is paused, neither hints nor anti-entropy reach a stale replica.",
        replace_with(Replicas, "set_repair_paused", do_nothing),
        mode="leaderless",
    ),
)
