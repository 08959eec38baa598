"""All features of the conformance grid, in the order of the manual's table."""

from tests.support.grid import causal, feeds, ordering, upkeep, values
from tests.support.grid.features import Feature

FEATURES = list(
    dict.fromkeys(
        found
        for module in (values, feeds, ordering, causal, upkeep)
        for found in vars(module).values()
        if isinstance(found, Feature)
    )
)
