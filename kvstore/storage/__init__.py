"""Tier 1: durable storage. An ordered key-value `Engine`, on disk (LMDB) and in memory (for simulations and tests).

Writes that a message waits for go to a journal first (`journal.py` describes which, and why that is safe), the others
to the engine.

    engine.py             Engine: the interface of an ordered map of bytes with atomic batches
    lmdb_engine/          the engine on disk
    memory_engine.py      the engine in memory, with simulated crashes
    prefetch.py           brings rows into memory before a step reads them
    journal.py            the journal: its records, and which batches go there
    keys.py               tables, and the keys of their rows
    checksummed.py        the envelope of everything that is written to disk
    voter_status.py       whether a replica is complete, or has to recover first
    replica_metadata.py   which state a replica has, a snapshot being received, its partitions and their seals
    split_records.py      the children, the fence and the seal of a replica that is being split
    feed_archive.py       writes that a log no longer has, kept for change feeds
    entry_log.py          log entries, term and vote of a replica
    disk_history.py       the write sequence of a disk, and which starts of the node wrote it
"""
