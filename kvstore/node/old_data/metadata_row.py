"""The metadata of format level 1, whose single row also contains the keyspaces.

A node writes this form, too, until the level has risen: it may send its rows to a peer of an earlier release, and that
release may open its directory again.
"""

from kvstore.core.format_levels import FIRST_LEVEL
from kvstore.node.metadata.state import Metadata


def is_in_one_row(metadata: Metadata) -> bool:
    """Return whether this metadata is stored as one row, without a level prefix."""
    return metadata.level == FIRST_LEVEL
