"""Rules of nodes that join, and of nodes that were removed."""

from collections.abc import Callable
from typing import Any

import msgspec

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with, wrap_with
from kvstore.node.members import discovery
from kvstore.node.members.member_tracker import MemberTracker
from kvstore.node.metadata import joining
from kvstore.node.peers.identity import Identity
from kvstore.node.peers.liveness import Liveness
from kvstore.node.step.output import StepOutput
from kvstore.partitioning.member_list import MemberList
from kvstore.server.discovery import bootstrap_request, search
from kvstore.server.storage import bootstrap_permit


def _adopt_as_new(adopt: Callable[..., None]) -> Callable[..., None]:
    def broken(self: MemberTracker, out: StepOutput, listed: MemberList) -> None:
        identity = self._identity
        if not identity.founded:
            nodes = [msgspec.structs.replace(node, joined_as=identity.incarnation) for node in listed.nodes]
            listed = msgspec.structs.replace(listed, nodes=tuple(nodes))
        adopt(self, out, listed)

    return broken


def _keep_removed_peers(follow: Callable[..., Any]) -> Callable[..., Any]:
    def broken(self: Liveness, listed: MemberList) -> Any:
        nodes = [msgspec.structs.replace(node, is_removed=False) for node in listed.nodes]
        return follow(self, msgspec.structs.replace(listed, nodes=tuple(nodes)))

    return broken


def _adopt_any_epoch(handle: Callable[..., None]) -> Callable[..., None]:
    def broken(self: MemberTracker, out: StepOutput, sender: Any, listed: MemberList) -> None:
        if listed.epoch < self._identity.members_epoch:
            self._adopt(out, listed)
        else:
            handle(self, out, sender, listed)

    return broken


def _adopt_any_timeline(handle: Callable[..., None]) -> Callable[..., None]:
    def broken(self: MemberTracker, out: StepOutput, sender: Any, listed: MemberList) -> None:
        handle(self, out, sender, msgspec.structs.replace(listed, timeline=self.timeline or listed.timeline))

    return broken


def _assume_permit(init: Callable[..., None]) -> Callable[..., None]:
    return lambda self, *args, **options: init(self, *args, **options | {"may_found": True})


def _search_with_permit(decide: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *args, **options: decide(*args, **options | {"has_permit": True})


RULES = (
    Rule(
        "founding-needs-permit",
        "A node with an empty disk founds a cluster only with an operator's permit.",
        wrap_with(Identity, "__init__", _assume_permit),
    ),
    Rule(
        "search-needs-permit",
        "A node with a list of peers becomes a founder only after an operator has given one of them a permit.",
        wrap_with(search, "decide", _search_with_permit),
    ),
    Rule(
        "founded-nodes-get-no-permit",
        "`node bootstrap` leaves no permit in a directory that has a cluster.",
        replace_with(bootstrap_permit, "read_manifest", do_nothing),
    ),
    Rule(
        "permit-needs-all-answers",
        "`node bootstrap` gives no permit while a listed node, which may have the cluster, does not answer.",
        replace_with(bootstrap_request, "obstacles_to_permit", lambda cluster, answers: []),
    ),
    Rule(
        "bootstrap-needs-all-answers",
        "A node with a list of peers bootstraps only if all of them have answered.",
        replace_with(discovery, "_silent_nodes", lambda answers: ()),
    ),
    Rule(
        "rejoin-recovers",
        "A member that joins again with an empty disk recovers before it votes.",
        wrap_with(MemberTracker, "_adopt", _adopt_as_new),
    ),
    Rule(
        "join-needs-new-name",
        "A node does not join under the name of another one.",
        replace_with(joining, "_check_known", do_nothing),
    ),
    Rule(
        "removed-is-refused",
        "Members refuse the frames of a removed node, and it ends.",
        combine(
            wrap_with(Liveness, "follow", _keep_removed_peers),
            replace_with(MemberTracker, "_end_if_removed", do_nothing),
        ),
    ),
    Rule(
        "member-list-only-advances",
        "A node does not adopt an older member list.",
        wrap_with(MemberTracker, "on_member_list", _adopt_any_epoch),
    ),
    Rule(
        "member-list-of-own-cluster",
        "A node does not adopt the member list of another cluster with the same id.",
        wrap_with(MemberTracker, "on_member_list", _adopt_any_timeline),
    ),
)
