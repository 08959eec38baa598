"""Explains what is wrong with a cluster, and what to do about it, for the web console (pure)."""

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from kvstore.client.status.cluster_view import NO_ANSWER, ClusterView
from kvstore.core.recovery_advice import LocalNodes, for_down_nodes, for_lost_nodes
from kvstore.core.text_format import format_count, format_names

NAMES_MAX: Final = 6
FINDINGS_MAX: Final = 20
ADVICE: Final = {
    "the split of": ("The same kvstore keyspace alter begins it again.", ""),
    "the scheduled backup": ("The nodes keep trying. Check that they can write the target.", "kvstore backup schedule"),
    "disk is full": ("Free disk space, raise storage.map_bytes_max, or delete keys.", "kvstore bigkeys"),
    "disk is nearly full": ("Free disk space, raise storage.map_bytes_max, or add a node.", "kvstore bigkeys"),
    "no leader": ("An election takes seconds. If this stays, check the network between the nodes.", ""),
    "are recovering": ("The node copies them from the other nodes. Keep those running.", ""),
    "had the only replica": ("Bring that disk back, or give its keys up.", "kvstore cluster recover --dry-run"),
    "is overloaded": ("Slow the busiest clients down, or add nodes.", "kvstore top"),
    "has expired on": ("The node gets no new connections. Renew it before any node restarts.", ""),
    "clock is": ("Synchronize the clock of this machine.", ""),
    "merge function": ("Give all nodes the same merge.functions, and restart this one.", "kvstore merge list"),
    "waiting for the founding": ("Start all nodes of cluster.nodes once.", ""),
    "different versions": ("Finish the upgrade. A fix holds only once all nodes have it.", ""),
    "of its quota": ("Delete keys, or raise the quota with kvstore keyspace alter.", ""),
    NO_ANSWER: ("The other nodes consider it up, but its report is late. Check its load.", "kvstore top"),
}
"""By a part of the text of a problem or warning: the advice, and a command."""


class Health(StrEnum):
    """The verdict on a cluster."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"
    """All keyspaces are served, but a node is down or has a problem."""
    UNAVAILABLE = "unavailable"
    """This node cannot serve some keyspaces."""


class OutageNote(msgspec.Struct, frozen=True):
    """How long a node has been down, if that is known, and what will happen to it."""

    node: str
    down_ms: int | None
    outlook: str


class Finding(msgspec.Struct, frozen=True):
    """One problem. `health` is what it makes of the cluster: a warning leaves it healthy."""

    health: Health
    text: str
    advice: str = ""
    command: str = ""
    last_resort: str = ""
    """A command for machines that are lost for good. The page offers it last, and without a button to copy it."""
    outages: tuple[OutageNote, ...] = ()
    is_advice: bool = False
    """Whether nothing is wrong, but something could be better."""


def health_of(findings: Sequence[Finding]) -> Health:
    """Return the worst verdict of the findings."""
    return max((each.health for each in findings), key=list(Health).index, default=Health.HEALTHY)


def findings_of(view: ClusterView, unserved: Sequence[str], local: LocalNodes | None = None) -> list[Finding]:
    """Return the findings, the worst first. `unserved` are the keyspaces that the serving node cannot serve."""
    members = [node for node in view.nodes if node.membership != "dead"]
    silent = [node.id for node in members if node.state == "DOWN" and not node.is_cut_off]
    slow = [name for name in silent if (name, NO_ANSWER) in view.problems]
    down = [name for name in silent if name not in slow]
    found = [*_unavailable(view, unserved), *_down(view, down, local)]
    found += [_advised(Health.DEGRADED, f"{name} {NO_ANSWER}") for name in slow]
    # Problems that only follow from a node that is down get no finding of their own.
    explained = {f"{name} is down" for name in down}
    for node in view.nodes:
        for problem in () if node.state == "DOWN" else node.problems:
            if problem not in explained and not (down and "no leader" in problem):
                found.append(_advised(Health.DEGRADED, f"{node.id}: {problem}"))
    found += [_advised(Health.HEALTHY, warning) for warning in view.warnings]
    found += [Finding(Health.HEALTHY, each.text, each.remedy, each.command, is_advice=True) for each in view.advice]
    return found[:FINDINGS_MAX]


def _advised(health: Health, text: str) -> Finding:
    advice, command = next((remedy for part, remedy in ADVICE.items() if part in text), ("", ""))
    return Finding(health, text, advice, command)


def _unavailable(view: ClusterView, unserved: Sequence[str]) -> Iterator[Finding]:
    leaderless = [f"{each.keyspace} p{each.number:02d}" for each in view.data if each.needs_leader]
    if unserved:
        text = f"{format_count(len(unserved), 'keyspace')} not available: {format_names(unserved, NAMES_MAX)}"
        advice = "Too few replicas are reachable for reads and writes. Bring the missing nodes back."
        if leaderless:
            advice += f" Without a leader: {format_names(leaderless, NAMES_MAX)}."
        yield Finding(Health.UNAVAILABLE, text, advice, "kvstore status --detail")
    elif leaderless:
        yield _advised(Health.UNAVAILABLE, f"Partitions with no leader: {format_names(leaderless, NAMES_MAX)}")


def _down(view: ClusterView, down: Sequence[str], local: LocalNodes | None) -> Iterator[Finding]:
    if not down:
        return

    is_cut_off = local is not None and all(name in local.cut_off for name in down)
    state = "cut off from this node" if is_cut_off else "down"
    text = f"{format_names(down, NAMES_MAX)} {'is' if len(down) == 1 else 'are'} {state}"

    advice, command = for_down_nodes(down, local)
    gone = [name for name in down if local is None or name not in local.cut_off]
    replacements = [each.command for each in view.outages if each.node in gone]
    last_resort = for_lost_nodes(gone, view.members, replacements) if gone else ""
    if 2 * len(down) >= view.members:
        advice = f"This node reaches no majority. {advice}"
    elif view.under_replicated:
        text += f": {format_count(view.under_replicated, 'partition')} short of a replica"

    notes = tuple(OutageNote(each.node, each.down_ms, each.outlook) for each in view.outages[:NAMES_MAX])
    yield Finding(Health.DEGRADED, text, advice, command, last_resort, notes)
