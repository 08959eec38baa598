"""Runs a node in this process, for `kvstore node run`."""

import os
from dataclasses import replace
from typing import TYPE_CHECKING

from kvstore.gateway import run_node

if TYPE_CHECKING:
    from kvstore.node.config import NodeConfig

GRPC_EXPERIMENTS = {"1.85": "-event_engine_client,-event_engine_listener", "1.86": "-event_engine_client"}
"""Experiments to switch off, by release of gRPC. gRPC logs an error for an experiment that it does not know.

The event loop that these experiments replace takes a tenth less CPU for batches of 64 or 512 puts and the same for all
else (grpcio 1.85, 3 nodes on 2 cores).
"""


def run_nodes(file: str, join: str | None = None, count: int | None = None) -> int:
    """Run the node of a file, or `count` of them, and return the exit code. Raises KvError only before the start."""
    from importlib.metadata import version

    if poller := GRPC_EXPERIMENTS.get(version("grpcio").rpartition(".")[0]):
        # gRPC reads the variable when it is imported, which happens below for the first time
        os.environ.setdefault("GRPC_EXPERIMENTS", poller)
    config = read_node_config(file)
    if join is not None:
        config = replace(config, cluster=replace(config.cluster, join=tuple(join.rpartition("://")[2].split(","))))
    if count is None:
        return run_node(config)
    from kvstore.server.process.shared_machine import configs_on_machine, run_all

    return run_all(configs_on_machine(config, count), run_node)


def read_node_config(file: str) -> "NodeConfig":
    """Read a configuration and apply the environment. Raises ConfigError."""
    from kvstore.server.config_file import read_config

    config = read_config(file)
    return replace(config, insecure=True) if os.environ.get("KVSTORE_NODE_INSECURE") == "true" else config
