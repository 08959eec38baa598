"""Points each link of the source tour to the line that defines the function or class in its text."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

PAGE = Path("docs/internals/source-tour.md")
SOURCE_LINK = re.compile(r"\[`([\w.]+)`\]\(([^)\s]+\.py)(?:#L\d+)?\)")
"""Its groups are the name and the path."""


def definitions(scope: ast.Module | ast.ClassDef) -> Iterator[tuple[str, int]]:
    """Yield the functions and classes of a module with their lines, and the members of a class as `Class.method`."""
    for node in scope.body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name, node.lineno
        if isinstance(node, ast.ClassDef):
            yield from ((f"{node.name}.{member}", line) for member, line in definitions(node))


def with_lines(page: Path) -> str:
    """Return the text of a page, with the present line in each link to a definition."""

    def with_line(link: re.Match[str]) -> str:
        name, path = link.groups()
        lines = dict(definitions(ast.parse((page.parent / path).read_text(encoding="utf-8"))))
        if name not in lines:
            raise LookupError(f"{page.name} links to {name}, which {path} does not define")
        return f"[`{name}`]({path}#L{lines[name]})"

    return SOURCE_LINK.sub(with_line, page.read_text(encoding="utf-8"))


def generate(root: Path) -> None:
    """Rewrite the page in the repository at `root`."""
    (root / PAGE).write_text(with_lines(root / PAGE), encoding="utf-8")
