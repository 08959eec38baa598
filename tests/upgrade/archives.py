"""The archives of old data, which `make.py` has frozen. They are small, and say nothing about the machine."""

import io
import json
import os
import tarfile
from pathlib import Path

from tests.upgrade.fixtures import FACTS

DATA = Path(__file__).parent / "data"
RELEASES = {
    "0.1": "2c0d979",
    "0.2": "57729df9",
    "0.3": "d09d3dab",
    "0.4": "ca9d0542",
    "0.5": "de8c71c3",
    "0.6": "ef192f7c",
    "0.7": "59d3d835",
    "0.8": "e65c4352",
    "0.9": "c4618ca9",
    "1.0": "0ba1bbc7",
}
CONVERTED_FOR = ("0.5", "0.6")
"""The releases for whose backups and offline leaders later nodes have converted records."""
WITH_CLUSTERS = [*(f"releases/{name}" for name in RELEASES), *(f"converted/{name}" for name in CONVERTED_FOR)]
WITH_BACKUPS = WITH_CLUSTERS[1:]
"""Release 0.1 had no backups."""
ENDS = ("stopped", "killed")
LEFT_OUT = ("lock", "lock.mdb")
"""These files name a process."""
SIZE = "KVSTORE.size"
"""The header with the size of a file. The zeros at its end, which are reserved space, are not stored."""


def pack(folder, file):
    with tarfile.open(file, "w:xz") as packed:
        for path in sorted(path for path in folder.rglob("*") if path.is_file() and path.name not in LEFT_OUT):
            content = path.read_bytes().rstrip(b"\0")
            member = tarfile.TarInfo(str(path.relative_to(folder)))
            member.size = len(content)
            member.pax_headers = {SIZE: str(path.stat().st_size)}
            packed.addfile(member, io.BytesIO(content))


def unpack(file, folder):
    with tarfile.open(file) as packed:
        packed.extractall(folder)
        for member in packed:
            os.truncate(Path(folder, member.name), int(member.pax_headers[SIZE]))


def facts_of(name):
    """Return the facts of an archive that has nothing else."""
    with tarfile.open(DATA / f"{name}.tar.xz") as packed:
        return json.load(packed.extractfile(FACTS))


def facts_in(folder):
    return json.loads((folder / FACTS).read_bytes())
