"""Packs the running kvstore as a wheel, so that hosts get the same version without access to its repository.

A package index cannot provide it: the name `kvstore` there belongs to another project.
"""

import csv
import hashlib
import io
import re
import zipfile
from base64 import urlsafe_b64encode
from importlib.metadata import distribution
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.system import build

PACKAGES: Final = ("kvstore", "chaos")
TAG: Final = "py3-none-any"


class Wheel(NamedTuple):
    name: str
    content: bytes
    record: bytes
    """The digests of its files. Unlike the content, they do not depend on the time of packing."""


def pack_wheel() -> Wheel:
    """Raises OSError."""
    installed = distribution("kvstore")
    name = f"kvstore-{build.version()}"
    files = _package_files()
    files[build.STAMP_FILE] = build.stamp().encode()
    # The metadata of an editable installation has the version at which it was installed.
    metadata = re.sub(
        r"(?m)^Version: .*", f"Version: {build.version()}", installed.read_text("METADATA") or "", count=1
    )
    files[f"{name}.dist-info/METADATA"] = metadata.encode()
    for file in ("entry_points.txt", "licenses/LICENSE"):
        files[f"{name}.dist-info/{file}"] = (installed.read_text(file) or "").encode()
    files[f"{name}.dist-info/WHEEL"] = f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {TAG}\n".encode()
    record = f"{name}.dist-info/RECORD"
    files[record] = _record_of(files) + f"{record},,\n".encode()
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for path, content in files.items():
            archive.writestr(path, content)
    return Wheel(f"{name}-{TAG}.whl", packed.getvalue(), files[record])


def _package_files() -> dict[str, bytes]:
    root = Path(__file__).parents[2]
    schemas = sorted(root.glob("proto/kvstore/v1/*.proto"))  # of a checkout; an installed package contains them
    return {f"kvstore/v1/{file.name}": file.read_bytes() for file in schemas} | {
        file.relative_to(root).as_posix(): file.read_bytes()
        for package in PACKAGES
        for file in sorted((root / package).rglob("*"))
        if file.is_file() and "__pycache__" not in file.parts
    }


def _record_of(files: dict[str, bytes]) -> bytes:
    text = io.StringIO()
    rows = csv.writer(text, lineterminator="\n")
    for path, content in files.items():
        digest = urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        rows.writerow([path, f"sha256={digest}", len(content)])
    return text.getvalue().encode()
