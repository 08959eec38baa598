"""Seeds and other parameters of which CI runs only a part. `-m heavy` runs the rest, and `chaos mutants` runs all."""

from collections import Counter, defaultdict

import pytest


def heavy_after(count, seeds):
    """Return the seeds as parameters; all but the first `count` run only with `-m heavy`."""
    return [pytest.param(seed, marks=pytest.mark.heavy if at >= count else ()) for at, seed in enumerate(seeds)]


def mark_further_combinations_heavy(items):
    """Of each test that is marked `each_value_once`, keep enough cases to use every value of every parameter."""
    cases_by_test = defaultdict(list)
    for item in items:
        if item.get_closest_marker("each_value_once") and not item.get_closest_marker("heavy"):
            cases_by_test[item.function].append(item)

    for cases in cases_by_test.values():
        for case in set(cases) - _covering_cases(cases):
            case.add_marker(pytest.mark.heavy)


def _covering_cases(cases):
    """Choose cases one by one: that with the most unused values, and among equals that with the least used ones."""
    # Values need not be hashable, but cases with the same value share the object.
    values_of = {case: {(name, id(value)) for name, value in case.callspec.params.items()} for case in cases}
    unused = set().union(*values_of.values())
    uses = Counter()
    chosen = set()

    def novelty(case):
        return len(values_of[case] & unused), -sum(uses[value] for value in values_of[case])

    while unused:
        best = max(cases, key=novelty)
        chosen.add(best)
        uses.update(values_of[best])
        unused -= values_of[best]
    return chosen
