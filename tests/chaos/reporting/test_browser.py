"""The reports of runs with a broken rule, in headless Chromium. `tests/browser.sh` runs these tests."""

import re

import pytest

from chaos.checkers.verdict import Answer
from chaos.reporting.html import page as report_page
from chaos.reporting.violations import OPERATIONS_MAX
from chaos.runner.cli_options import parse_plan
from chaos.runner.sim_run import run_simulated
from tests.support.chaos.made_recordings import RAW_VALUE
from tests.support.gateway.browser import DESKTOP, PHONE, chromium

pytestmark = [pytest.mark.heavy]


@pytest.mark.parametrize(
    ("mode", "workload", "rule", "explanation"),
    [
        ("leaderless", "register", "writes-merge", "vector clock covers the write"),
        ("multileader", "causal", "causal-commits-check", "both replaced the value"),
        # The report explains a cycle only if the run has a short one.
        ("leader", "append", "reads-are-validated", "must come before|was read in two orders"),
    ],
)
def test_a_failed_run_explains_itself(mode, workload, rule, explanation):
    plan = parse_plan("sim", mode, workload, "delay", 1, 1, 3, None, None, "", rule)
    recording, _ = run_simulated(plan)
    failed = [result for result in recording.check_results if result.verdict.answer is Answer.INVALID]

    with chromium() as browser:  # it runs an event loop, beside which the simulator cannot
        page = browser.new_page(viewport=DESKTOP)
        page.set_content(report_page(recording))
        check_page(page, failed, explanation, breaks_invariant=recording.check_results[-1] in failed)


def check_page(page, failed, explanation, breaks_invariant):
    violations = page.locator(".violation").all()
    assert len(violations) == len(failed) > 0
    assert re.search(explanation, page.locator("main").inner_text())
    if breaks_invariant:
        violations.pop()  # it is about a step of a node, so it has no calls of clients
    for violation in violations:
        assert violation.locator("tr.blamed").first.is_visible()
        assert 2 <= violation.locator(".example tbody tr:not(.fault)").count() <= OPERATIONS_MAX

    page.evaluate("document.querySelectorAll('details').forEach(each => each.open = true)")
    assert RAW_VALUE.findall(page.locator("main").text_content()) == []
    page.set_viewport_size(PHONE)
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
