"""The data model: the writes that clients send, the values that they produce, and their encoding.

Clients and nodes share these definitions. Logs and backups store their bytes, so each encoding must stay readable.

    commands.py       puts, deletes and their results; read this first
    refusals.py       why a write was refused, and the error for that
    edits.py          atomic changes of one key: increments, expiry, hashes and sets
    typed_values.py   the stored form of hashes, sets and locks
    vectors.py        vectors of floats, and their sums
    log_entries.py    writes as a log holds them
    change_feed.py    writes as a watch reads them, and its cursor
    watch_groups.py   the keyspace in which consumer groups keep their cursors
    size_reports.py   the sizes of replicas, and their sum for a keyspace
    backup_data.py    writes and rows as a backup holds them

`transactions/messages.py` adds the commands of transactions, and `crdt/updates.py` those of CRDTs.
"""
