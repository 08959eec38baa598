"""Stores backups at URLs; begin at `open_url`. fsspec finds the client of the storage and its settings, and connects.

For SFTP and FTP the calls then go to the client itself. fsspec would show files in part, and can report a lost
connection as a missing file or a shorter listing, after which a prune would remove an intact backup.
"""

import ftplib
import posixpath
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from io import BytesIO
from pathlib import PurePosixPath
from threading import Lock
from typing import Any, Final

from kvstore.client.backup.targets import PARTIAL_SUFFIX, Target, without_secrets
from kvstore.client.basics.extras import require
from kvstore.core.errors import BackupError, InvalidRequest

SILENCE_S: Final = 30.0
"""How long an SFTP or FTP server may take to answer, unless fsspec is configured with another `timeout`."""


class FsspecTarget(Target):
    """An object store, whose client serves many threads and reconnects. An object is visible when it is complete."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._files: Any = None
        self._root = ""

    def connect(self, **options: object) -> None:
        self._files, root = require("fsspec").url_to_fs(self._location, **options)
        self._root = root.rstrip("/")

    def _full(self, path: str) -> str:
        return f"{self._root}/{path}" if path else self._root or "/"

    def _names(self, folder: str) -> list[str]:
        self._files.invalidate_cache()
        return [posixpath.basename(each.rstrip("/")) for each in self._files.ls(self._full(folder), detail=False)]

    def _remove(self, path: str) -> None:
        self._files.rm_file(self._full(path))

    def _remove_folder(self, path: str) -> None:
        try:
            self._files.rmdir(self._full(path))
        except OSError:  # an S3 server with real folders, such as SeaweedFS, shows them as objects with a final slash
            self._files.rm_file(f"{self._full(path)}/")

    def _read(self, path: str, start: int, size: int | None) -> bytes:
        end = None if size is None else start + size
        return bytes(self._files.cat_file(self._full(path), start=start or None, end=end))

    def _size(self, path: str) -> int:
        return int(self._files.size(self._full(path)))

    def _write(self, path: str, data: bytes) -> None:
        final = self._full(path)
        try:
            self._files.pipe_file(final, data)
        except FileNotFoundError:
            if not self._files.exists(final[: final.index("/", 1)]):
                raise  # `makedirs` would create a bucket
            self._files.makedirs(posixpath.dirname(final), exist_ok=True)
            self._files.pipe_file(final, data)


class SessionTarget(FsspecTarget):
    """A storage with a blocking client. The target has a connection of its own, which makes one call at a time."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._lock = Lock()

    def connect(self, **options: object) -> None:
        super().connect(skip_instance_cache=True, **options)

    def _execute[T](self, operation: Callable[[], T]) -> T:
        """Repeat a failed call once on a new connection, because servers close idle ones."""
        with self._lock:
            if self._files is not None:
                try:
                    return self._attempt(operation)
                except Exception as error:
                    if isinstance(error, FileNotFoundError | TimeoutError):
                        raise
            self.connect()
            return self._attempt(operation)

    def _attempt[T](self, operation: Callable[[], T]) -> T:
        try:
            return operation()
        except BaseException as error:
            if not isinstance(error, FileNotFoundError):
                self._files = None  # a late reply would be taken for that of the next call
            raise


class SftpTarget(SessionTarget):
    """`_files.ftp` is the SFTPClient of paramiko."""

    def connect(self, **options: object) -> None:
        timeout_s = _timeout_of("sftp")
        super().connect(timeout=timeout_s, channel_timeout=timeout_s, **options)
        self._files.ftp.get_channel().settimeout(timeout_s)
        weakref.finalize(self._files, self._files.client.close)

    def _names(self, folder: str) -> list[str]:
        return list(self._files.ftp.listdir(self._full(folder)))

    def _read(self, path: str, start: int, size: int | None) -> bytes:
        with self._files.ftp.open(self._full(path), "rb") as file:
            file.seek(start)
            data: bytes = file.read(size)
            if len(data) != size:
                file.stat()  # raises if it was the connection that ended, and not the file
            return data

    def _remove(self, path: str) -> None:
        self._files.ftp.remove(self._full(path))

    def _write(self, path: str, data: bytes) -> None:
        sftp = self._files.ftp
        final = self._full(path)
        partial = final + PARTIAL_SUFFIX
        try:
            sftp.putfo(BytesIO(data), partial)
        except FileNotFoundError:
            self._files.makedirs(posixpath.dirname(final), exist_ok=True)
            sftp.putfo(BytesIO(data), partial)
        try:
            sftp.posix_rename(partial, final)
        except TimeoutError:
            raise
        except OSError:  # the server lacks this extension, and its plain rename replaces no file
            with suppress(FileNotFoundError):
                sftp.remove(final)
            sftp.rename(partial, final)


