"""Links in README.md and docs/ have existing targets, and the README links to every page."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
README = ROOT / "README.md"
PAGES = sorted(ROOT.glob("docs/*.md"))
_FENCE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
_LINK = re.compile(r"\]\(([^)\s]+)\)")
_PATH = re.compile(r"`((?:kvstore|tests|cluster|chaos|bench|proto|docs)/[\w/.-]*|\w[\w/]*/\w+\.py)`")
_PACKAGE = re.compile(r"`(kvstore(?:\.[a-z_]+)+)`")


def text_of(page: Path) -> str:
    """Return the text of a page without code blocks."""
    return _FENCE.sub("", page.read_text(encoding="utf-8"))


def anchors_of(page: Path) -> set[str]:
    """Return the anchors that GitHub and GitLab create for headings."""
    headings = _HEADING.findall(text_of(page))
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", [README, *PAGES, *sorted(ROOT.glob("docs/examples/*.md"))], ids=lambda page: page.name)
def test_links_and_paths_exist(page: Path) -> None:
    for link in _LINK.findall(text_of(page)):
        if "://" in link:
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), f"{link}: no such file"
        assert not anchor or anchor in anchors_of(target), f"{link}: no such heading"
    for path in _PATH.findall(text_of(page)):
        assert (ROOT / path).exists() or (ROOT / "kvstore" / path).exists(), f"{path}: no such file"


def test_packages_exist() -> None:
    packages = _PACKAGE.findall(text_of(ROOT / "docs" / "architecture.md"))
    assert packages
    for package in packages:
        assert ROOT.joinpath(*package.split(".")).is_dir(), f"{package}: no such package"


def test_the_readme_links_to_every_page() -> None:
    linked = set(re.findall(r"\]\(docs/([\w-]+\.md)\)", README.read_text(encoding="utf-8")))
    assert linked == {page.name for page in PAGES}
