"""The error of a call that finds no node, with the cause and what to do about it."""

from collections.abc import Sequence
from typing import Final

from kvstore.client.routes.routing import ClusterMap
from kvstore.client.rpc.connection import ConnectionState, NodeConnection
from kvstore.client.rpc.transport import Loss, loss_of, with_address
from kvstore.core.errors import KvError, NotConnected, WrongCluster, WrongTimeline
from kvstore.system.host_names import awaits_name_server

FIRST_STEPS: Final = (
    "Check that the cluster runs and has this address (kv://HOST:PORT, given in the call or in KVSTORE_URL); "
    "`kvstore local up` starts one on this machine"
)
"""What to do if the client has never reached a node."""
WAITING_NODE: Final = (
    "A node without data waits for the other nodes, or in a new cluster for `kvstore node bootstrap`; its log has "
    "the steps"
)
"""What to do if a node accepts the client, but sends no ring."""
FULL_PORT: Final = (
    "A node that closes new connections may have too many, which its log says: close idle clients and channels, or "
    "raise limits.connections_max"
)
"""What to do if a node has closed a connection. At its limit, gRPC does that without giving a reason."""


def unreachable_error(connections: Sequence[NodeConnection], cluster_map: ClusterMap) -> KvError:
    """Return the error for "no node reachable".

    That is WrongTimeline if a member reports that the cluster was restored or recovered, else the error of a node
    that waits for a migration, or of the only node, else a refusal if all nodes refused, else NotConnected.
    """
    errors = {one: one.error for one in connections if one.error is not None}
    members = {node.client_address for node in cluster_map.nodes.values()}
    for one, error in errors.items():
        if isinstance(error, WrongTimeline) and one.address in members:  # lost nodes never answer
            return error
    for error in errors.values():
        if "is_migrating" in error.facts:  # it names the other nodes, and the steps
            return error

    was_closed = any(loss_of(error) is Loss.CLOSED for error in errors.values())
    outcome = f"nothing was sent. {FULL_PORT}" if was_closed else "nothing was sent"

    chosen = cluster_map.only_node
    if chosen and not any(one.is_refused for one in errors):
        return NotConnected(f"{chosen}, the chosen node, cannot be reached; {outcome}", node=chosen)

    local = cluster_map.local
    if local is not None:
        for error in errors.values():
            if isinstance(error, WrongCluster):
                return error
        if all(isinstance(error, NotConnected) for error in errors.values()):
            return NotConnected(f"the local cluster {local.name} does not respond: {outcome}. {local.remedy}")

    first = next((error for one, error in errors.items() if one.is_refused or error.retryable), None)
    if first is not None:
        is_only_error = len(connections) == 1 and not isinstance(first, NotConnected)
        if is_only_error or all(one.is_refused for one in errors):
            return first

    answering = [one.address for one in connections if one.state is ConnectionState.OPEN]
    if answering and not cluster_map.is_known:
        return NotConnected(f"{answering[0]} answers, but names no cluster yet; nothing was sent. {WAITING_NODE}")

    reasons = [with_address(one.address, error) for one, error in errors.items()]
    if not reasons:
        dialled = [one for one in connections if one.state is ConnectionState.CONNECTING]
        reasons = [f"{one.address}: {_wait_of(one.address)}" for one in dialled]
    listed = "; ".join(reasons) or "none is known"
    remedy = "" if cluster_map.is_known else f". {FIRST_STEPS}"
    return NotConnected(f"no node could be reached ({listed}); {outcome}{remedy}")


def _wait_of(address: str) -> str:
    return "the name server has not responded yet" if awaits_name_server(address) else "no response yet"
