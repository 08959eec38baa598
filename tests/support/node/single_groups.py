"""Makes the Raft groups of format level 1, as a cluster has them between the rise of its level and their hand-over."""

from contextlib import contextmanager
from unittest.mock import patch

from kvstore.node.metadata import request_planning
from kvstore.node.metadata.commands.keyspaces import CreateKeyspace
from kvstore.node.metadata.hand_over import HandOverCoordinator
from kvstore.node.metadata.keyspace_planning import plan_own_replicas


def _plan_single_groups(state, settings, leader_zone="", *, if_absent):
    return CreateKeyspace(settings, plan_own_replicas(state, settings, leader_zone), if_absent)


@contextmanager
def in_single_groups():
    """In this block each new partition in leader mode gets a group of its own, and no hand-over begins."""
    with (
        patch.object(request_planning, "plan_in_groups", _plan_single_groups),
        patch.object(HandOverCoordinator, "on_heartbeat", lambda *_: False),
    ):
        yield
