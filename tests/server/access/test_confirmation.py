"""A change that takes access away fails while a node may still give that access."""

import pytest

from kvstore.access.actions import AddRole, AddToken, AddUser
from kvstore.access.state import Token
from kvstore.errors import ChangeIncomplete
from kvstore.v1.access_pb2 import ChangeAccessRequest, RoleChange, RoleGrant, UserChange
from tests.support.server.gated_simulation import GatedCluster
from tests.support.server.locked_cluster import may

READ = RoleGrant(right="read", keyspace="default")
REVOCATIONS = (
    {"alter_role": RoleChange(name="app", revoke=[READ])},
    {"alter_user": UserChange(name="app", remove_password=True)},
    {"alter_user": UserChange(name="app", remove_roles=["app"])},
    {"delete_token": "0123456789ab"},
    {"delete_role": "app"},
    {"delete_user": "app"},
    {"enabled": True},
)


def cut_off_a_follower(cluster):
    """Return its name, and a function that makes a change at another node."""
    away, near = cluster.metadata_followers()
    cluster.partition([away])
    return away, lambda **action: cluster.run(cluster[near].call("root", ChangeAccessRequest(**action)))


@pytest.mark.detects("revocations-are-confirmed")
def test_a_revocation_fails_until_every_node_has_it():
    with GatedCluster(partitions=1) as cluster:
        cluster.lock(*may("r", "default"))
        cluster.change(AddToken("0123456789ab", Token("app", b"digest")))
        away, change = cut_off_a_follower(cluster)
        for action in REVOCATIONS:
            with pytest.raises(ChangeIncomplete, match=f"is stored, but not confirmed by {away}"):
                change(**action)
        admitting = [name for name in cluster.nodes if cluster.run(cluster[name].admits_read("app", b"key"))]
        assert admitting == [away]

        cluster.heal()
        cluster.sleep(3)
        assert not change(enabled=True).unconfirmed
        assert not cluster.run(cluster[away].admits_read("app", b"key"))


def test_a_change_that_takes_nothing_away_only_names_the_nodes_that_lack_it():
    with GatedCluster(partitions=1) as cluster:
        cluster.lock()
        cluster.change(AddRole("other"), AddUser("other"))
        away, change = cut_off_a_follower(cluster)
        assert change(alter_role=RoleChange(name="app", grant=[READ])).unconfirmed == [away]
        assert change(alter_user=UserChange(name="app", add_roles=["other"])).unconfirmed == [away]
        assert change(enabled=False).unconfirmed == [away]
        assert change(delete_user="other").unconfirmed == [away]
