"""A block of text in Concepts that follows a link to a golden script has lines of that script, in their order."""

import re
from pathlib import Path

CONCEPTS = Path(__file__).parents[2] / "docs" / "concepts"
EXCERPT = re.compile(r"\]\((\S+/tests/scripts/\S+\.txt)\).*?```text\n(.*?)```", re.DOTALL)


def test_excerpts_are_from_their_scripts():
    excerpts = [found for page in CONCEPTS.glob("*.md") for found in EXCERPT.findall(page.read_text(encoding="utf-8"))]
    assert excerpts
    for link, excerpt in excerpts:
        remaining = iter((CONCEPTS / link).read_text(encoding="utf-8").splitlines())
        assert all(line in remaining for line in excerpt.splitlines()), link
