"""docs/guides/testing.md as a reader follows it: the planted bug is found, explained, repeated and fixed."""

import re
from pathlib import Path

from tests.support.cluster.examples import examples_of
from tests.support.last_release import todays_and_released
from tests.support.user_project import run_pytest

page = todays_and_released("docs/guides/testing.md")


def timeline_in(output):
    return re.findall(r"^[? ] +\d+\.\d{3} s .*", output, re.MULTILINE)


def test_the_bug_is_found_explained_and_fixed(tmp_path, page):
    files = {example.text.partition("\n")[0].removeprefix("# "): example.text for example in examples_of(page)}
    fix = files.pop("wallet.py, in place of credit")
    for name, text in files.items():
        (tmp_path / name).write_text(text, "utf-8")

    found = run_pytest(tmp_path, "test_wallet.py")
    for shown in (
        r"assert 1[1-9]0 == 100",
        r"The smallest run that fails has [123] ",
        r"\n\? .* worker \d near n\d +wallet.py:18 +increment\('balance', 10\) -> IN DOUBT",
    ):
        assert re.search(shown, found) and re.search(shown, page), found
    assert "IN DOUBT" in Path(re.search(r"Report: (.*)", found)[1]).read_text("utf-8")

    repeated = run_pytest(tmp_path, *re.search(r"Repeat: pytest (.*)", found)[1].split())
    assert timeline_in(repeated) == timeline_in(found), repeated

    killed = run_pytest(tmp_path, "test_refunds.py")
    assert re.search(r"worker 1 is killed .* at test_refunds.py:[89]", killed), killed
    in_transaction = files["test_refunds.py"].replace("refund(db, order)", "db.run_transaction(refund, order)")
    (tmp_path / "test_refunds.py").write_text(in_transaction, "utf-8")

    # The saved case runs first, so a single seed still shows that the fix works.
    (tmp_path / "wallet.py").write_text(files["wallet.py"] + fix, "utf-8")
    fixed = run_pytest(tmp_path, "--kvstore-seeds=1")
    assert " 4 passed in" in fixed and "counts_once: 1 seed, " in fixed and "REPEATABLE" not in fixed, fixed
