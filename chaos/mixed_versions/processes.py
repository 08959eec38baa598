"""Clusters of real nodes in two versions."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from chaos.mixed_versions.revisions import checkout, node_command
from kvstore.local.cluster import NODE_COMMAND, Node, NodeLocation, ProcessCluster
from kvstore.local.topology import Topology

HOLDING_COMMAND = ("/usr/bin/env", "KVSTORE_NODE_CLUSTER_HOLD_LEVEL=true", *NODE_COMMAND)


@contextmanager
def mixed_cluster(
    revision: str, topology: Topology, homes: Mapping[str, NodeLocation] | None = None
) -> Iterator["MixedCluster"]:
    """Yield a cluster that was created by that revision. Raise ConfigError if git does not have it."""
    with checkout(revision) as tree, MixedCluster.create_with(tree, topology, homes) as cluster:
        yield cluster


class MixedCluster(ProcessCluster):
    """A cluster created by another version. A node that is restarted changes its version."""

    @classmethod
    def create_with(cls, tree: Path, topology: Topology, homes: Mapping[str, NodeLocation] | None = None) -> Self:
        """Create the cluster with the version in `tree`, and upgrade half of its nodes."""
        cluster = cls.create(topology, command=node_command(tree), homes=homes)
        try:
            for node in cluster.nodes[::2]:
                cluster.restart(node)
        except BaseException:
            cluster.down()
            raise
        return cluster

    def start(self, n: Node, *, wait: bool = True, command: Sequence[str] | None = None) -> None:
        """Start a node in the other version, unless a command is given."""
        other = () if self.is_upgraded(n) else HOLDING_COMMAND
        super().start(n, wait=wait, command=other if command is None else command)

    def is_upgraded(self, n: Node) -> bool:
        """Return whether the node runs, or last ran, the current version."""
        return bool(self.node(n).command)
