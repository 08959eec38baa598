"""Finds the tests with `@pytest.mark.detects("rule")` in the source, which is much quicker than collecting them."""

import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[2]
_MARKER = re.compile(r"pytest\.mark\.detects\(([^)]*)\)")


def marked_files() -> dict[str, list[Path]]:
    """Return the files with detecting tests by rule. An installed package has none."""
    files = defaultdict(list)
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        for arguments in _MARKER.findall(path.read_text("utf-8")):
            for name in re.findall(r'"(.+?)"', arguments):
                files[name].append(path)
    return dict(files)
