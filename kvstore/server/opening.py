"""Opens a node on its data directory, for a process of its own or for an embedded database."""

import shutil
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from kvstore.core.errors import Corruption, VersionSkew
from kvstore.core.format_levels import SERVED_LEVEL
from kvstore.core.ids import ClusterId, Millis, NodeId
from kvstore.node.config import TIB, NodeConfig
from kvstore.node.metadata.level_hold import stored_hold
from kvstore.server.merge_functions import admit
from kvstore.server.runtime import NodeRuntime
from kvstore.server.storage.data_directory import DataDirectory
from kvstore.storage.lmdb_engine import DISK_RESERVE_BYTES


def open_runtime(config: NodeConfig, *, owns_signals: bool = False, keeps_way_back: bool = False) -> NodeRuntime:
    """Open the node on its data directory, without listeners. Raises KvError.

    `owns_signals`: the node has the process for itself, and may install signal handlers. `keeps_way_back`: raise
    VersionSkew if the directory has a hold of a format level at which this version cannot serve.
    """
    # Whatever is open when a later step fails is closed again, so that the directory can be opened once more.
    with ExitStack() as opened:
        directory = DataDirectory.open_or_create(
            Path(config.node.data), ClusterId(config.cluster.id), NodeId(config.node.id)
        )
        opened.callback(directory.close)
        directory.check_if_suspect()
        directory.note_crashes(owns_signals=owns_signals)
        try:
            runtime = _open_files(_with_size_limit(config), directory, opened, keeps_way_back)
        except Corruption as error:
            raise directory.report_damage(str(error)) from error
        opened.pop_all()
    return runtime


def _open_files(config: NodeConfig, directory: DataDirectory, opened: ExitStack, keeps_way_back: bool) -> NodeRuntime:
    storage = config.storage
    engine = directory.open_engine(
        map_bytes_max=storage.map_bytes_max,
        map_bytes_start=storage.map_bytes_start,
        snapshot_ms_max=Millis(storage.reader_age_ms_max),
    )
    opened.callback(engine.close)

    journal = directory.open_journal(engine, storage.journal_bytes)
    if journal is not None:
        opened.callback(journal.close)
    engine.reserve_disk(DISK_RESERVE_BYTES + storage.journal_bytes)  # the journal's content must fit into the data file

    # The hold may have been in the journal.
    level = directory.manifest.format
    if keeps_way_back and level < SERVED_LEVEL and stored_hold(engine) is not None:
        raise VersionSkew(
            f"{directory.path} is held at format level {level} by hold_level(), and this version of kvstore needs "
            f"level {SERVED_LEVEL}; the folder was not migrated. Keep using the former version, or open it once with "
            "kvstore.open(path, migrate=True), after which releases before 1.0 cannot open it"
        )

    return NodeRuntime(config, directory, engine, journal, admit(config.merge.functions))


def _with_size_limit(config: NodeConfig) -> NodeConfig:
    """Replace a limit of 0 by the size of the volume, within the range of the setting."""
    if config.storage.map_bytes_max:
        return config
    volume_bytes = shutil.disk_usage(config.node.data).total
    limit = min(max(volume_bytes, config.storage.map_bytes_start), 16 * TIB)
    return replace(config, storage=replace(config.storage, map_bytes_max=limit))
