"""Damages a sector of a node's files, as a failing disk does."""

import mmap
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Final

from kvstore.core.errors import InvalidRequest
from kvstore.server.storage.data_directory import ENGINE_FOLDER, JOURNAL_FILE, locked
from kvstore.storage.lmdb_engine import DATA_FILE
from kvstore.storage.lmdb_engine.pages import free_pages

SECTOR_BYTES: Final = 512


def with_flipped_bit(content: bytes, rng: Random) -> bytes:
    damaged = bytearray(content)
    damaged[rng.randrange(len(damaged))] ^= 1 << rng.randrange(8)
    return bytes(damaged)


DAMAGES: Final[dict[str, Callable[[bytes, Random], bytes]]] = {
    "flipped bit": with_flipped_bit,
    "zeroes": lambda content, rng: bytes(len(content)),
    "garbage": lambda content, rng: rng.randbytes(len(content)),
}


def damage_sector(data: Path, rng: Random) -> None:
    """Damage a sector that is in use. Raises InvalidRequest, or Unavailable if a node has the data open."""
    folder = data / ENGINE_FOLDER
    if not (folder / DATA_FILE).exists():
        raise InvalidRequest(f"there is no data in {data}")

    with locked(data):
        file = folder / JOURNAL_FILE
        offsets = _written_sectors(file) if file.exists() and rng.random() < 0.25 else []
        if not offsets:
            file = folder / DATA_FILE
            free = free_pages(file)
            offsets = [offset for offset in _written_sectors(file) if offset // mmap.PAGESIZE not in free]

        offset = rng.choice(offsets)
        damage = rng.choice(list(DAMAGES.values()))
        with file.open("r+b") as opened:
            opened.seek(offset)
            sector = opened.read(SECTOR_BYTES)
            opened.seek(offset)
            opened.write(damage(sector, rng))


def _written_sectors(file: Path) -> list[int]:
    """Return the offsets of the sectors that are not all zeroes."""
    empty = bytes(SECTOR_BYTES)
    with file.open("rb") as opened:
        sectors = iter(lambda: opened.read(SECTOR_BYTES), b"")
        return [number * SECTOR_BYTES for number, sector in enumerate(sectors) if sector != empty]
