"""Files: durable writes, allocation of blocks, files in memory and private folders. Failures raise OSError."""

import errno
import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from struct import Struct
from typing import Final
lazy import ctypes

from kvstore.system import IS_POSIX

if IS_POSIX:
    import fcntl

_FULL_FSYNC: Final[int] = getattr(fcntl, "F_FULLFSYNC", 0) if IS_POSIX else 0
NEEDS_FULL_FSYNC: Final = bool(_FULL_FSYNC)
"""On macOS, fsync and O_DSYNC leave the data in the cache of the drive. Only F_FULLFSYNC empties that."""
OWN_DESCRIPTORS: Final = "/proc/self/fd"
_UNSUPPORTED: Final = (errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS, errno.ENOTTY, errno.EINVAL)
_PATH_BYTES_MAX: Final = 1024  # MAXPATHLEN of macOS
_MFD_CLOEXEC: Final = 1  # linux/memfd.h
_FLAGS: Final = Struct("l")  # this and the next three are from linux/fs.h
_GET_FLAGS: Final = 0x8008_6601
_SET_FLAGS: Final = 0x4008_6602
_NO_COPY_ON_WRITE: Final = 0x0080_0000


def fsync(descriptor: int) -> None:
    """Make the content and the metadata of a file durable. Windows needs it to be open for writing."""
    if not NEEDS_FULL_FSYNC:
        os.fsync(descriptor)
        return
    try:
        fcntl.fcntl(descriptor, _FULL_FSYNC)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:  # a second call could succeed although the data is lost
            raise
        os.fsync(descriptor)  # some network file systems have nothing stronger


def fdatasync(descriptor: int) -> None:
    """Make the content of a file durable, without its timestamps where the system can leave them out."""
    if NEEDS_FULL_FSYNC:
        fsync(descriptor)
    else:
        os.fdatasync(descriptor)


def fsync_folder(folder: Path) -> None:
    """Make the names in a folder durable. Does nothing on Windows, where a folder cannot be opened."""
    if IS_POSIX:
        with _open_folder(folder) as descriptor:
            fsync(descriptor)


def private_opener(path: str, flags: int) -> int:
    """An `opener` for `open`, with which only its owner can read a new file."""
    return os.open(path, flags, 0o600)


def create_file(file: Path, content: bytes, mode: int) -> None:
    """Write a new file with durable content. It never has more permissions than `mode`, whatever the umask."""
    with open(file, "xb", opener=lambda path, flags: os.open(path, flags, mode)) as opened:
        file.chmod(mode)
        opened.write(content)
        opened.flush()
        fsync(opened.fileno())


def replace_file(file: Path, content: bytes, mode: int, owner: tuple[int, int] | None = None) -> None:
    """Create or replace a file atomically and durably. `owner` is a user and a group."""
    with tempfile.TemporaryDirectory(dir=file.parent, prefix=".") as private:
        new = Path(private, file.name)
        create_file(new, content, mode)
        if owner is not None:
            os.chown(new, *owner)
        new.replace(file)
    fsync_folder(file.parent)


def copy_permissions(source: Path, target: Path) -> None:
    """Give a file the owner, group and mode of the one that it will replace, so that a service can still use it."""
    facts = source.stat()
    if IS_POSIX:
        os.chown(target, facts.st_uid, facts.st_gid)
    target.chmod(stat.S_IMODE(facts.st_mode))


def allocate(descriptor: int, offset: int, size_bytes: int) -> bool:
    """Allocate the blocks of a range of a file. Return False if the system or the file system cannot do that."""
    if not hasattr(os, "posix_fallocate"):
        return False
    try:
        os.posix_fallocate(descriptor, offset, size_bytes)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def disable_copy_on_write(folder: Path) -> None:
    """Let btrfs overwrite the future files of a folder in place (`chattr +C`). Other file systems refuse the flag."""
    with _open_folder(folder) as descriptor, suppress(OSError):
        (flags,) = _FLAGS.unpack(fcntl.ioctl(descriptor, _GET_FLAGS, bytes(_FLAGS.size)))
        fcntl.ioctl(descriptor, _SET_FLAGS, _FLAGS.pack(flags | _NO_COPY_ON_WRITE))


@contextmanager
def _open_folder(folder: Path) -> Iterator[int]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def path_of(descriptor: int) -> str:
    """Return the path of an open file. It may have been removed since."""
    if hasattr(fcntl, "F_GETPATH"):
        return os.fsdecode(fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(_PATH_BYTES_MAX)).partition(b"\0")[0])
    return os.readlink(f"{OWN_DESCRIPTORS}/{descriptor}")


def has_files_in_memory() -> bool:
    """Return whether `file_in_memory` works, which it does on Linux."""
    return os.path.isdir(OWN_DESCRIPTORS)


@contextmanager
def file_in_memory(name: str) -> Iterator[str]:
    """Create a file that has no blocks on a disk, and yield a path by which this process can open it."""
    descriptor = _memfd_create(name)
    try:
        yield f"{OWN_DESCRIPTORS}/{descriptor}"
    finally:
        os.close(descriptor)


def _memfd_create(name: str) -> int:
    """`os.memfd_create` is missing if Python was built for a glibc before 2.27, as that of conda-forge is. The libc
    that runs is usually newer, and has the function.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, _MFD_CLOEXEC)

    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(os.fsencode(name), _MFD_CLOEXEC)
    if descriptor < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return descriptor


@contextmanager
def secret_file(content: bytes) -> Iterator[str]:
    """Yield the path of a file that other users cannot read, to be read once. Only on Windows is it in a folder."""
    if IS_POSIX:
        with (
            open(os.memfd_create("secret"), "w+b") if hasattr(os, "memfd_create") else tempfile.TemporaryFile() as file
        ):
            file.write(content)
            file.seek(0)
            yield f"/dev/fd/{file.fileno()}"
    else:
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "secret")
            path.write_bytes(content)
            yield str(path)


def is_private_folder(folder: Path) -> bool:
    """Return whether this is a folder of this user to which no other user can write. Needs POSIX."""
    try:
        facts = folder.lstat()
    except FileNotFoundError:
        return False
    return stat.S_ISDIR(facts.st_mode) and facts.st_uid == os.getuid() and not facts.st_mode & 0o022
