"""The table of broken rules and the checks that detected them, in `results.md`.

It is Markdown for readers, and is parsed again line by line. So an interrupted run keeps its results, and the next run
continues from them.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from chaos.mutations.patching import Rule

TABLE = Path(__file__).with_name("results.md")
BY_TEST = "test"
"""In place of a seed."""

HEAD = """\
# Detection of broken rules

Each of these rules was broken by a patch in memory, and one of the seeds 0 to 99 then failed this check. A rule that
seeds rarely reach has a test that then fails.
`python -m chaos mutants --refresh` confirms the table, and replaces seeds that no longer fail.

| rule | description | mode | seed | failed check |
|---|---|---|--:|---|
"""


class Detection(NamedTuple):
    """How a broken rule was detected: by which seed and which check, or by which test."""

    name: str
    seed: int | None
    """None if no seed detected the violation."""
    check: str
    """The check or the id of the test; empty if the violation was not detected."""
    message: str = ""


def read_table(path: Path = TABLE) -> dict[str, Detection]:
    """Return the recorded results by rule. Rules that were not detected are not in the table."""
    if not path.exists():
        return {}
    rows = (line.strip("| \n").split(" | ") for line in path.read_text("utf-8").splitlines() if line.startswith("| "))
    return {
        name: Detection(name, None if seed == BY_TEST else int(seed), check)
        for name, _, _, seed, check in rows
        if seed.isdecimal() or seed == BY_TEST
    }


def write_table(found: Iterable[Detection], rules: dict[str, Rule], path: Path = TABLE) -> None:
    """Write all results in the order of the rules. Results of rules that no longer exist are dropped."""
    detected = {detection.name: detection for detection in found if detection.check}
    rows = [_row(rule, detected[name]) for name, rule in rules.items() if name in detected]
    path.write_text(HEAD + "".join(rows), "utf-8")


def _row(rule: Rule, detection: Detection) -> str:
    cells = (
        rule.name,
        rule.description,
        rule.mode,
        BY_TEST if detection.seed is None else detection.seed,
        detection.check,
    )
    return f"| {' | '.join(map(str, cells))} |\n"
