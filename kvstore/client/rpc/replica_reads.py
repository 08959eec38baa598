"""Asks each replica of a key for its own copy, and the fallback nodes for their hints.

Each node is called directly if possible, so the result shows both sides of a network partition.
"""

from asyncio import gather

from kvstore.client.rpc.admin_calls import call_node
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import (
    ClientClosed,
    DeadlineExceeded,
    KvError,
    NoLeader,
    NotConnected,
    OutcomeUnknown,
    PermissionDenied,
    Unauthenticated,
)
from kvstore.partitioning.nodes import fallback_nodes_of
from kvstore.partitioning.ring import KeyLocation
from kvstore.v1.admin_pb2 import ReadReplicaReply, ReadReplicaRequest


async def read_replicas(
    runtime: ClientRuntime, location: KeyLocation, deadline: float, *, with_hints: bool
) -> dict[str, ReadReplicaReply | str]:
    """Return the reply of each node, or why there is none. Raises a refusal of the user, or an error of all nodes."""
    nodes = [node.id for node in location.replicas]
    if with_hints:
        members = [node.id for node in runtime.cluster_map.nodes.values() if node.is_member]
        nodes += fallback_nodes_of(members, nodes)

    async def ask(node: str) -> ReadReplicaReply | KvError:
        request = ReadReplicaRequest(keyspace=location.keyspace, key=location.key, node=node)
        try:
            reply: ReadReplicaReply = await call_node(runtime, node, request, deadline, is_patient=False)
        except KvError as error:
            return error
        return reply

    answers = await gather(*map(ask, nodes))
    errors = [answer for answer in answers if isinstance(answer, KvError)]
    for error in errors:
        if len(errors) == len(answers) or isinstance(error, PermissionDenied | Unauthenticated | ClientClosed):
            raise error
    return {
        node: _problem_of(answer) if isinstance(answer, KvError) else answer
        for node, answer in zip(nodes, answers, strict=True)
    }


def _problem_of(error: KvError) -> str:
    is_silent = isinstance(error, NoLeader | NotConnected | DeadlineExceeded | OutcomeUnknown)
    return "it is down, cut off or too slow" if is_silent else str(error)
