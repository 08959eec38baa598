"""The reaction to damaged files: the node ends, keeps them as they are, and says how to get back.

A start reads only a small part of the data file, so it would serve until it met the damage again. A process therefore
leaves a *note* in the directory's lock file if the data is suspect, and the next start checks the whole file first:

* A node that has found damage writes its message.
* LMDB ends the process at some damaged pages. A node has Python write its stack there at such a signal.
* An embedded database leaves signals to its application. So it has a note for as long as it is open.

The lock file has the note because it has a block even on a full disk.
"""

import logging
import shlex
from contextlib import closing
from pathlib import Path
from typing import Final

from kvstore.core.errors import Corruption
from kvstore.storage.lmdb_engine import DATA_FILE, LmdbEngine
from kvstore.storage.lmdb_engine.environment import file_bytes
from kvstore.storage.lmdb_engine.pages import page_problems

log = logging.getLogger("kvstore.server")

NOT_CLOSED: Final = "the database was not closed"
NOT_CLOSED_BYTES_MAX: Final = 64 << 20
"""That note mostly means that the application was killed. So it delays only the start of a small database."""
_SLICE_ROWS: Final = 4_096
_SLICE_BYTES: Final = 4 << 20


def check_suspect_file(folder: Path, note: str) -> None:
    """Check all pages and keys of the data file in this folder, if the note asks for it. Raises Corruption."""
    size_bytes = file_bytes(folder)
    if not note or not size_bytes or (note == NOT_CLOSED and size_bytes > NOT_CLOSED_BYTES_MAX):
        return
    if note != NOT_CLOSED:
        log.warning("checking %s, because the last process ended with: %s", folder / DATA_FILE, note)

    if problems := page_problems(folder / DATA_FILE):
        raise Corruption(f"the data file is damaged: {problems[0]}")
    with closing(LmdbEngine.open(folder, readonly=True)) as engine:
        audit_all(engine)


def audit_all(engine: LmdbEngine) -> None:
    """Run a whole audit at once. Raises Corruption."""
    while engine.audit(_SLICE_ROWS, _SLICE_BYTES) is not None:
        pass


def way_back(path: Path, *, has_peers: bool) -> str:
    """Return the advice for a damaged data directory."""
    folder = shlex.quote(str(path))
    if has_peers:
        return (
            f"If the other nodes are healthy, move {folder} away and start this node again: it then fetches its data "
            "from the other replicas. Otherwise restore a backup"
        )
    return (
        f"No other node has this data: restore a backup, or run `kvstore node salvage {folder} NEW_DIR` and export "
        "what is intact"
    )
