"""`kvstore node salvage`: copies the intact rows of a damaged data directory to a new one, for an export.

The copy may lack keys, and have old values or deleted keys. Other replicas would take that for the truth, so only the
data of a single node or of an embedded database is copied.
"""

import shutil
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from kvstore.core.errors import ConfigError, Corruption, InvalidRequest
from kvstore.core.ids import Index
from kvstore.data_model.log_entries import Entry
from kvstore.node.storage.state_rows import load_applied
from kvstore.replication.multileader.log import decode_step, encode_step
from kvstore.server.storage.damage import way_back
from kvstore.server.storage.data_directory import (
    ENGINE_FOLDER,
    JOURNAL_FILE,
    MANIFEST_FILE,
    PROTECTED_FILE,
    Manifest,
    read_manifest,
    translate_errors,
)
from kvstore.server.storage.verify import locked_for_reading, row_problem
from kvstore.storage import entry_log, replica_metadata
from kvstore.storage.engine import AFTER_ALL_KEYS, ROW_KEY_BYTES_MAX, DiskBatch
from kvstore.storage.journal import PendingRows, intact_records, load_position
from kvstore.storage.keys import JOURNAL_POSITION, log_range
from kvstore.storage.lmdb_engine import DATA_FILE, MAP_BYTES_MAX_DEFAULT, LmdbEngine
from kvstore.storage.lmdb_engine.key_checksums import KEY_CHECKSUM_BYTES, SUMMARY_KEY, has_key_checksum
from kvstore.storage.lmdb_engine.pages import readable_rows, row_count

_BATCH_BYTES: Final = 8 << 20


class Salvaged(NamedTuple):
    manifest: Manifest
    lost_rows: int
    """Of all tables, so not each is a key."""
    lost_entries: int
    """The log entries that are known to be missing. Each may have had many writes."""


def salvage_directory(source: Path, target: Path) -> Salvaged:
    """Raises ConfigError, InvalidRequest, Unavailable (open in a node), Corruption (the manifest) or StorageFull."""
    with translate_errors(source):
        manifest = read_manifest(source)
    if manifest is None or not (source / ENGINE_FOLDER / DATA_FILE).exists():
        raise ConfigError(f"{source} is not a data directory: it has no {ENGINE_FOLDER}/{DATA_FILE}")
    if manifest.has_peers:
        raise InvalidRequest(f"a copy with gaps would harm the other nodes. {way_back(source, has_peers=True)}")
    if target.exists():
        raise InvalidRequest(f"{target} exists: name a new folder")

    with locked_for_reading(source), translate_errors(target):
        target.mkdir(mode=0o700, parents=True)
        folder = target / ENGINE_FOLDER
        limit_bytes = max(MAP_BYTES_MAX_DEFAULT, shutil.disk_usage(target).total)
        with closing(LmdbEngine.open(folder, map_bytes_max=limit_bytes)) as engine:
            lost_rows = _copy_rows(source / ENGINE_FOLDER / DATA_FILE, engine)
        with closing(LmdbEngine.open(folder, map_bytes_max=limit_bytes)) as engine:  # now it finds the split rows
            lost_rows += _drop_damaged_values(engine)
            _replay_journal(source / ENGINE_FOLDER / JOURNAL_FILE, engine)
            lost_entries = _fill_logs(engine)

        # The manifest comes last, so that no node starts on an unfinished copy.
        for name in PROTECTED_FILE, MANIFEST_FILE:
            if (source / name).exists():
                shutil.copy(source / name, target / name)
    return Salvaged(manifest, lost_rows, lost_entries)


def _copy_rows(file: Path, engine: LmdbEngine) -> int:
    """Copy the rows that can be reached, and return the number of the others."""
    missing = row_count(file)
    batch = DiskBatch()
    for key, row in readable_rows(file):
        if not 0 < len(key) <= ROW_KEY_BYTES_MAX:
            continue
        missing -= 1

        # A row without the right key checksum may be from before format level 7, so it is copied whole. If its key is
        # damaged instead, its value then fails its own checksum.
        if key != SUMMARY_KEY:
            batch.put(key, row[KEY_CHECKSUM_BYTES:] if has_key_checksum(key, row) else row)
        if batch.size_bytes >= _BATCH_BYTES:
            engine.commit(batch)
            batch = DiskBatch()

    engine.commit(batch)
    return max(0, missing)


def _drop_damaged_values(engine: LmdbEngine) -> int:
    """Return their number."""
    batch = DiskBatch()
    for key, value in engine.scan(b"", AFTER_ALL_KEYS):
        if row_problem(key, value):
            batch.delete(key)
    engine.commit(batch)
    return len(batch.operations)


def _replay_journal(file: Path, engine: LmdbEngine) -> None:
    pending = PendingRows()
    position = load_position(engine)
    if position is not None and file.exists():
        for operations in intact_records(file.read_bytes(), position):
            pending.add(operations)

    batch = pending.as_batch()
    batch.delete(JOURNAL_POSITION)  # the copy gets a new journal
    engine.commit(batch)


def _fill_logs(engine: LmdbEngine) -> int:
    """Put empty entries in place of the lost ones, because a node refuses a log with a hole. Return their number."""
    batch = DiskBatch()
    for replica_set_id, metadata in replica_metadata.load_all_metadata(engine):
        applied = load_applied(engine, metadata.storage_id)
        next_index = metadata.log_start.index + 1
        entry = Entry(applied.term, applied.index, b"")
        for key, row in engine.scan(*log_range(replica_set_id)):
            entry = entry_log.decode_row(key, row)
            entry_log.append(batch, replica_set_id, _empty_entries(entry, range(next_index, entry.index)), None)
            next_index = max(next_index, entry.index + 1)

        # The log must also reach as far as the rows.
        last = Entry(applied.term, applied.index, entry.payload)
        entry_log.append(batch, replica_set_id, _empty_entries(last, range(next_index, applied.index + 1)), None)
    engine.commit(batch)
    return len(batch.operations)


def _empty_entries(neighbour: Entry, indexes: range) -> list[Entry]:
    if not indexes:
        return []
    try:
        step = decode_step(neighbour.payload)
        payload = encode_step(msgspec.structs.replace(step, change_sets=[], records=[], base=0))
    except Corruption:
        payload = b""  # only a multi-leader log needs a vector in each entry
    return [Entry(neighbour.term, Index(index), payload) for index in indexes]
