"""Fetches the status reports of all nodes.

One node gathers them, and has only a stub for each node that did not answer it. That may be the fault of one link, so
the client asks those nodes itself, and then a node that gets their heartbeats. If a node's heartbeats reach no peer,
its view usually says nothing about the cluster. Its report is then replaced by a stub with `"cut_off": true`.
"""

from asyncio import gather
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from kvstore.client.rpc.admin_calls import call_admin, call_node
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import KvError
from kvstore.v1 import admin_pb2 as pb
lazy from kvstore.client.status.cluster_view import METADATA_GROUP, gets_heartbeats

PROBE_S: Final = 2.0
"""Seconds for the answer of a further node. It may be far away, and connecting takes about five round trips."""

Reports = tuple[dict[str, Any], ...]
"""The first one is no stub."""


async def fetch_reports(runtime: ClientRuntime, deadline: float, *, whole_cluster: bool) -> Reports:
    """Return the report of some node, or those of all. Raises NotConnected."""
    request = pb.StatusRequest(whole_cluster=whole_cluster)
    reports = _decode(await call_admin(runtime, request, deadline, repeatable=True))
    silent = [report["node"] for report in reports if "groups" not in report]
    if not silent:
        return reports

    probes = await gather(*(_ask(runtime, name, pb.StatusRequest(), deadline) for name in silent))
    answered = _by_node([*probes, reports])

    # This client may lack the same link as the gathering node.
    missing = [name for name in silent if name not in answered and not gets_heartbeats(reports[0], name)]
    witnesses = [node for node, report in answered.items() if any(gets_heartbeats(report, name) for name in missing)]
    if witnesses:
        answered = _by_node([await _ask(runtime, witnesses[0], request, deadline)]) | answered

    # If all links are down, the view of the gathering node is as good as any.
    trusted = _in_contact(answered) or {reports[0]["node"]}
    found = {name: report if name in trusted else _cut_off_stub(name) for name, report in answered.items()}
    completed = [found.get(report["node"], report) for report in reports]
    return tuple(sorted(completed, key=lambda report: "groups" not in report))


def _in_contact(answered: dict[str, dict[str, Any]]) -> set[str]:
    """Return the nodes that are not cut off from the cluster."""
    links = [(peer, node) for node, report in answered.items() for peer in answered if gets_heartbeats(report, peer)]
    senders = {sender for sender, _ in links}
    receivers = {receiver for _, receiver in links}

    # If only one node gets heartbeats, the ports of the others may be closed. So their silence is not its fault.
    only_receiver = receivers if len(receivers) == 1 else set()

    # A leader steps down without a majority. It may be that majority alone, while other nodes join.
    leaders = {node for node, report in answered.items() if _leads_metadata(report)}
    return senders | only_receiver | leaders


def _leads_metadata(report: dict[str, Any]) -> bool:
    return any(entry["group"] == METADATA_GROUP and entry["role"] == "leader" for entry in report["groups"])


async def _ask(runtime: ClientRuntime, node: str, request: pb.StatusRequest, deadline: float) -> Reports:
    """Return the answer of this node, or of another if it is not reachable; nothing after an error."""
    try:
        return _decode(await call_node(runtime, node, request, min(deadline, runtime.clock() + PROBE_S)))
    except KvError:
        return ()


def _decode(reply: pb.StatusReply) -> Reports:
    return tuple(msgspec.json.decode(node, type=dict[str, Any]) for node in reply.nodes_json)


def _by_node(answers: Iterable[Reports]) -> dict[str, dict[str, Any]]:
    """Return the last report of each node, without stubs."""
    return {report["node"]: report for answer in answers for report in answer if "groups" in report}


def _cut_off_stub(node: str) -> dict[str, Any]:
    return {"node": node, "healthy": False, "ready": False, "problems": ["it reaches no peer"], "cut_off": True}
