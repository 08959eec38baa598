"""Leaderless replication: any of a key's N replicas accepts a write; W replicas store it, and reads query R replicas.

    client ──▶ coordinator ──Store──▶ replica ──▶ disk
                   ▲  (one of the N)     │
                   └───────Stored────────┘

The design follows DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", SOSP 2007. The sources for
versions are named in `clocks/causality.py`.

The coordinator merges a write into its own record of the key (`clocks.causality.after_write`), sends the result to all
other replicas, and answers when W of the N have it on disk. For a read, the coordinator queries R replicas, merges
their records, and repairs those that lacked something. Writes are not ordered: two writes that did not see each other
become siblings.

Guarantees with R + W > N: at least one of the R replicas of a read has the latest acknowledged write on disk. Before a
read is answered, all R replicas have the merged result on disk; so if R is more than half of N, no later read returns
an older state. Limits: writes are not ordered, a failed write may become visible later, and there is no
compare-and-set. With R + W <= N, or with sloppy quorums while replicas are down, reads may be stale. An acknowledged
write is lost only if all disks that acknowledged it are lost.

While replicas are down, a write that allows it (`sloppy`) can still reach its quorum. Fallback nodes, which are not
replicas of the key, store hints for the missing replicas on disk (`handoff.py`) and return them later
(`hint_store.py`).

The coordinator computes when a value expires from its timestamp and the ttl, and the time travels with the value.
Replicas do nothing when it passes. The coordinator of a read treats an expired value as deleted, by its hybrid clock,
and a write replaces expired values. So replicas stay equal whatever their clocks show.

Where the last writer wins, a key keeps the newest of concurrent values. The replica that drops the others reports them
(`Effects.lost`), and sends nothing until that report is on its disk: to the other replicas the dropped values look
replaced, so they would not report them.

To update a CRDT (`kvstore.crdt`), a coordinator joins all siblings, applies the update, and replaces them with the
result (`crdt_updates.py`). Everything else treats such values like any other.

Replicas store and exchange the siblings even if there is a merge function (`crdt/merge_functions`). Readers
get one value from the node.

A crash never loses what a replica has acknowledged, because its log entry is on disk before `Stored` leaves. Other
replicas may still have what it sent before that, so it writes as a new actor afterwards (`clocks/causality.py`).

Each group of modules builds on those before it. The state:

    messages.py        messages between replicas; read this first
    effects.py         client requests, results and effects       settings.py        limits, times and throttle
    state.py           records, log and peers of a replica        record_store.py    table of records, step log
    configuration.py   the replicas and their quorums             hedging.py         when to query one more replica
    damaged_rows.py    rows that cannot be read                   gc_epochs.py       which records are too old
    staleness.py       counts stale replicas and siblings

Reads and writes:

    writes.py          client writes                              write_acks.py      acknowledgements of replicas
    write_checks.py    checks before a write                      plain_puts.py      shortcuts for plain puts
    reads.py           reads by key                               read_state.py      the reads in progress
    read_repair.py     repairs what a read found stale            special_repairs.py the same, with damage or a move
    range_reads.py     reads by range                             peer_requests.py   answers to a coordinator
    crdt_updates.py    updates of CRDTs                           early_writes.py    writes that wait for a value
    handoff.py         hints in memory; sloppy quorums            hint_store.py      hints on a fallback node's disk
    deferred_stores.py writes for replicas that no answer needs
    earlier_updates.py the operation ids that a set or map carries for updates which it contains

Work in the background, and the whole:

    recovery.py        chooses between the next two               rebuild.py         rebuild of a lost disk
    catch_up.py        how a new replica gets the records         operation_copy.py  and the outcomes of writes
    tombstone_gc.py    removal of tombstones, by vote             reconfiguration.py the next step of a replica change
    replica.py         passes each event to its part

    anti_entropy/driver.py            connects anti-entropy to the steps of a replica
    anti_entropy/scheduler.py         when to compare with which replica; requests and timeouts
    anti_entropy/merkle_exchange.py   the active side of a comparison
    anti_entropy/responder.py         the passive side of a comparison
    anti_entropy/horizon.py           up to when a replica has the writes of all others

Anti-entropy finds the differences that hints and reads did not repair, because a node was away for too long or a key is
never read. It compares Merkle trees (`replication/merkle.py`).
"""
