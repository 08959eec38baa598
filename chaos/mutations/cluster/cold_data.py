"""Rules by which a wait for the disk delays only the work that needs the rows."""

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false
from kvstore.core.ids import Index, ReplicaSetId
from kvstore.node.cold_data import disk_waits
from kvstore.node.cold_data.disk_waits import DiskWaits
from kvstore.node.leader.group.apply_waits import ApplyWaits
from kvstore.node.step.output import StepOutput
from kvstore.node.step.pending_writes import PendingWrites
from kvstore.node.upkeep.log_sweeper import LogSweeper
from kvstore.storage import entry_log
from kvstore.storage.prefetch import Prefetcher


def _delete_with_batch(out: StepOutput, replica_set_id: ReplicaSetId, upto: Index) -> None:
    entry_log.compact(out.batch, replica_set_id, upto)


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
    Rule(
        "cut-entries-wait-for-their-load",
        "The batch that cuts a log does not delete entries that are not in memory.",
        replace_with(StepOutput, "cut_log", _delete_with_batch),
    ),
    Rule(
        "entries-are-deleted-after-their-cut",
        "The rows that delete log entries wait until the new start of the log is on disk.",
        replace_with(PendingWrites, "is_persisted", lambda writes, ticket: True),
    ),
    Rule(
        "a-replaced-log-forgets-its-cuts",
        "A cut that still waits deletes nothing of a log that was emptied or replaced meanwhile.",
        replace_with(LogSweeper, "_forget_replaced_logs", do_nothing),
    ),
)
