"""How each replication mode writes and reads a CRDT. `kvstore.crdt` has the data types themselves.

In leader mode, the log orders all updates (`ordered_updates.py`). In leaderless and multi-leader mode they may be
concurrent, so a value has metadata beside its content:

    causal_writes.py    applies an update or a delete
    causal_records.py   what readers get, and when a record can be removed
    expiry.py           when each update expires
    expiry_writes.py    how a write changes that
    older_expiry.py     both in the forms of format levels 5 and 6
    twins.py            lets a removal cover both attempts of a retried update
    imports.py          adds an exported value to the present one, or refuses it

`exports.py` ties an exported value to its key.
"""