class FtpTarget(SessionTarget):
    """`_files.ftp` is the client of ftplib."""

    def connect(self, **options: object) -> None:
        super().connect(timeout=_timeout_of("ftp"), **options)

    @contextmanager
    def _using(self, full_path: str) -> Iterator[ftplib.FTP]:
        """FTP refuses a missing file like a forbidden one. Raise FileNotFoundError only if its folder lacks it."""
        try:
            self._files.ftp.voidcmd("TYPE I")  # binary mode
            yield self._files.ftp
        except ftplib.error_perm:
            folder, name = posixpath.split(full_path)
            if name and name not in self._list(folder):
                raise FileNotFoundError(full_path) from None
            raise

    def _list(self, full_path: str) -> list[str]:
        with self._using(full_path) as ftp:
            ftp.cwd(full_path)
        try:
            return [posixpath.basename(name) for name in ftp.nlst()]
        except ftplib.Error as error:
            if "no files" in str(error).lower():  # the reply of some servers for an empty folder
                return []
            raise

    def _names(self, folder: str) -> list[str]:
        return self._list(self._full(folder))

    def _remove(self, path: str) -> None:
        with self._using(self._full(path)) as ftp:
            ftp.delete(self._full(path))

    def _remove_folder(self, path: str) -> None:
        self._files.ftp.cwd("/")
        self._files.ftp.rmd(self._full(path))

    def _read(self, path: str, start: int, size: int | None) -> bytes:
        command = f"RETR {self._full(path)}"
        with self._using(self._full(path)) as ftp:
            if size is None:
                whole = BytesIO()
                ftp.retrbinary(command, whole.write, rest=start or None)
                return whole.getvalue()
            with ftp.transfercmd(command, start or None) as connection, connection.makefile("rb") as stream:
                data = stream.read(size)
            try:
                ftp.voidresp()
            except ftplib.Error:  # FTP has no ranges, so closing the connection has aborted the transfer
                if len(data) < size:
                    raise
            return data

    def _size(self, path: str) -> int:
        with self._using(self._full(path)) as ftp:
            return ftp.size(self._full(path)) or 0

    def _write(self, path: str, data: bytes) -> None:
        ftp = self._files.ftp
        final = self._full(path)
        partial = final + PARTIAL_SUFFIX
        try:
            ftp.storbinary(f"STOR {partial}", BytesIO(data))
        except ftplib.error_perm:
            for folder in reversed(PurePosixPath(final).parents[:-1]):
                with suppress(ftplib.error_perm):  # it exists
                    ftp.mkd(str(folder))
            ftp.storbinary(f"STOR {partial}", BytesIO(data))
        try:
            ftp.rename(partial, final)
        except ftplib.error_perm:  # servers on Windows replace no file
            with suppress(ftplib.error_perm):
                ftp.delete(final)
            ftp.rename(partial, final)


_BY_PROTOCOL: Final[dict[str, type[FsspecTarget]]] = {"sftp": SftpTarget, "ssh": SftpTarget, "ftp": FtpTarget}


def _timeout_of(protocol: str) -> float:
    return float(require("fsspec").config.conf.get(protocol, {}).get("timeout", SILENCE_S))


def open_url(url: str) -> Target:
    """Connect to a storage. Raises InvalidRequest, or BackupError if the storage does not accept a connection."""
    shown = without_secrets(url, url)
    try:
        import fsspec  # noqa: PLC0415  # optional, and a lazy import cannot be in a `try`
    except ImportError:
        raise InvalidRequest(
            f"{shown} is a URL, which needs the package fsspec: pip install fsspec, and for S3 also s3fs"
        ) from None

    protocol = url.partition(":")[0]
    try:
        general = FsspecTarget if fsspec.get_filesystem_class(protocol).async_impl else SessionTarget
        target = _BY_PROTOCOL.get(protocol, general)(url)
        target.connect()
    except Exception as error:
        message = without_secrets(f"{shown} cannot be opened: {str(error) or type(error).__name__}", url)
        if isinstance(error, ImportError | ValueError | TypeError):
            raise InvalidRequest(message) from error
        raise BackupError(message, is_outage=True) from error
    return target
