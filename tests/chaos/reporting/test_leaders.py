"""The report of a valid run has the rates of its faults, the affected messages, and the leaders."""

import re

from click.testing import CliRunner

from chaos.__main__ import main


def test_a_valid_run_says_what_happened():
    words = (
        "sim --mode leader --workload register --nodes 3 --nemesis isolate-leader,loss,reorder --seed 1 --seconds 16"
    )
    report = CliRunner().invoke(main, words.split()).output
    assert "Network loss 20%" in report and "Network reorder within 30 ms" in report
    assert re.search(r"messages between nodes: [\d,]+ dropped, .* [\d,]+ reordered", report)

    (first, first_term), (second, second_term), *_ = re.findall(r"(n\d) [\d.–]+ s \(term (\d+)\)", report)
    assert first != second and int(first_term) < int(second_term)
