"""Rules of the automatic replacement of lost nodes."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false, wrap_with
from kvstore.node.causal import causal_writes
from kvstore.node.members.outages import OutageTimer
from kvstore.node.metadata import replacement
from kvstore.node.requests.cluster_requests import Outage


def _due_at_once(on_heartbeat: Callable[..., Outage | None]) -> Callable[..., Outage | None]:
    def broken(*args: Any) -> Outage | None:
        outage = on_heartbeat(*args)
        return None if outage is None else replace(outage, due_in_s=0)

    return broken


def _any_peer_down(self: OutageTimer) -> str | None:
    return max((name for name in self._liveness.peers if not self._liveness.is_up(name)), default=None)


RULES = (
    Rule(
        "replacement-waits",
        "A node is replaced only when each witness has seen it down for the whole time.",
        wrap_with(OutageTimer, "on_heartbeat", _due_at_once),
    ),
    Rule(
        "outages-count-alone",
        "An outage is timed only while all other nodes are up.",
        replace_with(OutageTimer, "_only_peer_down", _any_peer_down),
    ),
    Rule(
        "replacement-needs-all-witnesses",
        "A node is not replaced while another one reaches it.",
        replace_with(replacement, "_missing_witnesses", do_nothing),
    ),
    Rule(
        "replacement-needs-recent-reports",
        "An old report of an outage does not count.",
        replace_with(replacement, "REPORT_AGE_MS_MAX", 1 << 60),
    ),
    Rule(
        "replacement-spares-last-copies",
        "A node is not replaced if another one has lost its disk meanwhile.",
        replace_with(OutageTimer, "_has_recovered_without", return_false),
    ),
    Rule(
        "replacement-minds-former-quorums",
        "A write quorum that was raised during an outage does not allow the replacement.",
        replace_with(replacement, "_may_have_had_quorum_of_one", return_false),
    ),
    Rule(
        "replacement-keeps-majorities",
        "A node is not replaced if a Raft group needs it for its majority.",
        replace_with(replacement, "losses", do_nothing),
    ),
    Rule(
        "replacement-yields-to-operators",
        "A node is not replaced while it is drained, or an operator changes the cluster.",
        replace_with(replacement, "_work_of_operator", do_nothing),
    ),
    Rule(
        "replacement-keeps-zones",
        "A replacement does not put more replicas of a partition into one zone.",
        replace_with(replacement, "_shared_domains", do_nothing),
    ),
    Rule(
        "replacement-spares-single-copies",
        "A node is not replaced if it acknowledges writes alone.",
        replace_with(replacement, "_single_copies", do_nothing),
    ),
    Rule(
        "replaceable-nodes-write-twice",
        "A node that may be replaced does not acknowledge a write alone at a client's request.",
        replace_with(causal_writes, "_with_second_copy", lambda request, settings: request),
    ),
)
