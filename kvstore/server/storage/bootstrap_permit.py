"""The permit to bootstrap a cluster: an empty file in the data directory of one of its first nodes.

An empty disk does not show whether its cluster is new, or has lost that disk. So only an operator's command writes the
permit, and the node deletes it once it belongs to a cluster. A setting or a fixed command line would outlast the disk.
The file does not: it is missing on a new disk, and below a volume that is not mounted.
"""

from pathlib import Path

from kvstore.core.errors import ConfigError
from kvstore.node.config import NodeConfig
from kvstore.server import PERMIT_FILE
from kvstore.server.storage.data_directory import read_manifest, translate_errors


def has_permit(config: NodeConfig) -> bool:
    """Return whether this node may bootstrap a cluster."""
    return config.cluster.bootstrap and not config.cluster.join and Path(config.node.data, PERMIT_FILE).exists()


def write_permit(data: Path) -> None:
    """Create the file, and the directory if it is missing. Raises ConfigError or StorageFull."""
    with translate_errors(data):
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        (data / PERMIT_FILE).touch(0o600)


def check_may_bootstrap(config: NodeConfig) -> None:
    """Refuse a request to bootstrap for a node whose settings forbid it. Raises ConfigError."""
    if config.cluster.join:
        raise ConfigError("a node with cluster.join never bootstraps a cluster; nothing was changed")
    if not config.cluster.bootstrap:
        raise ConfigError("cluster.bootstrap = false forbids this node to bootstrap a cluster; nothing was changed")


def permit_unless_founded(config: NodeConfig) -> bool:
    """Carry out `node bootstrap` for a node with `cluster.nodes`. Return False if its directory has a cluster.

    Raises KvError.
    """
    check_may_bootstrap(config)
    data = Path(config.node.data)
    with translate_errors(data):
        manifest = read_manifest(data)
    if manifest is not None and manifest.has_had_rows:
        return False
    write_permit(data)
    return True
