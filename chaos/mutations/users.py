"""Rules for users and logins. The simulator has no logins: the tests that `results.md` names detect them."""

from chaos.mutations.patching import Rule, replace_with, return_true
from kvstore.core.access.state import Access
from kvstore.node.metadata.access import known_access
from kvstore.node.metadata.group import MetadataGroup
from kvstore.server.access.authentication import Authenticator
from kvstore.server.access.password_checks import PasswordChecks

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
        "founded-locked-is-never-open",
        "A node with `root_password_file` admits no client before the cluster is locked.",
        replace_with(Authenticator, "access", property(lambda self: known_access(self._runtime.node))),
    ),
    Rule(
        "valid-logins-go-before-a-flood",
        "The passwords of hosts and names with few recent misses are checked first.",
        replace_with(PasswordChecks, "_rank", lambda self, job: (0, 0)),
    ),
)
