"""The hand-written text files of the repository."""

import os
from collections.abc import Iterator
from pathlib import Path

GENERATED_FOLDERS = {"__pycache__", "build", "dist", "htmlcov", "site"}
SKIPPED = {Path("LICENSE"), Path("kvstore", "v1")}
TEXT = {".py", ".md", ".toml", ".sh", ".proto", ".txt", ".json", ".yaml", ".yml", ".cfg", ".ini", ".svg", ""}


def is_skipped(path: Path) -> bool:
    return any(path == skipped or skipped in path.parents for skipped in SKIPPED)


def files(root: Path) -> Iterator[Path]:
    """Yield every text file of a checkout, relative to it. Does not use git, because an unpacked archive has none."""
    for folder, below, names in os.walk(root):
        if "pyvenv.cfg" in names:  # a virtual environment, such as the README's kv/
            below.clear()
            continue
        below[:] = sorted(b for b in below if b not in GENERATED_FOLDERS and (b == ".ci" or not b.startswith(".")))
        for name in sorted(names):
            path = (Path(folder) / name).relative_to(root)
            if path.suffix in TEXT and not name.startswith((".venv", ".git")) and not is_skipped(path):
                yield path
