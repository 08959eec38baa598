"""Rules of the migration from an old format level. `kvstore chaos migration --broken RULE` runs seeds without one."""

from chaos.mutations.patching import Rule, replace_with, return_false
from kvstore.node.replicas import replica_lifecycle

RULES = (
    Rule(
        "emptied-groups-keep-their-rows",
        "The rows of a group of format level 1 stay on the disk until a shared group has adopted them.",
        replace_with(replica_lifecycle, "was_emptied", return_false),
    ),
)
