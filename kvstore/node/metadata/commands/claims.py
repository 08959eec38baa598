"""The metadata command that adds and removes the claims of a keyspace (`core/claims.py`).

A claim is no setting. It does not change the revision of its keyspace, so it never conflicts with an alteration.
"""

import msgspec
from msgspec.structs import replace

from kvstore.core.claims import Claims, changed
from kvstore.core.ids import KeyspaceId
from kvstore.node.metadata.state import Metadata


class ChangeClaims(msgspec.Struct, frozen=True, tag="change claims"):
    keyspace: KeyspaceId
    added: Claims
    removed: Claims


def with_claims(state: Metadata, command: ChangeClaims) -> Metadata:
    """The keyspace may have been split or dropped since the request. Raises InvalidRequest at the limits."""
    keyspace = state.keyspaces.by_any_id(command.keyspace)
    if keyspace is None:
        return state
    claims = changed(keyspace.claims, command.added, command.removed)
    keyspaces = state.keyspaces.with_keyspace(replace(keyspace, claims=claims))
    return replace(state, epoch=state.epoch + 1, keyspaces=keyspaces)
