"""Links in README.md and docs/ have existing targets, also those to functions, and they lead to every page."""

import re
from pathlib import Path

import pytest

from tests.support.repository import files
from tools import source_tour

ROOT = Path(__file__).parents[2]
README = ROOT / "README.md"
DOCS = ROOT / "docs"
PAGES = [DOCS / "README.md", *sorted(DOCS.glob("*/*.md"))]
_FENCE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
_LINK = re.compile(r"\]\(([^)\s]+)\)")
_PATH = re.compile(r"`((?:kvstore|tests|cluster|chaos|bench|proto|docs)/[\w/.-]*|\w[\w/]*/\w+\.py)`")
_MODULE_FILE = re.compile(r"(?<![\w/*}.\"-])(?:\w+/)*\w+\.py\b")
"""A name in double quotes is data, such as a file of a debugger."""
_PACKAGE = re.compile(r"`(kvstore(?:\.[a-z_]+)+)`")


def text_of(page: Path) -> str:
    """Return the text of a page without code blocks."""
    return _FENCE.sub("", page.read_text(encoding="utf-8"))


def anchors_of(page: Path) -> set[str]:
    """Return the anchors that GitHub and GitLab create for headings."""
    headings = _HEADING.findall(text_of(page))
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", [README, ROOT / "CHANGELOG.md", *PAGES], ids=lambda page: str(page.relative_to(ROOT)))
def test_links_and_paths_exist(page: Path) -> None:
    for link in _LINK.findall(text_of(page)):
        if "://" in link:
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), f"{link}: no such file"
        if anchor and target.suffix != ".py":  # a test below checks the lines
            assert anchor in anchors_of(target), f"{link}: no such heading"
    for path in _PATH.findall(text_of(page)):
        assert (ROOT / path).exists() or (ROOT / "kvstore" / path).exists(), f"{path}: no such file"


def test_every_column_has_a_name() -> None:
    for page in PAGES:
        for header in re.findall(r"^(\|.*)\n\|-", text_of(page), re.MULTILINE):
            assert "| |" not in header, f"{page.name}: {header}"


def test_packages_exist() -> None:
    packages = _PACKAGE.findall(text_of(DOCS / "internals" / "architecture.md"))
    assert packages
    for package in packages:
        assert ROOT.joinpath(*package.split(".")).is_dir(), f"{package}: no such package"


@pytest.mark.parametrize("page", ["architecture.md", "source-tour.md"])
def test_the_guides_to_the_source_link_each_function_to_the_file_that_defines_it(page: str) -> None:
    guide = DOCS / "internals" / page
    modules = [link for link in _LINK.findall(text_of(guide)) if ".py" in link]
    named = source_tour.SOURCE_LINK.findall(text_of(guide))
    assert len(named) == len(modules) > 0, "the text of a link to a module names a function or class"
    source_tour.with_lines(guide)  # raises LookupError for a name that its file does not define


def test_the_source_tour_links_to_the_present_lines() -> None:
    tour = ROOT / source_tour.PAGE
    assert tour.read_text(encoding="utf-8") == source_tour.with_lines(tour), "run python tools/regenerate.py"
    others = [page.name for page in [README, *PAGES] if page != tour and ".py#" in text_of(page)]
    assert not others, "only the lines of the tour are kept up to date"


def test_the_source_tour_links_to_the_eleven_files_that_it_promises() -> None:
    core = text_of(ROOT / source_tour.PAGE).partition("\n## A layer")[0]
    promised = re.findall(r"`(\w+\.py)`", core.partition("\n## ")[0])
    linked = {path for _, path in source_tour.SOURCE_LINK.findall(core)}
    assert len(promised) == 11
    assert sorted(Path(path).name for path in linked) == sorted(promised)


def test_links_lead_from_the_front_page_to_every_page() -> None:
    """In the repository, the manual has no navigation bar."""
    reached = [DOCS / "README.md"]
    for page in reached:
        targets = {(page.parent / link.partition("#")[0]).resolve() for link in _LINK.findall(text_of(page))}
        reached += [each for each in PAGES if each.resolve() in targets and each not in reached]
    assert set(reached) == set(PAGES)


def test_the_site_lists_every_page() -> None:
    pages = {str(page.relative_to(DOCS)) for page in PAGES}
    assert set(re.findall(r"\S+\.md", (ROOT / "mkdocs.yml").read_text(encoding="utf-8"))) == pages


def test_pages_that_the_source_names_exist() -> None:
    for file in files(ROOT):
        for page in re.findall(r"\bdocs/[\w/-]+\.md", (ROOT / file).read_text(encoding="utf-8")):
            assert (ROOT / page).exists(), f"{file} names {page}"


def test_modules_that_the_source_and_its_guides_name_exist() -> None:
    """A name may omit its first folders."""
    ours = list(files(ROOT))
    known = {"/".join(file.parts[start:]) for file in ours for start in range(len(file.parts))}
    folders = ("kvstore/", "chaos/", "bench/", "tools/", "docs/internals/")
    unknown = [
        f"{file} names {name}"
        for file in ours
        if file.as_posix().startswith(folders)
        for name in _MODULE_FILE.findall((ROOT / file).read_text(encoding="utf-8"))
        if name not in known
    ]
    assert unknown == []
