"""Users, roles and tokens in group 0 (`core/access`): the command that changes them, and when a node may use them."""

from typing import TYPE_CHECKING, Final

import msgspec

from kvstore.core.access.actions import AccessAction, apply_action
from kvstore.core.access.state import Access
from kvstore.core.errors import NotYetAvailable
from kvstore.core.log_entries import GROUPS_LEVEL

if TYPE_CHECKING:
    from kvstore.node.metadata.state import Metadata
    from kvstore.node.node import Node

ACCESS_NEEDS_LEVEL: Final = "users and roles need format level 2: `kvstore cluster level` shows what it waits for"


class ChangeAccess(msgspec.Struct, frozen=True, tag="access"):
    """Change users, roles or tokens."""

    action: AccessAction


def plan_access(state: "Metadata", action: AccessAction) -> ChangeAccess:
    """Check an action, so that an invalid one is not logged. Raises NotYetAvailable or InvalidRequest."""
    if state.level < GROUPS_LEVEL:
        raise NotYetAvailable(ACCESS_NEEDS_LEVEL)
    apply_action(state.access, action)
    return ChangeAccess(action)


def with_access(state: "Metadata", change: ChangeAccess) -> "Metadata":
    access = apply_action(state.access, change.action)
    return state if access is state.access else msgspec.structs.replace(state, epoch=state.epoch + 1, access=access)


def known_access(node: "Node", *, has_caught_up: bool = False) -> Access | None:
    """Return the users and roles; None while the node has no metadata, and so must admit no client.

    A node that joins, or has lost its disk, applies old entries first. They may be from before the cluster was locked.
    So its recovery must be complete, unless it `has_caught_up` with its peers.
    """
    metadata = node.replicas.metadata
    if not metadata.epoch or node.ring is None or node.me not in node.ring.nodes:
        return None
    return metadata.access if has_caught_up or not node.replicas.metadata_group.group_metadata.is_recovering else None
