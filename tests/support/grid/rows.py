"""All features of the conformance grid, in the order of the manual's table."""

from tests.support.grid import causal, feeds, ordering, upkeep, values
from tests.support.grid.features import Feature

# The causal level stands beside the other conditions and transactions, whose rows alone say "no" to multileader.
CONDITIONS_AND_TRANSACTIONS = (
    ordering.CONDITIONS,
    causal.CAUSAL_CONDITIONS,
    ordering.TRANSACTIONS,
    causal.CAUSAL_TRANSACTIONS,
)


def features_of(*modules):
    return [found for module in modules for found in vars(module).values() if isinstance(found, Feature)]


FEATURES = list(
    dict.fromkeys([*features_of(values, feeds), *CONDITIONS_AND_TRANSACTIONS, *features_of(ordering, causal, upkeep)])
)
