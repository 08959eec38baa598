"""LmdbEngine: the engine on disk. One LMDB environment, one writer at a time, and an fsync for each commit.

    engine.py        LmdbEngine: reads, writes, growth of the map, size limits
    transactions.py  the write transaction, views for reads, and the translation of errors
    checked_rows.py  the rows of one transaction, with checks for damaged keys and pages
    key_checksums.py the checksums of keys, and the summary that has their total
    audit.py         compares all rows with that total, for the scrub
    pages.py         reads the file without LMDB
    environment.py   creates and opens the files
    file_space.py    the room left in the data file, and its reserve for a full disk
    compact_copy.py  replaces the data file by a copy without free pages
    split_rows.py    large rows in pieces, if the free pages of a file that cannot grow are scattered
    page_loader.py   threads that take the page faults of reads in advance
    row_reader.py    what one of them reads of a load
    readahead.py     lets the kernel read ahead while the file fits into unused memory

When is a batch on disk? `WriteTransaction.commit` returns after LMDB (1) wrote every changed page to a new place in the
file, (2) waited for fdatasync, (3) wrote the meta page that points at them, through a descriptor with O_DSYNC. A crash
before (3) ends leaves the old meta page intact, and with it the old state. The file's name is made durable when the
environment is opened: its folder is fsynced.

Threads. A write transaction belongs to the thread that began it until it is committed or aborted, because LMDB's writer
lock belongs to a thread; an assertion checks this. Reads and snapshots belong to one other thread, that of the event
loop. They share one read transaction, which is renewed after each commit; an open scan or snapshot keeps the old one
alive. The page loader's threads have short read transactions of their own, and pause while the map moves.

The map grows by doubling. Growing moves it in memory, so snapshots and scans that are open at that moment end with
Unavailable: take a new one. The same happens to those that `close_old_snapshots` finds too old.

The limit, `map_bytes_max`, applies to live pages. The map itself may exceed it by a reserve, since a transaction needs
new pages before it frees old ones: so deletes work when the store is full. For a full disk the data file has a reserve
of allocated blocks, see `file_space.py`.

NB: an unreadable sector below the map ends the process with SIGBUS, as in every program that maps files.
"""

from kvstore.storage.lmdb_engine.engine import (
    DISK_RESERVE_BYTES,
    MAP_BYTES_MAX_DEFAULT,
    MAP_BYTES_START,
    SNAPSHOT_MS_MAX,
    LmdbEngine,
)
from kvstore.storage.lmdb_engine.environment import DATA_FILE
from kvstore.storage.lmdb_engine.transactions import LmdbSnapshot, WriteTransaction, translated

__all__ = [
    "DATA_FILE",
    "DISK_RESERVE_BYTES",
    "MAP_BYTES_MAX_DEFAULT",
    "MAP_BYTES_START",
    "SNAPSHOT_MS_MAX",
    "LmdbEngine",
    "LmdbSnapshot",
    "WriteTransaction",
    "translated",
]
