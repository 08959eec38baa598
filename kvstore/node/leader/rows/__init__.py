"""The versions of a partition's keys, in memory and on disk.

mvcc_store.py   writes, and reads of the present and the past
memtable.py     applied writes that are not on disk yet
flush.py        moves a memory table to disk
row_format.py   the bytes of a version
meta_rows.py    how far the rows on disk are complete
history.py      how many old versions are kept
expiry.py       when the next value expires
gaps.py         deleted ranges that scans skip
flat_merge.py   the keys of several partitions in one order
reclaimer.py    deletes outdated rows
"""
