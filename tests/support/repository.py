"""The hand-written text files of the repository, and what its modules import."""

import ast
import os
from collections.abc import Iterator
from functools import cache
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


@cache
def imports_of(path: Path) -> tuple[str, ...]:
    """Return every name that a file imports, at module level or in functions.

    `from a import b` gives `a.b`, and a relative import gives only its dots.
    """
    names = []
    for node in _statements(ast.parse(path.read_text(encoding="utf-8"), str(path))):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.level:
            names.append("." * node.level)
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return tuple(names)


def _statements(tree: ast.AST) -> Iterator[ast.AST]:
    """Like `ast.walk`, but skips expressions. They are most of a tree, and contain no statement."""
    for node in ast.iter_child_nodes(tree):
        if not isinstance(node, ast.expr):
            yield node
            yield from _statements(node)
