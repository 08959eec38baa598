"""Targets: the places where backups are stored. A target has a folder of files for each backup.

All methods block, and raise BackupError with the name of the file. It has the fact `is_outage` unless the file is
missing.
"""

import os
import re
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from kvstore.client.backup.results import Location
from kvstore.core.errors import BackupError, InvalidRequest, MissingFile
from kvstore.system.files import fsync, fsync_folder

_SECRETS: Final = re.compile(r"(?<=://)(?:[^/:]*:[^?]*@|[^/]*@)|\?.*")
"""The user and the password of a URL, and its query. A password may contain slashes."""


class Target(ABC):
    """Files by their paths relative to the target."""

    def __init__(self, location: str) -> None:
        self._secrets: list[str] = _SECRETS.findall(location) if "://" in location else []
        self._location = self._without_secrets(location).rstrip("/")

    def __str__(self) -> str:
        return self._location

    def _without_secrets(self, text: str) -> str:
        for secret in self._secrets:
            text = text.replace(secret, "")
        return text

    def describe(self, path: str) -> str:
        """Return the name of a file for messages."""
        return f"{self}/{path}" if path else str(self)

    def names(self, folder: str = "") -> list[str]:
        """Return the names directly in the target or in one of its folders, sorted; none if it does not exist."""
        try:
            with self._translating(folder, "listed"):
                return sorted(self._names(folder))
        except MissingFile:
            return []

    def read(self, path: str, start: int = 0, size: int | None = None) -> bytes:
        """Return a part of a file, or all of it. The result is shorter if the file ends before."""
        with self._translating(path, "read"):
            return self._read(path, start, size)

    def size(self, path: str) -> int:
        with self._translating(path, "read"):
            return self._size(path)

    def write(self, path: str, data: bytes) -> None:
        """Write a file durably. It is never visible in part."""
        with self._translating(path, "written"):
            self._write(path, data)

    def remove(self, path: str) -> None:
        """Remove a file durably, if it exists."""
        with suppress(MissingFile), self._translating(path, "removed"):
            self._remove(path)

    def remove_empty_folder(self, path: str) -> None:
        """Does not raise: most object stores have no folders."""
        with suppress(BackupError), self._translating(path, "removed"):
            if not self.names(path):
                self._remove_folder(path)

    @contextmanager
    def _translating(self, path: str, action: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # the storage clients behind fsspec have no common base class
            if isinstance(error, FileNotFoundError) and action != "written":
                raise MissingFile(f"{self.describe(path)} is missing") from error
            cause = getattr(error, "strerror", None) or f"{type(error).__name__}: {error}"
            message = f"{self.describe(path)} cannot be {action}: {self._without_secrets(cause)}"
            raise BackupError(message, is_outage=True) from error

    @abstractmethod
    def _names(self, folder: str) -> list[str]: ...

    @abstractmethod
    def _remove(self, path: str) -> None: ...

    @abstractmethod
    def _remove_folder(self, path: str) -> None: ...

    @abstractmethod
    def _read(self, path: str, start: int, size: int | None) -> bytes: ...

    @abstractmethod
    def _size(self, path: str) -> int: ...

    @abstractmethod
    def _write(self, path: str, data: bytes) -> None: ...


class FolderTarget(Target):
    """A folder of this machine. Only its owner may read new backups, like the data directory of a node."""

    def __init__(self, location: str) -> None:
        super().__init__(location)
        try:
            self._root = Path(location).expanduser().absolute()
        except RuntimeError as error:
            raise InvalidRequest(f"{self} begins with an unknown home directory: write ~/FOLDER, or a path") from error

    def _names(self, folder: str) -> list[str]:
        return os.listdir(self._root / folder)

    def _remove(self, path: str) -> None:
        file = self._root / path
        file.unlink()
        fsync_folder(file.parent)

    def _remove_folder(self, path: str) -> None:
        (self._root / path).rmdir()

    def _read(self, path: str, start: int, size: int | None) -> bytes:
        with (self._root / path).open("rb") as file:
            file.seek(start)
            return file.read(size)

    def _size(self, path: str) -> int:
        return (self._root / path).stat().st_size

    def _write(self, path: str, data: bytes) -> None:
        final = self._root / path
        partial = final.with_name(f"{final.name}.part")
        created = [folder for folder in final.parents if not folder.exists()]
        self._root.mkdir(parents=True, exist_ok=True)
        final.parent.mkdir(mode=0o700, exist_ok=True)
        try:
            with partial.open("wb") as file:
                file.write(data)
                file.flush()
                fsync(file.fileno())
            partial.replace(final)
        finally:
            with suppress(OSError):
                partial.unlink()
        for folder in (final.parent, *(each.parent for each in created)):
            fsync_folder(folder)


class FsspecTarget(Target):
    """A URL. Object stores show an object only when it is complete; elsewhere the checksums detect a partial file."""

    def __init__(self, location: str) -> None:
        super().__init__(location)
        try:
            import fsspec
        except ImportError:
            raise InvalidRequest(
                f"{self} is a URL, which needs the package fsspec: pip install fsspec, and for S3 also s3fs"
            ) from None
        try:
            found = fsspec.url_to_fs(location)
        except (ImportError, ValueError, OSError) as error:
            message = f"{self} cannot be opened: {self._without_secrets(str(error))}"
            raise InvalidRequest(message, is_outage=isinstance(error, OSError)) from error
        self._files: Any = found[0]
        self._root: str = found[1].rstrip("/")

    def _names(self, folder: str) -> list[str]:
        self._files.invalidate_cache()
        paths = self._files.ls(f"{self._root}/{folder}" if folder else self._root, detail=False)
        return [each.rstrip("/").rpartition("/")[2] for each in paths]

    def _remove(self, path: str) -> None:
        self._files.rm_file(f"{self._root}/{path}")

    def _remove_folder(self, path: str) -> None:
        try:
            self._files.rmdir(f"{self._root}/{path}")
        except OSError:  # an S3 server with real folders, such as SeaweedFS, shows them as objects with a final slash
            self._files.rm_file(f"{self._root}/{path}/")

    def _read(self, path: str, start: int, size: int | None) -> bytes:
        end = None if size is None else start + size
        return bytes(self._files.cat_file(f"{self._root}/{path}", start=start or None, end=end))

    def _size(self, path: str) -> int:
        return int(self._files.size(f"{self._root}/{path}"))

    def _write(self, path: str, data: bytes) -> None:
        final = f"{self._root}/{path}"
        try:
            self._files.pipe_file(final, data)
        except FileNotFoundError:
            if not self._files.exists(final[: final.index("/", 1)]):
                raise  # `makedirs` would create a bucket
            self._files.makedirs(final.rpartition("/")[0], exist_ok=True)
            self._files.pipe_file(final, data)


def has_secrets(location: str) -> bool:
    return "://" in location and _SECRETS.search(location) is not None


def text_of(location: Location) -> str:
    """Raises InvalidRequest."""
    text = os.fspath(location) if isinstance(location, str | os.PathLike) else ""
    if not text:
        raise InvalidRequest(f"the target of a backup is a folder or a URL such as s3://bucket/path, not {location!r}")
    return text


def open_target(location: Location) -> Target:
    """Raises InvalidRequest."""
    text = text_of(location)
    folder = text.removeprefix("file://")
    return FsspecTarget(text) if "://" in folder else FolderTarget(folder)
