"""The metadata command that gives a leaderless keyspace transactions, and with them its keyspace of intents.

The two are created, renamed and dropped in one step, so that no ring has only one of them (`transactions/intents.py`).
"""

from typing import Final

import msgspec

from kvstore.core.staged_names import intents_name
from kvstore.node.metadata.commands.keyspaces import AlterKeyspace, CreateInGroups, CreateKeyspace
from kvstore.partitioning.keyspaces import Settings
from kvstore.planning.ring_plan import partitions_for
from kvstore.transactions.intents import INTENT_BYTES_MAX
from kvstore.transactions.messages import DURATION_MS_MAX

INHERITED_PARTITIONS_MAX: Final = 32
"""A leader sweeps one partition of intents at each heartbeat, so a small cluster must not have many more."""


class EnableTransactions(msgspec.Struct, frozen=True, tag="enable transactions"):
    """Make both changes, in this order."""

    owner: CreateKeyspace | AlterKeyspace
    intents: CreateInGroups


def settings_of_intents(owner: Settings, nodes: int) -> Settings:
    """The history shows a commit whether an intent has come and gone since its transaction read the key."""
    # It cannot be split like its owner, so it gets the default of leader mode even if the owner has one partition.
    inherited = min(owner.partitions, INHERITED_PARTITIONS_MAX)
    return Settings(
        intents_name(owner.name),
        replicas=owner.replicas,
        partitions=max(inherited, partitions_for(nodes)),
        value_bytes_max=INTENT_BYTES_MAX,
        history_seconds=DURATION_MS_MAX // 1000,
    )
