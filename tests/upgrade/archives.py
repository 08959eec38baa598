"""Packs data directories into small archives that say nothing about the machine that made them."""

import io
import os
import tarfile
from pathlib import Path

from chaos.mixed_versions.revisions import extract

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
        extract(packed, folder)
        for member in packed:
            os.truncate(Path(folder, member.name), int(member.pax_headers[SIZE]))
