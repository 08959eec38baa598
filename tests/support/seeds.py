"""Seeds and other parameters of which CI runs only the first few."""

import pytest


def heavy_after(count, seeds):
    """Return the seeds as parameters; all but the first `count` run only with `-m heavy`."""
    return [pytest.param(seed, marks=pytest.mark.heavy if at >= count else ()) for at, seed in enumerate(seeds)]
