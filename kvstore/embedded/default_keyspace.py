"""Chooses the keyspace for `kvstore.open(folder)` if neither `keyspace` nor `join` names one.

That is `default`, which stays local even if the folder has joined a cluster with another keyspace. Released programs
keep local data there, which must not reach the cluster.

The exception is a folder that was created with the keyspace in the URL of `join`: its program may omit `join` later,
and has no other argument that names the keyspace. So a file in the folder names it. The file is removed for good when
`default` turns out to be in use.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.client.aio.client import AsyncClient
from kvstore.client.config import KEYSPACE_DEFAULT
from kvstore.client.ignored_options import warn_once
from kvstore.core.errors import UnknownKeyspace
from kvstore.server.storage.data_directory import translate_errors

KEYSPACE_FILE: Final = "joined-keyspace"


def remember_keyspace(folder: Path, keyspace: str) -> None:
    """Record that a new folder is for this keyspace of a cluster. If a crash loses that, `confirm_keyspace` warns."""
    with translate_errors(folder):
        (folder / KEYSPACE_FILE).write_text(keyspace, "utf-8")


def remembered_keyspace(folder: Path) -> str | None:
    with suppress(OSError):  # opening the database reports a folder that cannot be read
        return (folder / KEYSPACE_FILE).read_text("utf-8", "replace") or None
    return None


async def confirm_keyspace(client: AsyncClient, folder: Path, remembered: str | None, joined: list[str]) -> bool:
    """Return whether a database may stay as it was opened. If not, it has to be opened again, with `default`."""
    if remembered is None:
        if joined and KEYSPACE_DEFAULT not in joined:
            warn_once(
                f"{folder} was opened with its local keyspace {KEYSPACE_DEFAULT!r}, whose writes reach no cluster: "
                f"pass keyspace={joined[0]!r} for the joined one, or keyspace={KEYSPACE_DEFAULT!r} if you mean that"
            )
        return True

    if remembered in joined and not await _has_local_keys(client):
        return True
    with translate_errors(folder):
        (folder / KEYSPACE_FILE).unlink()
    return False


async def _has_local_keys(client: AsyncClient) -> bool:
    with suppress(UnknownKeyspace):
        return bool([key async for key in client.keyspace(KEYSPACE_DEFAULT).scan(limit=1, keys_only=True)])
    return False
