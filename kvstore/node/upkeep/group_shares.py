"""Divides the state of consumer groups into shares, so that one reader cannot take all room from the others.

Every reader may write to the keyspace `watch-groups`, and so may fill its quota. A write then still passes while its
own share is small (`requests/quota_exemptions.py`). A share has the groups of one watched keyspace whose names fall
under the same, longest prefix of a grant. So a user can only fill a share whose groups it may change anyway, and only
administrators can add shares. `QuotaMeter` measures them in its passes.
"""

from collections import Counter, defaultdict
from typing import Final

from kvstore.access.rights import Right
from kvstore.core.ids import KeyspaceId
from kvstore.data_model.watch_groups import StateKey, parse_state_key
from kvstore.node.metadata.state import Metadata

SHARES_IN_QUOTA: Final = 16
"""A share passes a full quota until it has one part in this many of it."""
_NO_GROUP: Final = StateKey(KeyspaceId(0), b"/")
"""The share of all keys that belong to no group."""


class ShareSizes:
    """The size of each share, by the grants of this metadata."""

    def __init__(self, metadata: Metadata) -> None:
        self._keyspaces = metadata.keyspaces
        self._sizes = Counter[StateKey]()

        # In the name of a group, a colon stands for a slash (`Caller.may_use_group`).
        self._prefixes: defaultdict[str, set[bytes]] = defaultdict(set)
        for grants in metadata.access.roles.values():
            for grant in grants:
                if grant.prefix and grant.right != Right.WRITE:
                    self._prefixes[grant.keyspace].add(grant.prefix.replace(b"/", b":"))
        self._lengths = {name: sorted({*map(len, each)}, reverse=True) for name, each in self._prefixes.items()}

    def add(self, key: bytes, size_bytes: int) -> None:
        """Add a row, or remove one with a negative size."""
        self._sizes[self._share_of(key)] += size_bytes

    def size_at(self, key: bytes) -> int:
        """Return the size of the share that has this key."""
        return self._sizes[self._share_of(key)]

    def _share_of(self, key: bytes) -> StateKey:
        state = parse_state_key(key)
        if state is None:
            return _NO_GROUP

        watched = self._keyspaces.by_any_id(state.keyspace)
        name = "" if watched is None else watched.name
        beginnings = (state.group[:length] for length in self._lengths.get(name, ()))
        longest = next((each for each in beginnings if each in self._prefixes[name]), b"")
        return StateKey(state.keyspace, longest)
