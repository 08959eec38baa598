"""Damages rows on a real disk."""

from pathlib import Path

import lmdb

from kvstore.server.storage.data_directory import ENGINE_FOLDER


def rot(folder: Path, start: bytes, end: bytes) -> bytes:
    """Flip a bit in the last row of a range, on the disk of a node that does not run; the row as it is now."""
    path = str(folder / ENGINE_FOLDER)
    with lmdb.open(path, map_size=1 << 30, max_dbs=0) as environment, environment.begin(write=True) as change:
        rows = [(bytes(key), bytes(row)) for key, row in change.cursor() if start <= key < end]
        assert rows, "there is no such row"
        key, row = rows[-1]
        damaged = row[:-1] + bytes([row[-1] ^ 1])
        change.put(key, damaged)
    return damaged
