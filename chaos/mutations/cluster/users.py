"""Rules for users and logins. `chaos sim` has no logins, so only tests detect them."""

from chaos.mutations.patching import Rule, replace_with, return_true
from kvstore.access import actions
from kvstore.access.state import Access
from kvstore.node.members.trusted_users import known_access
from kvstore.node.metadata.commands import access
from kvstore.node.metadata.group import MetadataGroup
from kvstore.server.access.authentication import Authenticator
from kvstore.server.access.freshness import Freshness
from kvstore.server.access.password_checks import PasswordChecks
from kvstore.server.admin.api import AdminApi


async def _without_catching_up(self: AdminApi, call: str, request: object, deadline_ms: int) -> int:
    return 0


def _caught_up_at_once(self: Freshness) -> None:
    self._has_caught_up = True


RULES = (
    Rule(
        "an-administrator-remains",
        "No change leaves a locked cluster without a user with a password and admin on the cluster.",
        replace_with(Access, "administrators", ["root"]),
    ),
    Rule(
        "logins-end-with-their-secret",
        "A login ends when its user is deleted, its password changes, or its token is deleted or expires.",
        replace_with(Access, "is_valid", return_true),
    ),
    Rule(
        "users-are-flushed-at-once",
        "A node writes a change of users to its rows at once, so that the command can confirm it.",
        replace_with(MetadataGroup, "has_unstored_access", False),
    ),
    Rule(
        "revocations-are-confirmed",
        "A change that ends a login or a right fails unless every node has stored it.",
        replace_with(actions, "is_revocation", lambda action: False),
    ),
    Rule(
        "grants-end-with-their-keyspace",
        "The grants of a dropped keyspace do not open a later one of that name.",
        replace_with(access, "without_grants_for", lambda state, keyspace: state),
    ),
    Rule(
        "founded-locked-is-never-open",
        "A node with `root_password_file` admits no client before the cluster is locked.",
        replace_with(
            Authenticator,
            "access",
            property(lambda self: known_access(self._runtime.node.replicas, self._runtime.node.me)),
        ),
    ),
    Rule(
        "admin-calls-use-latest-rights",
        "A node waits for the latest metadata before it checks the rights of an admin call.",
        replace_with(AdminApi, "_catch_up", _without_catching_up),
    ),
    Rule(
        "stale-rights-have-a-bound",
        "With `stale_rights_ms_max`, a node without contact to the leader of group 0 ceases to admit clients.",
        replace_with(
            Freshness, "access", property(lambda self: known_access(self._runtime.node.replicas, self._runtime.node.me))
        ),
    ),
    Rule(
        "recovery-waits-for-peers-epoch",
        "A node that recovers its metadata admits clients only with the epoch of its peers.",
        replace_with(Freshness, "_compare_with_peers", _caught_up_at_once),
    ),
    Rule(
        "valid-logins-go-before-a-flood",
        "The passwords of hosts and names with few recent misses are checked first.",
        replace_with(PasswordChecks, "_rank", lambda self, job: (0, 0)),
    ),
)
