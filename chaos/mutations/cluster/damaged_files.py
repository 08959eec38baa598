"""Rules by which damage to one node's files is noticed, and stays on that node."""

from chaos.mutations.patching import Rule, do_nothing, replace_with
from kvstore.clocks.causality import Sibling, Versions
from kvstore.replication.leaderless import record_store
from kvstore.server.storage import data_directory
from kvstore.server.storage import journal as journal_file
from kvstore.storage import journal
from kvstore.storage.lmdb_engine import LmdbEngine, compact_copy
from kvstore.storage.lmdb_engine.checked_rows import CheckedRows, WrittenRows


def _is_remembered_but_no_sibling(table: record_store.RecordTable, sibling: Sibling, known: Versions) -> bool:
    is_remembered = table.outcome(*sibling.operation) is not None
    return is_remembered and all(each.operation != sibling.operation for each in known.siblings)


RULES = (
    Rule(
        "absence-is-checked",
        "A key is absent only if the rows on both sides of it are intact.",
        replace_with(CheckedRows, "_check_gap", do_nothing),
    ),
    Rule(
        "new-rows-are-in-place",
        "No row is put beside a damaged one.",
        replace_with(WrittenRows, "_check_place", do_nothing),
    ),
    Rule(
        "scrubs-audit-the-file",
        "A scrub compares the rows with the total of those that were committed.",
        replace_with(LmdbEngine, "audit", do_nothing),
    ),
    Rule(
        "suspect-files-are-checked",
        "A node that has found damage does not serve again after a restart.",
        replace_with(data_directory, "check_suspect_file", do_nothing),
    ),
    Rule(
        "compaction-copies-only-rows",
        "A compacted file has nothing from the unused parts of the old one.",
        replace_with(compact_copy, "_clear_unused_parts", do_nothing),
    ),
    Rule(
        "journal-finds-later-records",
        "A broken record of the journal is a torn write only if no later record is intact.",
        replace_with(journal, "_records_after", lambda data, number, start, salt: ()),
    ),
    Rule(
        "journal-end-is-marked",
        "A journal that ends before its last synced record is not taken for one with a torn write.",
        replace_with(journal_file, "find_lost_end", do_nothing),
    ),
    Rule(
        "lost-journal-end-is-recovered",
        "A node whose journal has lost its end does not vote with what is left.",
        replace_with(data_directory.DataDirectory, "_on_lost_end", do_nothing),
    ),
    Rule(
        "lost-rows-replace-nothing",
        "A replica does not take a write for replaced because its row is missing or outdated.",
        replace_with(record_store, "_was_replaced", _is_remembered_but_no_sibling),
        mode="leaderless",
    ),
)
