"""Compacts the data file of a node that is stopped. A running node does it in `disk_writer.py`.

The rows, the journal and the manifest stay as they are. Peers recognise an older disk by its rows, and a node a copied
directory by the inode of its manifest, so neither notices a compaction.
"""

from contextlib import closing
from pathlib import Path

from kvstore.core.errors import ConfigError
from kvstore.server.storage.data_directory import (
    ENGINE_FOLDER,
    LOCK_FILE,
    MANIFEST_FILE,
    locked,
    read_manifest,
    translate_errors,
)
from kvstore.storage.lmdb_engine import DATA_FILE, LmdbEngine
from kvstore.storage.lmdb_engine.compact_copy import install_copy
from kvstore.system.files import copy_permissions
from kvstore.v1.admin_pb2 import CompactReply


def compact_directory(path: Path) -> CompactReply:
    """Raises ConfigError, Unavailable (open in a node), VersionSkew, Corruption or StorageFull."""
    folder = path / ENGINE_FOLDER
    with translate_errors(path):
        manifest = read_manifest(path)
        if manifest is None or not (folder / DATA_FILE).exists():
            raise ConfigError(f"{path} is not a data directory: it has no {ENGINE_FOLDER}/{DATA_FILE}")
        had_lock_file = (path / LOCK_FILE).is_symlink() or (path / LOCK_FILE).exists()

    with locked(path), closing(LmdbEngine.open(folder, readonly=True)) as engine:
        if not had_lock_file:
            # Locking has created the file, perhaps as another user. The node must be able to open it.
            with translate_errors(path):
                copy_permissions(path / MANIFEST_FILE, path / LOCK_FILE)

        bytes_before = engine.folder_bytes()
        engine.write_compact_copy()
        with translate_errors(path):
            install_copy(folder)
        return CompactReply(
            node=manifest.node,
            bytes_before=bytes_before,
            bytes_after=engine.folder_bytes(),
            data_bytes=engine.size_bytes(),
        )
