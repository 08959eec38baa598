"""Fetches the status reports of all nodes.

One node gathers them, and has only a stub for each *silent* node, which did not answer it. The client asks those
itself. One that answers is *cut off* from its peers rather than down, and its stub gets `"cut_off": true`. If the fault
seems to be that of the gathering node, another one gathers the reports again.
"""

from asyncio import gather
from typing import Any, Final

import msgspec

from kvstore.client.rpc.connection_pool import call_admin, call_node
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import KvError
from kvstore.v1 import admin_pb2 as pb

SECOND_STATUS_S: Final = 2.0
"""Seconds for the reports of a second node, which may have stopped just now."""
PROBE_S: Final = 0.5

Reports = tuple[dict[str, Any], ...]
"""That of the gathering node comes first."""


async def fetch_reports(runtime: ClientRuntime, deadline: float, *, whole_cluster: bool) -> Reports:
    """Return the report of some node, or those of all. Raises NotConnected."""
    request = pb.StatusRequest(whole_cluster=whole_cluster)
    reports = _decode(await call_admin(runtime, request, deadline, repeatable=True))
    silent = _silent(reports)
    if not silent:
        return reports

    # The node that has answered may itself be cut off, so the silent ones are asked directly.
    until = min(deadline, runtime.clock() + PROBE_S)
    probes = await gather(*(_ask(runtime, name, pb.StatusRequest(), until) for name in silent))
    running = {report["node"] for answer in (reports, *probes) for report in answer if "groups" in report}

    candidates = [name for name in silent if name in running or _gets_heartbeats(reports, name)]
    if len(silent) > 1 and candidates:
        others = await _ask(runtime, candidates[0], request, min(deadline, runtime.clock() + SECOND_STATUS_S))
        if others and len(_silent(others)) < len(silent):
            reports = others

    for report in reports:
        if "groups" not in report and report["node"] in running and not _gets_heartbeats(reports, report["node"]):
            report["cut_off"] = True
    return reports


async def _ask(runtime: ClientRuntime, node: str, request: pb.StatusRequest, deadline: float) -> Reports:
    """Return the answer of this node, or of another if it is not reachable; nothing after an error."""
    try:
        return _decode(await call_node(runtime, node, request, deadline))
    except KvError:
        return ()


def _decode(reply: pb.StatusReply) -> Reports:
    return tuple(msgspec.json.decode(node, type=dict[str, Any]) for node in reply.nodes_json)


def _silent(reports: Reports) -> list[str]:
    return [report["node"] for report in reports if "groups" not in report]


def _gets_heartbeats(reports: Reports, sender: str) -> bool:
    return bool(reports[0].get("peers", {}).get(sender, {}).get("up"))
