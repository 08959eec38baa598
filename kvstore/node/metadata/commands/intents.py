"""The metadata command that gives a leaderless keyspace transactions, and with them its keyspace of intents.

The two are created, renamed and dropped in one step, so that no ring has only one of them (`core/intents.py`).
"""

import msgspec

from kvstore.core.intents import INTENT_BYTES_MAX
from kvstore.core.limits import PARTITIONS_DEFAULT
from kvstore.core.staged_names import intents_name
from kvstore.core.transaction_messages import DURATION_MS_MAX
from kvstore.node.metadata.commands.keyspaces import AlterKeyspace, CreateInGroups, CreateKeyspace
from kvstore.placement.keyspaces import Settings


class EnableTransactions(msgspec.Struct, frozen=True, tag="enable transactions"):
    """Make both changes, in this order."""

    owner: CreateKeyspace | AlterKeyspace
    intents: CreateInGroups


def settings_of_intents(owner: Settings) -> Settings:
    """The history shows a commit whether an intent has come and gone since its transaction read the key."""
    return Settings(
        intents_name(owner.name),
        replicas=owner.replicas,
        partitions=min(owner.partitions, PARTITIONS_DEFAULT),
        value_bytes_max=INTENT_BYTES_MAX,
        history_seconds=DURATION_MS_MAX // 1000,
    )
