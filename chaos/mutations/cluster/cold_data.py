"""Rules by which a wait for the disk delays only the work that needs the rows."""

from chaos.mutations.patching import Rule, replace_with, return_false
from kvstore.node.cold_data import disk_waits
from kvstore.node.cold_data.disk_waits import DiskWaits
from kvstore.node.leader.group.apply_waits import ApplyWaits
from kvstore.storage.prefetch import Prefetcher

RULES = (
    Rule(
        "requests-wait-for-rows",
        "A request is routed only when the rows that it reads are in memory.",
        replace_with(DiskWaits, "holds_request", return_false),
    ),
    Rule(
        "messages-wait-for-rows",
        "A replica gets a message only when the rows that it reads are in memory.",
        replace_with(DiskWaits, "holds_message", return_false),
    ),
    Rule(
        "followers-wait-for-rows",
        "A follower applies an entry only when the rows that it reads are in memory.",
        replace_with(ApplyWaits, "pop_ready", lambda waits, now, committed: committed),
    ),
    Rule(
        "slices-wait-for-rows",
        "Flushes and background work read a slice only when its rows are in memory.",
        replace_with(Prefetcher, "is_loaded", lambda prefetcher, reader, rows, is_background=True: True),
    ),
    Rule(
        "waiting-writes-keep-their-order",
        "A write does not pass one of the same client and key that waits for the disk.",
        replace_with(disk_waits, "_lanes_of", lambda request: ()),
    ),
)
