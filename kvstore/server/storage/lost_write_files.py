"""Writes the keys that a node sets aside (`node/storage/lost_writes.py`) as the JSON lines of `kvstore import`."""

from base64 import b64encode
from pathlib import Path

import msgspec

from kvstore.node.effects import LostKey, SetAside
from kvstore.server.storage.data_directory import translate_errors
from kvstore.system.files import fsync, fsync_folder


def write_set_aside(directory: Path, keys: SetAside) -> None:
    """Write a file below the data directory. It is complete and on disk when this returns.

    Raises StorageFull, ConfigError or Corruption.
    """
    path = directory / keys.path
    with translate_errors(directory):
        _write(path, keys)
        fsync_folder(path.parent)
        fsync_folder(directory)


def _write(path: Path, keys: SetAside) -> None:
    path.parent.mkdir(mode=0o700, exist_ok=True)
    partial = path.with_suffix(".partial")
    try:
        with partial.open("wb") as file:
            file.writelines(_line(keys.keyspace, each) for each in keys.keys)
            file.flush()
            fsync(file.fileno())
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


def _line(keyspace: str, lost: LostKey) -> bytes:
    document: dict[str, object] = {"keyspace": keyspace} if keyspace else {}
    document["key"] = _as_json(lost.key)
    document["value"] = None if lost.value is None else _as_json(lost.value)
    if lost.expires:
        document["expires"] = lost.expires
    return msgspec.json.encode(document) + b"\n"


def _as_json(data: bytes) -> str | dict[str, str]:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"b64": b64encode(data).decode()}
