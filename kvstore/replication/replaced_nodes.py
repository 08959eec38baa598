"""The refusal of quorums that promise to overlap with one of a node that was replaced while it was away.

Such a node may only be cut off (`node/metadata/rebuild.py`). It then still serves the calls for which it needs no
present replica. A write to all replicas promises that its reads find the write, and a read of all replicas promises to
find its writes. So these calls fail, as they did before the rebuild, until it has delivered its writes or is removed.
"""

from collections.abc import Collection

from kvstore.core.errors import QuorumUnreachable
from kvstore.core.ids import NodeId
from kvstore.core.text_format import format_names


def check_quorum_without(replaced: Collection[NodeId], needed: int, allowed: int) -> None:
    """Raise QuorumUnreachable if a call needs more replicas than are `allowed` beside these nodes."""
    if needed <= allowed:
        return
    nodes = sorted(replaced)
    raise QuorumUnreachable(
        f"a quorum of {needed} also needs {format_names(nodes)}, whose replica was rebuilt while it was away, and may "
        f"still serve clients; nothing was done: start it and wait for its delivery, or stop it for good and run "
        f"`kvstore cluster leave {nodes[0]} --force`",
        needed=needed,
        got=allowed,
        replaced=" ".join(nodes),
    )
