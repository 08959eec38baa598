"""Reads an embedded database whose folder cannot be written. A node writes when it starts, so it runs on a copy."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from kvstore.core.errors import ConfigError, KvError
from kvstore.embedded.database import OPEN_S_MAX, Database
from kvstore.server.storage.data_directory import ENGINE_FOLDER, MANIFEST_FILE
from kvstore.server.storage.verify import locked_for_reading


def is_read_only_database(folder: Path) -> bool:
    return os.access(folder / MANIFEST_FILE, os.R_OK) and not os.access(folder / MANIFEST_FILE, os.W_OK)


@contextmanager
def open_copy(folder: Path) -> Iterator[Database]:
    """Open a temporary copy, which the caller must only read. It never connects to a cluster. Raises KvError."""
    with ExitStack() as stack:
        try:
            copy = Path(stack.enter_context(TemporaryDirectory(prefix="kvstore-copy-")))
            (copy / ENGINE_FOLDER).mkdir()
            with locked_for_reading(folder):
                for file in (folder / MANIFEST_FILE, *(folder / ENGINE_FOLDER).iterdir()):
                    shutil.copyfile(file, copy / file.relative_to(folder))
        except KvError:  # some are OSErrors, too
            raise
        except OSError as error:
            raise ConfigError(f"{folder} is read-only, and cannot be copied to TMPDIR for reading: {error}") from None
        database = Database(copy)
        stack.callback(database.close)
        database.embedded.may_sync = False
        database.embedded.may_migrate = True  # the folder itself keeps its level
        yield database.connect(timeout=OPEN_S_MAX)
