"""Writes and reads the data files of a backup: blocks of all partitions, in the order in which they arrived.

NAME/000001.data := "kvstore backup NAME 1\\n" block …

A block is a page of rows (`pages.py`), a part of a log (`replay.py`), or the claims of a keyspace (`claims.py`). The
manifest has its place and checksum.
"""

from asyncio import Future, get_running_loop, wait
from collections import deque
from typing import Final

from zlib_ng.zlib_ng import crc32

from kvstore.client.backup.manifest import Block, Manifest
from kvstore.client.backup.targets import Target
from kvstore.core.errors import BackupError

FILE_BYTES: Final = 16 << 20
"""A file ends with the block that exceeds this. One file is collected in memory while the one before is written."""
_MAGIC: Final = b"kvstore backup "


def _path(name: str, file: int) -> str:
    return f"{name}/{file + 1:06}.data"


def _header(name: str, file: int) -> bytes:
    return _MAGIC + f"{name} {file + 1}\n".encode()


class BlockWriter:
    """Writes the data files of one backup. Its coroutines raise BackupError, and may be cancelled without loss."""

    def __init__(self, target: Target, name: str) -> None:
        self._target = target
        self._name = name
        self.files: list[int] = []
        """The sizes of the files that take no more blocks."""
        self.size_bytes = 0
        """Of all blocks so far."""
        self._parts: list[bytes] = []
        self._offset = 0
        self._full: deque[tuple[str, list[bytes]]] = deque()
        """The paths and contents of files that are not being written yet."""
        self._writing: Future[None] | None = None

    def add(self, data: bytes) -> Block:
        """Append a block in memory. The caller has to await `write_full_files` next."""
        if not self._parts:
            self._parts.append(_header(self._name, len(self.files)))
            self._offset = len(self._parts[0])
        block = Block(len(self.files), self._offset, len(data), crc32(data))
        self._parts.append(data)
        self._offset += len(data)
        self.size_bytes += len(data)
        if self._offset >= FILE_BYTES:
            self._end_file()
        return block

    def _end_file(self) -> None:
        self._full.append((_path(self._name, len(self.files)), self._parts))
        self.files.append(self._offset)
        self._parts = []

    async def write_full_files(self) -> None:
        """Begin to write each full file when the one before is stored."""
        while self._full:
            if self._writing is not None and not self._writing.done():
                await wait([self._writing])
                continue
            if self._writing is not None:
                self._writing.result()
            self._writing = get_running_loop().run_in_executor(None, self._write, *self._full.popleft())

    def _write(self, path: str, parts: list[bytes]) -> None:
        self._target.write(path, b"".join(parts))

    async def close(self) -> None:
        """Wait until all blocks are stored."""
        if self._parts:
            self._end_file()
        await self.write_full_files()
        if self._writing is not None:
            await self._writing


def read_block(target: Target, manifest: Manifest, block: Block) -> bytes:
    """Return a block after checking it. Raises BackupError."""
    path = _path(manifest.name, block.file)
    try:
        data = target.read(path, block.offset, block.size)
    except BackupError:
        check_file(target, manifest, block.file)  # some stores refuse a range beyond the end
        raise
    if len(data) != block.size or crc32(data) != block.checksum:
        check_file(target, manifest, block.file)
        raise BackupError(
            f"{target.describe(path)} is damaged: the {block.size:,} bytes from byte {block.offset:,} on fail their "
            "checksum"
        )
    return data


def check_file(target: Target, manifest: Manifest, file: int) -> None:
    """Check the header and the size of a data file. Raises BackupError."""
    path = _path(manifest.name, file)
    expected = _header(manifest.name, file)
    shown = target.describe(path)
    size = target.size(path)
    header = target.read(path, 0, len(expected)) if size else b""
    if not header.startswith(_MAGIC[: len(header)]):
        raise BackupError(f"{shown} is damaged, or is not a file of a kvstore backup")
    if not expected.startswith(header):
        found = header.removeprefix(_MAGIC).decode(errors="replace").strip()
        raise BackupError(f"{shown} is damaged, or is a copy of another file: its header names {found!r}")
    _check_size(shown, size, manifest.files[file])


def check_file_sizes(target: Target, manifest: Manifest) -> None:
    """Check that all data files of a backup exist and have their sizes. None is read. Raises BackupError."""
    for file, expected in enumerate(manifest.files):
        path = _path(manifest.name, file)
        _check_size(target.describe(path), target.size(path), expected)


def check_readable(target: Target, manifest: Manifest) -> None:
    """Raise BackupError if an object store has archived the backup. An archived file still shows its size.

    This reads a byte of the largest data file, because lifecycle rules may skip small ones.
    """
    if manifest.files:
        largest = manifest.files.index(max(manifest.files))
        target.read(_path(manifest.name, largest), 0, 1)


def _check_size(shown: str, size: int, expected: int) -> None:
    if size != expected:
        cause = "is truncated" if size < expected else "is too long"
        raise BackupError(f"{shown} {cause}: it has {size:,} bytes instead of {expected:,}")
