"""Leaderless and multi-leader rules for atomic batches, wrong contexts, imports, scans and expired values."""

from chaos.mutations.patching import Rule, replace_with, return_false, return_true
from kvstore.clocks.hybrid_clock import HybridClock
from kvstore.replication import write_rules
from kvstore.replication.crdt import imports
from kvstore.replication.leaderless import range_reads, writes

RULES = (
    Rule(
        "batches-have-one-stamp",
        "All writes of an atomic batch have the same timestamp.",
        replace_with(write_rules, "_one_timestamp", lambda timestamps: timestamps),
        mode="multileader",
    ),
    Rule(
        "covered-dots-end-the-actor",
        "A replica continues as a new actor if a record covers writes that it has yet to make.",
        replace_with(writes, "_has_unused_dots", return_false),
        mode="leaderless",
    ),
    Rule(
        "imports-drop-leader-dots",
        "A CRDT from a keyspace with a leader is not merged under its own dots.",
        replace_with(imports, "_has_unique_dots", return_true),
        mode="crdt",
    ),
    Rule(
        "scans-repair",
        "A page is returned only when as many replicas have its records as were read.",
        replace_with(range_reads, "_differing_keys", lambda records, parts: set()),
        mode="leaderless",
    ),
    Rule(
        "expiry-allows-for-clocks",
        "A value becomes a tombstone only when it has expired by every clock that passes the check.",
        replace_with(HybridClock, "ahead_ms_max", 0),
        mode="leaderless",
    ),
)
