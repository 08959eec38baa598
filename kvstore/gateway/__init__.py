"""Gateways: the ways into a node for programs without a kvstore client (tier 5).

A gateway translates its protocol into calls of an ordinary client that runs inside the node. So it gets batches,
retries, transactions and watches from the client, and the node checks its rights as those of any other session.

    gateways.py       opens and closes the gateways of a node
    clients.py        the clients inside the node, one for each user
    commit_delay.py   lets the writes of many busy connections share one log entry
    group_monitor.py  keeps the metric of consumer groups current
    queue_monitor.py  keeps the metrics of job queues current
    takers.py         the calls of HTTP and gRPC that wait for a job
    redis/            the Redis protocol
    http/             the HTTP API
    grpc_services/    the gRPC calls for programs in other languages
    console/          the web console
    backups/          scheduled backups, which also use a client inside the node
"""

import gc
import signal
from typing import TYPE_CHECKING

from kvstore.server import NODE_SIGNALS
from kvstore.server.process.imports import resolve_lazy_imports

if TYPE_CHECKING:
    from kvstore.node.config import NodeConfig


def run_node(config: "NodeConfig") -> int:
    """Run a node with its gateways; see `kvstore.server.main.run`. Imports gRPC, so call it after any fork."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, NODE_SIGNALS)  # the node unblocks them when it can handle them
    gc.disable()  # imports create many objects and little garbage
    try:
        # These must be loaded here, before their own lazy imports are resolved.
        from kvstore.gateway.gateways import Gateways  # noqa: PLC0415
        from kvstore.server.main import run  # noqa: PLC0415

        resolve_lazy_imports()
        gc.freeze()  # or the first collection would visit them all
        gc.enable()
        return run(config, Gateways)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
